"""Stores results in docs/internals/performance.json, and copies their reports into the page beside it."""

from __future__ import annotations

import json
import os
import platform
import re
import time
from collections.abc import Iterable
from pathlib import Path
from typing import TypedDict

from .competitors import version
from .lab import ROOT, Lab
from .rounds import Report, Results, table

PAGE = ROOT / "docs/internals/performance.md"
RESULTS = PAGE.with_suffix(".json")


class Section(TypedDict):
    conditions: str
    report: str
    comparisons: list[list[str]]
    results: Results


def section(lab: Lab, report: Report) -> Section:
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{cpu[1] if cpu else platform.machine()}, {os.cpu_count()} cores, Linux {platform.release()}"
    rounds = f"The default is {lab.rounds} rounds of {lab.seconds:g} s."
    conditions = f"Ticketing {version(lab.program)}, measured on {time.strftime('%Y-%m-%d')}: {machine}. {rounds}"
    return Section(conditions=conditions, report=report.text, comparisons=report.comparisons, results=report.results)


def load(path: Path = RESULTS) -> dict[str, Section]:
    return dict(json.loads(path.read_text())) if path.exists() else {}


def fill(name: str, text: str) -> None:
    """Replaces the text between `<!-- name -->` and the next `<!-- end -->`."""
    before, start, rest = PAGE.read_text().partition(f"<!-- {name} -->\n")
    if "<!-- end -->" not in rest:
        raise SystemExit(f"{PAGE} lacks the line <!-- {name} --> or <!-- end -->")
    PAGE.write_text(f"{before}{start}\n{text}\n\n{rest[rest.index('<!-- end -->') :]}")


def save(sections: dict[str, Section], names: Iterable[str]) -> None:
    """Writes the sections that are in `names`, in that order."""
    sections = {name: sections[name] for name in names if name in sections}
    if not sections or not all("comparisons" in section for section in sections.values()):
        raise SystemExit("the results file is missing or has an earlier format; measure again")
    lines = (f"{json.dumps(name)}: {json.dumps(section, ensure_ascii=False)}" for name, section in sections.items())
    RESULTS.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    stated = [section["conditions"] for section in sections.values()]
    usual = max(stated, key=stated.count)
    fill("conditions", usual)
    for name, section in sections.items():
        exception = "" if section["conditions"] == usual else f"\n\n{section['conditions']}"
        fill(name, section["report"] + exception)
    rows = (row for section in sections.values() for row in section["comparisons"])
    fill("ratios", table(["Ticketing", "Compared with", "Ratio of lock and unlock rates"], rows, labels=2))
