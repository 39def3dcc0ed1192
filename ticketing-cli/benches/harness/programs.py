"""Benchmarks that are programs of their own. Their output is the report."""

from __future__ import annotations

import importlib.util
import json
import math
import re
import sys
from pathlib import Path

from .competitors import version
from .lab import Lab, built, output
from .rounds import Results


def fenced(text: str) -> str:
    return f"```text\n{text.strip()}\n```"


def quote(*command: object) -> tuple[Results, str]:
    return {}, fenced(output(*command))


def python(lab: Lab) -> tuple[Results, str]:
    version("redis-server")
    if not all(map(importlib.util.find_spec, ("redis", "hiredis"))):
        raise FileNotFoundError("the Python packages redis and hiredis are not both installed")
    script = ["env", "PYTHONPATH=ticketing-python/src", sys.executable, "ticketing-python/benches/redis_lock.py"]
    return quote(*script, "--ticketing", lab.program, "--rounds", lab.rounds, "--seconds", lab.seconds)


def http(lab: Lab) -> tuple[Results, str]:
    version("etcd")
    options = ["--bench", "--etcd", "etcd", "--ticketing", lab.program, "--dir", lab.disk]
    return quote(built("--bench=http"), *options, "--rounds", lab.rounds, "--seconds", math.ceil(lab.seconds))


def sharing(lab: Lab) -> tuple[Results, str]:
    return quote(built("--bench=sharing"))


def watchers(lab: Lab) -> tuple[Results, str]:
    return quote("env", f"TMPDIR={lab.disk}", built("--example=watchers"), lab.program, "--rounds", lab.rounds)


def memory(lab: Lab) -> tuple[Results, str]:
    return quote(sys.executable, "ticketing-cli/benches/memory.py", lab.program)


def allocations(_: Lab) -> tuple[Results, str]:
    """Reports the sizes that the core's memory tests print."""
    tests = output("cargo", "test", "--package=ticketing-proto", "--test=memory", "--", "--show-output")
    return {}, fenced("\n".join(sorted(set(re.findall(r"^an? [\w ]+ takes .* bytes$", tests, re.MULTILINE)))))


def minimal(_: Lab) -> tuple[Results, str]:
    """Builds the minimal server in both ways that ticketing-mio/README.md describes."""

    def build(flags: str, *arguments: str) -> Path:
        command = ["cargo", "rustc", "--profile=minimal", "--package=ticketing-mio", "--bin=ticketing-mio"]
        lines = output("env", f"RUSTFLAGS={flags}", *command, "--message-format=json", "--", *arguments).splitlines()
        return next(Path(item["executable"]) for item in map(json.loads, lines) if item.get("executable"))

    linker = "-Clink-arg=-Wl,-z,pack-relative-relocs,-T,ticketing-mio/minimal.ld"
    smallest = build('--cfg sha2_backend_soft="compact"', linker).stat().st_size
    program = build("")
    size = f"the binary      {program.stat().st_size / 1e3:.0f} KB, or {smallest / 1e3:.0f} KB without backtraces"
    return {}, fenced(f"{size}\n{output(sys.executable, 'ticketing-cli/benches/memory.py', program)}")
