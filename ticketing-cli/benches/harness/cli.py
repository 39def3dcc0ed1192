"""Loads that start one CLI process after another."""

from __future__ import annotations

import itertools
import json
import secrets
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from .lab import HOST, Lab, Load, children_cpu_us, output
from .rounds import Sample


def repeated(lab: Lab, operation: Callable[[], object]) -> Load:
    def load(tasks: int) -> Sample:
        assert tasks == 1
        start, cpu, count = time.perf_counter(), children_cpu_us(), 0
        while time.perf_counter() - start < lab.seconds:
            operation()
            count += 1
        return {"rate": count / (time.perf_counter() - start), "cpu_us": (children_cpu_us() - cpu) / count}

    return load


def run(lab: Lab, program: Path, port: int, options: Callable[[], list[str]] = list) -> Load:
    """Repeats `ticketing run KEY -- true`. `options` returns further options for each process."""
    key = secrets.token_hex(8)
    return repeated(lab, lambda: output(program, "run", f"--server={HOST}:{port}", *options(), key, "--", "true"))


def watch(lab: Lab, port: int) -> Load:
    """Repeats `ticketing acquire` and `release`, and reads each change from one `ticketing who --watch`."""
    target = [f"--server={HOST}:{port}", secrets.token_hex(8)]
    watcher = subprocess.Popen([lab.program, "who", "--watch", "--json", *target], stdout=subprocess.PIPE)
    lab.cleanup.enter_context(watcher)
    lab.cleanup.callback(watcher.kill)

    def expect(holders: int) -> None:
        assert watcher.stdout
        line = watcher.stdout.readline()
        if not line or json.loads(line)["holder_count"] != holders:
            raise ChildProcessError(f"the watch printed {line!r} instead of a state with {holders} holders")

    def operation() -> None:
        ticket = output(lab.program, "acquire", *target)
        expect(1)
        output(lab.program, "release", *target, stdin=ticket)
        expect(0)

    expect(0)
    return repeated(lab, operation)


def call(lab: Lab, name: str, port: int) -> Load:
    """Returns the load that the libraries' load generators have under this name."""
    if name == "watch":
        return watch(lab, port)
    numbers = itertools.count(1)
    options: dict[str, Callable[[], list[str]]] = {
        "scoped": list,
        "job": lambda: [f"--once={next(numbers)}"],
        "semaphore": lambda: ["--limit=5"],
    }
    return run(lab, lab.program, port, options[name])
