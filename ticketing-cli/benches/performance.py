#!/usr/bin/env python3
"""Runs the benchmarks, and updates docs/internals/performance.md and the table in README.md.

Builds the programs that it is not given. "Regenerate the tables" in performance.md lists the prerequisites. A section
that fails keeps its earlier results.
"""

from __future__ import annotations

import argparse
import signal
import sys
import time
from pathlib import Path

from harness import calls, generators, libraries, page, programs, release, replicated, standalone
from harness.lab import ROOT, Lab, built

LIBRARIES = [libraries.rust, libraries.go, libraries.node, libraries.python, libraries.java]
CLIENTS = [calls.calls, release.release]
STANDALONE = [standalone.loads, standalone.settings, standalone.postgresql]
CLUSTER = [replicated.etcd, replicated.go_etcd, replicated.replication, replicated.renewals, replicated.failover]
SIZES = [programs.memory, replicated.http_waiters, programs.minimal]
SECTIONS = {section.__name__: section for section in [*LIBRARIES, *CLIENTS, *STANDALONE, *CLUSTER, *SIZES]}


def absolute(text: str) -> Path:
    return Path(text).resolve()


def build(lab: Lab) -> None:
    """Builds every load generator and the last release, so that a later run has little to compile."""
    lab.tool("lock_load")
    generators.go_competitors()
    for tree in (ROOT, release.last_release().tree):
        for generator in (generators.go, generators.java, generators.node):
            generator(tree)


def main(words: list[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=list(SECTIONS), help="sections to measure")
    cluster = [section.__name__ for section in CLUSTER]
    parser.add_argument("--nodes", dest="only", action="store_const", const=cluster, help="measure only the cluster")
    parser.add_argument("--print", action="store_true", help="print the results without updating any file")
    parser.add_argument("--build", action="store_true", help="build the programs, and measure nothing")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--seconds", type=float, default=1.5, help="duration of each load")
    parser.add_argument("--disk", type=absolute, default=ROOT / "target", help="directory on the disk to measure")
    parser.add_argument("--program", type=absolute, help="use this `ticketing` binary")
    parser.add_argument("--minimal", type=absolute, help="use this `ticketing-mio` binary")
    parser.add_argument("--tools", type=absolute, help="directory with the built examples of ticketing-testkit")
    parser.add_argument("--from", dest="earlier", type=Path, help="regenerate the page from this results file")
    options = parser.parse_args(words)
    if options.rounds < 1 or not options.seconds > 0:
        parser.error("--rounds and --seconds must be positive")
    if options.earlier:
        page.save(page.load(options.earlier), SECTIONS)
        return
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    options.disk.mkdir(parents=True, exist_ok=True)
    # This is the binary that we ship. A build of the workspace would add test features.
    program = options.program or built("--release", "--package=ticketing-cli", "--bin=ticketing")["ticketing"]
    lab = Lab(program, options.minimal, options.tools, options.disk, options.rounds, options.seconds)
    if options.build:
        build(lab)
        return
    failed = []
    for name in options.only:
        start = time.monotonic()
        try:
            with lab.cleanup:
                report = SECTIONS[name](lab)
        except OSError as error:
            print(f"{name} failed: {error}", file=sys.stderr)
            failed.append(name)
            continue
        print(f"{name} ({time.monotonic() - start:.0f} s)", report.text, *map(": ".join, report.comparisons), sep="\n")
        print(flush=True)
        if not options.print:
            page.save(page.load() | {name: page.section(lab, report)}, SECTIONS)
    if failed:
        sys.exit(f"some sections failed; repeat them with --only {' '.join(failed)}")


if __name__ == "__main__":
    main(sys.argv[1:])
