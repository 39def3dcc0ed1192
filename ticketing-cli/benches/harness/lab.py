"""Builds, starts and stops the processes of a benchmark."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from .rounds import Sample

ROOT = Path(__file__).resolve().parents[3]
HOST = "127.0.0.1"
T = TypeVar("T")

# Below the ephemeral range, so that no outgoing connection takes a port before its server binds it.
_ports = itertools.count(20_000 + os.getpid() % 100 * 100)


def free_port() -> int:
    while True:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind((HOST, port := next(_ports)))
            return port


def output(*command: object) -> str:
    """Runs a command and returns its stdout."""
    words = list(map(str, command))
    result = subprocess.run(words, capture_output=True, text=True, cwd=ROOT, check=False)
    if result.returncode != 0:
        raise ChildProcessError(f"{' '.join(words)} failed:\n{result.stdout[-2000:]}{result.stderr}")
    return result.stdout


def retry(attempt: Callable[[], T], pause: float = 0.1) -> T:
    """Repeats an attempt that raises OSError, for up to a minute."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            return attempt()
        time.sleep(pause)
    return attempt()


@functools.cache
def built(target: str) -> str:
    """Builds a release target such as `--example=lock_load` and returns its path."""
    # Naming an example keeps dev-dependencies, and thus every crate's features, the same for all targets.
    selection = ["--workspace", "--features=ticketing-testkit/lock-load", "--example=delay_relay", target]
    lines = output("cargo", "build", "--release", "--message-format=json", *selection).splitlines()
    programs = {item["target"]["name"]: item["executable"] for item in map(json.loads, lines) if item.get("executable")}
    return str(programs[target.partition("=")[2]])


@dataclasses.dataclass
class Lab:
    """The settings of a run. Closing `cleanup` stops its processes and removes its directories."""

    program: str
    bare: str | None
    disk: Path
    memory: Path
    rounds: int
    seconds: float
    cleanup: contextlib.ExitStack = dataclasses.field(default_factory=contextlib.ExitStack)

    def directory(self, parent: Path | None) -> Path:
        return Path(self.cleanup.enter_context(tempfile.TemporaryDirectory(prefix="bench-", dir=parent)))

    def start(self, directory: Path, *command: object) -> subprocess.Popen[bytes]:
        with (directory / "log").open("a") as log:
            process = subprocess.Popen(list(map(str, command)), cwd=directory, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def delayed(self, ports: Sequence[int], round_trip_ms: int) -> Sequence[int]:
        """Returns ports that reach `ports` with an added round-trip time."""
        if not round_trip_ms:
            return ports
        fronts = [free_port() for _ in ports]
        routes = [f"{HOST}:{front}={HOST}:{port}" for front, port in zip(fronts, ports)]
        self.start(self.directory(None), built("--example=delay_relay"), round_trip_ms * 500, *routes)
        return fronts

    def bench(self, port: int, connections: int, window: int, *options: str) -> Sample:
        """Runs `ticketing bench`."""
        load = [f"--connections={connections}", f"--window={window}", f"--duration={self.seconds}", *options]
        report = json.loads(output(self.program, "bench", "--quiet", "--json", f"--server={HOST}:{port}", *load))
        if any(report["errors"].values()):
            raise ChildProcessError(f"the load had errors: {report['errors']}")
        return {"rate": report["operations_per_second"]} | {key: report["acquire"][key] / 1e6 for key in ("p50", "p99")}

    def lock_load(self, service: str, port: int, tasks: int, keys: int) -> Sample:
        """Runs the load generator that Ticketing's Rust client, etcd and the `redis` crate share."""
        program = built("--example=lock_load")
        return dict(json.loads(output(program, service, f"{HOST}:{port}", tasks, keys, self.seconds)))
