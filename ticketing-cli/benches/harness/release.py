"""The clients and the server against those of the last release."""

from __future__ import annotations

import dataclasses
import functools
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from . import cli, generators
from .competitors import version
from .lab import ROOT, Lab, Load, built, output
from .rounds import Report, Results, interleave, ratio_interval, table, with_tasks
from .servers import Cluster, standalone, with_http

# Many short rounds resolve a small difference better than a few long ones, because the machine's speed drifts.
MORE_ROUNDS = 4
SHORTER_ROUNDS = 8


@dataclasses.dataclass
class Version:
    """A source tree and its Rust programs."""

    tree: Path
    program: Path
    tools: Path


@functools.cache
def last_release() -> Version:
    """Unpacks and builds the last release under `target`, where later runs find it."""
    commit = output(".ci/baseline/commit-of").strip()
    tree = ROOT / f"target/bench-{commit}"
    if not tree.exists():
        tree.parent.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=tree.parent) as scratch:
            output("git", "archive", "--prefix=tree/", f"--output={scratch}/tar", commit)
            output("tar", "--extract", f"--file={scratch}/tar", f"--directory={scratch}")
            Path(scratch, "tree/clients/node/node_modules").symlink_to(ROOT / "clients/node/node_modules")
            Path(scratch, "tree").rename(tree)
    options = ["--release", f"--manifest-path={tree}/Cargo.toml", f"--target-dir={tree}/target"]
    program = built(*options, "--package=ticketing-cli", "--bin=ticketing")["ticketing"]
    load = built(*options, "--package=ticketing-testkit", "--features=lock-load", "--example=lock_load")["lock_load"]
    return Version(tree, program, load.parent)


Start = Callable[[Lab, Version, int], Load]
"""Starts the load of one version. A client connects to the given port."""


def library(command: Callable[[Path], generators.Command], warm_up: float = 0.5) -> Start:
    return lambda lab, it, port: lab.generator(command(it.tree), "ticketing", port, warm_up=warm_up * SHORTER_ROUNDS)


def rust(lab: Lab, it: Version, port: int) -> Load:
    return dataclasses.replace(lab, tools=it.tools).lock_load("ticketing", port)


def server(lab: Lab, it: Version, _: int) -> Load:
    return lab.lock_load("ticketing", standalone(dataclasses.replace(lab, program=it.program)).port)


def http_server(lab: Lab, it: Version, _: int) -> Load:
    _, http = with_http(dataclasses.replace(lab, program=it.program))
    return lab.generator(generators.go(ROOT), "ticketing", http)


def cluster(lab: Lab, it: Version, _: int) -> Load:
    return lab.lock_load("ticketing", Cluster(dataclasses.replace(lab, program=it.program)).port())


@dataclasses.dataclass
class Subject:
    start: Start
    counts: Sequence[int] = (1, 64)
    is_http: bool = False


SUBJECTS = {
    "CLI": Subject(lambda lab, it, port: cli.run(lab, it.program, port), [1]),
    "Rust": Subject(rust),
    "Python": Subject(library(generators.python)),
    "Python asyncio": Subject(library(lambda tree: [*generators.python(tree), "--asyncio"])),
    "Go": Subject(library(generators.go), is_http=True),
    "Java": Subject(library(generators.java, generators.JAVA_WARM_UP), is_http=True),
    "Node": Subject(library(generators.node, generators.NODE_WARM_UP), is_http=True),
    "Server, Rust client": Subject(server, [64]),
    "Server, Go client": Subject(http_server, [64]),
    "Three nodes, Rust client": Subject(cluster, [64]),
}


def release(lab: Lab) -> Report:
    last, current = last_release(), Version(ROOT, lab.program, lab.tool("lock_load").parent)
    # The current version runs between the other two, so that both ratios have the same distance in time.
    versions = {": last release": last, "": current, ": control": current}
    rounds, seconds = lab.rounds * MORE_ROUNDS, lab.seconds / SHORTER_ROUNDS
    results: Results = {}
    rows = []
    for title, subject in SUBJECTS.items():
        with lab.scope(seconds=seconds) as brief:
            port, http = with_http(brief)
            loads = {key: subject.start(brief, it, http if subject.is_http else port) for key, it in versions.items()}
            for tasks in subject.counts:
                name = with_tasks(title, tasks)
                measured = interleave({name + key: partial(load, tasks) for key, load in loads.items()}, rounds)
                results |= measured
                old, new, control = measured.values()
                rows.append([name, ratio_interval(new, old), ratio_interval(new, control)])
    head = ["Subject", f"Ratio to {version(last.program)}", "Control"]
    method = f"In place of the default, each row has {rounds} rounds of {seconds:.2g} s."
    return Report(results, f"{table(head, rows)}\n\n{method}")
