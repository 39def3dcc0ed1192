"""Stores results in docs/internals/performance.json, and copies them into the page beside it and the README."""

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
README = ROOT / "README.md"


class Section(TypedDict):
    conditions: str
    report: str
    comparisons: list[list[str]]
    results: Results


def section(lab: Lab, report: Report) -> Section:
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{cpu[1] if cpu else platform.machine()}, {os.cpu_count()} cores, Linux {platform.release()}"
    conditions = f"Ticketing {version(lab.program)}, measured on {time.strftime('%Y-%m-%d')}: {machine}."
    if any(len(samples) > 1 for samples in report.results.values()):
        conditions += f" The default is {lab.rounds} rounds of {lab.seconds:g} s."
    return Section(conditions=conditions, report=report.text, comparisons=report.comparisons, results=report.results)


def load(path: Path = RESULTS) -> dict[str, Section]:
    return dict(json.loads(path.read_text())) if path.exists() else {}


def fill(name: str, text: str, page: Path = PAGE) -> None:
    """Replaces the text between `<!-- name -->` and the next `<!-- end -->`."""
    before, start, rest = page.read_text().partition(f"<!-- {name} -->\n")
    if "<!-- end -->" not in rest:
        raise SystemExit(f"{page} lacks the line <!-- {name} --> or <!-- end -->")
    page.write_text(f"{before}{start}\n{text}\n\n{rest[rest.index('<!-- end -->') :]}")


def headlines(comparisons: Iterable[list[str]]) -> str:
    """Formats the median ratios of each client with 1 and 64 tasks."""
    rows: dict[tuple[str, str, str], list[str]] = {}
    for ours, theirs, ratio in comparisons:
        if setup := re.fullmatch(r"(.+), (.+), \d+ tasks?", ours):
            service = theirs.partition(",")[0]
            rows.setdefault((setup[1], setup[2], service), []).append(ratio.split()[0])
    head = ["Ticketing", "Client", "Compared with", "1 task", "64 tasks"]
    return table(head, ([*labels, *ratios] for labels, ratios in rows.items()), labels=3)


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
        exception = "" if usual.startswith(section["conditions"]) else f"\n\n{section['conditions']}"
        fill(name, section["report"] + exception)
    rows = [row for section in sections.values() for row in section["comparisons"]]
    fill("ratios", table(["Ticketing", "Compared with", "Ratio of lock and unlock rates"], rows, labels=2))
    fill("headlines", headlines(rows), README)
