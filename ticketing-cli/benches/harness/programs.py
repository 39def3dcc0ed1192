"""Benchmarks that are programs of their own. Their output is the report."""

from __future__ import annotations

import importlib.util
import math
import sys

from .competitors import version
from .lab import Lab, built, output
from .rounds import Results


def quote(*command: object) -> tuple[Results, str]:
    return {}, f"```text\n{output(*command).strip()}\n```"


def python(lab: Lab) -> tuple[Results, str]:
    version("redis-server")
    if importlib.util.find_spec("redis") is None:
        raise FileNotFoundError("the Python package redis is not installed")
    script = ["env", "PYTHONPATH=ticketing-python/src", sys.executable, "ticketing-python/benches/redis_lock.py"]
    return quote(*script, "--ticketing", lab.program, "--rounds", lab.rounds, "--seconds", lab.seconds)


def http(lab: Lab) -> tuple[Results, str]:
    version("etcd")
    options = ["--bench", "--etcd", "etcd", "--ticketing", lab.program, "--dir", lab.disk]
    return quote(built("--bench=http"), *options, "--rounds", lab.rounds, "--seconds", math.ceil(lab.seconds))


def renewals(lab: Lab) -> tuple[Results, str]:
    return quote("env", f"TMPDIR={lab.disk}", built("--example=renewals"), lab.program, "--seconds=60")


def sharing(lab: Lab) -> tuple[Results, str]:
    return quote(built("--bench=sharing"))


def watchers(lab: Lab) -> tuple[Results, str]:
    return quote("env", f"TMPDIR={lab.disk}", built("--example=watchers"), lab.program, "--rounds", lab.rounds)


def memory(lab: Lab) -> tuple[Results, str]:
    return quote(sys.executable, "ticketing-cli/benches/memory.py", lab.program)
