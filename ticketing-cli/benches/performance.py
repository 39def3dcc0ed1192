#!/usr/bin/env python3
"""Runs the benchmarks and updates docs/internals/performance.md and the README's headline figures.

Builds release binaries as needed. The comparisons need etcd, Redis, PostgreSQL, Go and the Python packages redis
and hiredis. A section whose program is missing is skipped and keeps its earlier results.
"""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path

from harness import page, programs, replicated, standalone
from harness.lab import ROOT, Lab, built

CLUSTER = [replicated.replication, replicated.etcd, replicated.go, replicated.renewals, replicated.failover]
STANDALONE = [standalone.loads, standalone.settings, standalone.overhead, standalone.rust, standalone.databases]
PROGRAMS = [programs.python, programs.http, programs.sharing, programs.watchers]
SIZES = [programs.memory, programs.allocations, programs.minimal]
SECTIONS = {section.__name__: section for section in [*STANDALONE, *CLUSTER, *PROGRAMS, *SIZES]}


def main(words: list[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=list(SECTIONS), help="sections to measure")
    cluster = [section.__name__ for section in CLUSTER]
    parser.add_argument("--nodes", dest="only", action="store_const", const=cluster, help="measure only the cluster")
    parser.add_argument("--print", action="store_true", help="print the results without updating any file")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=1, help="duration of each load")
    parser.add_argument("--disk", type=Path, default=ROOT / "target", help="directory on the disk to measure")
    parser.add_argument("--memory", type=Path, default=Path("/dev/shm"), help="directory on a tmpfs")
    parser.add_argument("--program", type=Path, help="use this `ticketing` binary")
    parser.add_argument("--bare", type=Path, help="use this `three_nodes` binary")
    parser.add_argument("--from", dest="earlier", type=Path, help="regenerate the page from this results file")
    options = parser.parse_args(words)
    if options.rounds < 1 or not options.seconds > 0:
        parser.error("--rounds and --seconds must be positive")
    if options.earlier:
        page.save(page.load(options.earlier))
        return
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    program = str(options.program.resolve()) if options.program else built("--bin=ticketing")
    bare = str(options.bare.resolve()) if options.bare else None
    lab = Lab(program, bare, options.disk.resolve(), options.memory.resolve(), options.rounds, options.seconds)
    for name in options.only:
        try:
            with lab.cleanup:
                results, report = SECTIONS[name](lab)
        except FileNotFoundError as error:
            print(f"skipped {name}: {error}", file=sys.stderr)
            continue
        print(f"{name}\n\n{report}\n", flush=True)
        if not options.print:
            section = page.Section(conditions=page.conditions(lab), report=report, results=results)
            page.save(page.load() | {name: section})


if __name__ == "__main__":
    main(sys.argv[1:])
