"""Builds, starts and stops the processes of a benchmark."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import itertools
import json
import os
import resource
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar

from .rounds import Sample

ROOT = Path(__file__).resolve().parents[3]
HOST = "127.0.0.1"
TOOLS = ["delay_relay", "lock_load", "renewals", "three_nodes"]
T = TypeVar("T")

Load = Callable[[int], Sample]
"""Runs one round with a number of tasks."""

# Below the ephemeral range, so that no outgoing connection takes a port before its server binds it.
_ports = itertools.count(20_000 + os.getpid() % 100 * 100)


def free_port() -> int:
    while True:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind((HOST, port := next(_ports)))
            return port


def output(*command: object, stdin: str | None = None) -> str:
    """Runs a command and returns its stdout."""
    words = list(map(str, command))
    result = subprocess.run(words, input=stdin, capture_output=True, text=True, cwd=ROOT, check=False)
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


def children_cpu_us() -> float:
    """Returns the CPU time of the child processes that have exited."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (usage.ru_utime + usage.ru_stime) * 1e6


def timed_json(*command: object) -> tuple[Any, float]:
    """Runs a command, and returns its output and its CPU time in microseconds."""
    before = children_cpu_us()
    text = output(*command)
    return json.loads(text), children_cpu_us() - before


@functools.cache
def built(*selection: str, command: str = "build") -> dict[str, Path]:
    """Runs a Cargo command that builds, and returns the path of each program."""
    lines = output("cargo", command, "--locked", "--message-format=json", *selection).splitlines()
    return {
        item["target"]["name"]: Path(item["executable"]) for item in map(json.loads, lines) if item.get("executable")
    }


@dataclasses.dataclass
class Lab:
    """The settings of a run. Closing `cleanup` stops its processes and removes its directories."""

    program: Path
    minimal: Path | None
    tools: Path | None
    disk: Path
    rounds: int
    seconds: float
    cleanup: contextlib.ExitStack = dataclasses.field(default_factory=contextlib.ExitStack)

    @contextlib.contextmanager
    def scope(self, seconds: float | None = None) -> Iterator[Lab]:
        """Provides a copy whose processes stop at the end of the block. `seconds` changes the length of its rounds."""
        with contextlib.ExitStack() as cleanup:
            yield dataclasses.replace(self, seconds=seconds or self.seconds, cleanup=cleanup)

    def tool(self, name: str) -> Path:
        """Returns the path of an example of ticketing-testkit."""
        if self.tools:
            return self.tools / name
        examples = (f"--example={tool}" for tool in TOOLS)
        # `--workspace` would add tokio's `test-util` to the load generators.
        return built("--release", "--package=ticketing-testkit", "--features=lock-load", *examples)[name]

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
        self.start(self.directory(None), self.tool("delay_relay"), round_trip_ms * 500, *routes)
        return fronts

    def bench(self, port: int, connections: int, window: int, *options: str) -> Sample:
        """Runs `ticketing bench`."""
        load = [f"--connections={connections}", f"--window={window}", f"--duration={self.seconds}", *options]
        report, cpu = timed_json(self.program, "bench", "--quiet", "--json", f"--server={HOST}:{port}", *load)
        if any(report["errors"].values()):
            raise ChildProcessError(f"the load had errors: {report['errors']}")
        rate, latencies = report["operations_per_second"], {key: report["acquire"][key] / 1e6 for key in ("p50", "p99")}
        return {"rate": rate, "cpu_us": cpu / (rate * self.seconds), **latencies}

    def lock_load(self, service: str, *ports: int, keys: int | None = None) -> Load:
        """Returns the load of the program that Ticketing's Rust client, etcd and the `redis` crate share."""
        program = self.tool("lock_load")
        addresses = ",".join(f"{HOST}:{port}" for port in ports)

        def load(tasks: int) -> Sample:
            sample, cpu = timed_json(program, service, addresses, tasks, keys or tasks, self.seconds)
            return {**sample, "cpu_us": cpu / (sample["rate"] * self.seconds)}

        return load

    def generator(
        self, command: Sequence[object], system: str, port: int, counts: Sequence[int] = (64, 1), warm_up: float = 1
    ) -> Load:
        """Starts a library's load generator, and warms it up for `warm_up` times the length of a round.

        The numbers of tasks in `counts` share that time.

        The program takes the arguments `SYSTEM ADDRESS`. It answers each input line `TASKS SECONDS` with a line of JSON
        that has `rate` and `cpu_us`.
        """
        words = [*map(str, command), system, f"{HOST}:{port}"]
        process = subprocess.Popen(words, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.cleanup.enter_context(process)
        self.cleanup.callback(process.kill)

        def load(tasks: int, seconds: float = self.seconds) -> Sample:
            assert process.stdin
            assert process.stdout
            process.stdin.write(f"{tasks} {seconds:f}\n".encode())
            if not (line := process.stdout.readline()):
                raise ChildProcessError(f"{' '.join(words)} failed")
            return dict(json.loads(line))

        for tasks in counts:
            load(tasks, warm_up * self.seconds / len(counts))
        return load
