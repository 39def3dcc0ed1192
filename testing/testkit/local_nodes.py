"""Runs `ticketing serve` processes on this machine. Python tests and benchmarks link to this file."""

from __future__ import annotations

import contextlib
import os
import secrets
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

STOP_TIMEOUT = 120


def freeze(process: subprocess.Popen[bytes]) -> None:
    """Sends SIGSTOP and waits until the process has stopped or exited.

    Until the kernel schedules the thread that takes the signal, the other threads keep running.
    """
    process.send_signal(signal.SIGSTOP)
    if process.returncode is None:
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


class LocalNodes(contextlib.ExitStack):
    """Servers with ids from 1, in a temporary directory under `parent`. Closing kills them and removes it."""

    def __init__(self, program: str | Path, parent: Path | None = None) -> None:
        super().__init__()
        self.program = str(program)
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        self.push(self.print_logs_on_failure)
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.is_cluster = False
        (self.dir / "peer.secret").write_text(secrets.token_hex(16))

    def print_logs_on_failure(self, error: object, *_: object) -> None:
        if error:
            self.print_logs()

    def print_logs(self) -> None:
        for log in sorted(self.dir.glob("*.log")):
            if text := log.read_text():
                print(f"--- {log.name}\n{text[-2500:]}")

    def write_cluster_file(
        self, clients: Sequence[str], peers: Sequence[str], settings: str = "secret-file='peer.secret'"
    ) -> None:
        """Makes the nodes that start from now on members of a cluster with these addresses."""
        config = f"cluster='tests'\n{settings}\n"
        for index, client in enumerate(clients):
            config += f"[[node]]\nid={index + 1}\npeer='{peers[index]}'\nclient='{client}'\n"
        (self.dir / "cluster.toml").write_text(config)
        self.is_cluster = True

    def spawn(self, name: str, command: Sequence[str], **variables: str) -> subprocess.Popen[bytes]:
        """Starts a process that appends its output to NAME.out and NAME.log."""
        env = {key: value for key, value in os.environ.items() if not key.startswith("TICKETING_")}
        env |= {"no_proxy": "*", **variables}
        with (self.dir / f"{name}.out").open("a") as out, (self.dir / f"{name}.log").open("a") as log:
            process = subprocess.Popen(command, cwd=self.dir, env=env, stdin=subprocess.DEVNULL, stdout=out, stderr=log)
        self.callback(process.wait)
        self.callback(process.kill)
        return process

    def serve(self, node: int, *options: str) -> None:
        """Starts a node, without waiting until it is ready."""
        command = [self.program, "serve", *options]
        if self.is_cluster:
            command += ["--cluster=cluster.toml", f"--node={node}", f"--state-dir={node}"]
        # Unlike the flag, the variable does not stop a released server that lacks the option.
        has_state = any(word.startswith("--state-dir") for word in command)
        self.nodes[node] = self.spawn(f"node{node}", command, **({} if has_state else {"TICKETING_IN_MEMORY": "true"}))

    def stop(self, node: int, how: signal.Signals = signal.SIGKILL) -> None:
        process = self.nodes.pop(node)
        process.send_signal(how)
        process.wait(STOP_TIMEOUT)
