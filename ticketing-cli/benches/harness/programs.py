"""Benchmarks that are programs of their own. Their output is the report."""

from __future__ import annotations

import sys
from pathlib import Path

from .lab import Lab, built, output
from .rounds import Report

STATIC = ["--config=ticketing-mio/static.toml", "--profile=minimal", "--target=x86_64-unknown-linux-musl"]


def resident(program: Path) -> str:
    return output(sys.executable, "ticketing-cli/benches/memory.py", program)


def memory(lab: Lab) -> Report:
    return Report({}, f"```text\n{resident(lab.program)}```")


def minimal(lab: Lab) -> Report:
    program = lab.minimal or built(*STATIC, "--package=ticketing-mio", command="zigbuild")["ticketing-mio"]
    return Report({}, f"```text\n{resident(program)}```")
