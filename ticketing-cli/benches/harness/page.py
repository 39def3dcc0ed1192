"""Stores results in docs/internals/performance.json and copies their reports into docs/internals/performance.md."""

from __future__ import annotations

import json
import os
import platform
import re
import time
from pathlib import Path
from typing import TypedDict

from .lab import ROOT, Lab
from .rounds import Results, rate, table

PAGE = ROOT / "docs/internals/performance.md"
RESULTS = PAGE.with_suffix(".json")


class Section(TypedDict):
    conditions: str
    report: str
    results: Results


def conditions(lab: Lab) -> str:
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{cpu[1] if cpu else platform.machine()}, {os.cpu_count()} cores, Linux {platform.release()}"
    return f"Measured on {time.strftime('%Y-%m-%d')} in {lab.rounds} rounds of {lab.seconds:g} s: {machine}."


def load(path: Path = RESULTS) -> dict[str, Section]:
    return dict(json.loads(path.read_text())) if path.exists() else {}


def fill(path: Path, name: str, text: str) -> None:
    """Replaces the text between `<!-- name -->` and the next `<!-- end -->`."""
    start, end = f"<!-- {name} -->\n", "<!-- end -->"
    before, rest = path.read_text().split(start)
    path.write_text(f"{before}{start}\n{text}\n\n{rest[rest.index(end) :]}")


def save(sections: dict[str, Section]) -> None:
    if not sections or not all("report" in section for section in sections.values()):
        raise SystemExit("the results file is missing or has no per-round results; measure again")
    lines = (f"{json.dumps(name)}: {json.dumps(section, ensure_ascii=False)}" for name, section in sections.items())
    RESULTS.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    stated = [section["conditions"] for section in sections.values()]
    usual = max(stated, key=stated.count)
    fill(PAGE, "conditions", usual)
    for name, section in sections.items():
        exception = "" if section["conditions"] == usual else f"\n\n{section['conditions']}"
        fill(PAGE, name, section["report"] + exception)
    if {"rust", "etcd"} <= sections.keys() and "redis, 64" in sections["rust"]["results"]:
        fill(ROOT / "README.md", "headline", headline(sections["rust"]["results"], sections["etcd"]["results"]))


def headline(rust: Results, etcd: Results) -> str:
    """Reports the Rust client with default settings and 64 tasks."""
    loads = {
        "Standalone server": (rust["ticketing, 64"], "Redis", rust["redis, 64"]),
        "Three nodes": (etcd["0 ms, 64, 64"], "etcd", etcd["0 ms, 64, 64: etcd"]),
    }
    rows = ([name, rate(ours), f"{other}: {rate(theirs)}"] for name, (ours, other, theirs) in loads.items())
    return table(["Deployment", "Acquire/release pairs per second", "In the same run"], rows)
