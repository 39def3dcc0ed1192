"""Benchmarks that are programs of their own. Their output is the report."""

from __future__ import annotations

import sys
from pathlib import Path

from .lab import Lab, built, output
from .rounds import Report


def resident(program: Path) -> str:
    return output(sys.executable, "ticketing-cli/benches/memory.py", program)


def memory(lab: Lab) -> Report:
    return Report({}, f"```text\n{resident(lab.program)}```")


def minimal(lab: Lab) -> Report:
    program = lab.minimal or built("--profile=minimal", "--package=ticketing-mio")["ticketing-mio"]
    return Report({}, f"```text\nthe binary      {program.stat().st_size / 1e3:.0f} KB\n{resident(program)}```")
