"""Sends crowds of clients at servers with little memory, while other clients hold locks.

A cell is HOST-TRANSPORT-CROWD-SIZE-FILL, as in standalone32-http-wait-1536-empty, or
queue-HOST-TRANSPORT-ROUTE-LIBRARY-SIZE, as in queue-standalone64-http-nginx-go-2600.
testing/testkit/tests/crowds/README.md has the rules.
"""

import argparse
import contextlib
import fnmatch
import http.client
import json
import os
import queue
import random
import statistics
import sys
import threading
import time
import traceback
from collections import Counter, namedtuple
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

from cells import LARGEST, SIZED_HOSTS, Cell, sweep, transports
from cgroups import peak_mib
from holders import HttpHolder, TcpHolder
from queues import QUEUES, Queue, measure_queue
from service import CLIENT, HTTP, Service

Run = namedtuple("Run", "faults served outcomes peak")
KEY = "report"
SAMPLE = 36
# The part of a crowd that may go without the response that it is due.
TOLERANCE = 0.02
# The least that the tree must serve, as a part of what the baseline serves.
SHARE_OF_BASELINE = 0.9
RUNS_FOR_MEDIAN = 5


def program(name):
    return Path(os.environ["CROWDS_PROGRAMS"], name)


def most_http_waiters(service, crowd):
    """Queries the server, because a client in the kernel's accept queue also seems to wait."""
    most = 0
    while crowd.poll() is None:
        with contextlib.suppress(OSError, http.client.HTTPException):
            most = max(most, service.http_waiters())
        time.sleep(1)
    return most


def start_holders(service, cell):
    if not cell.is_http:
        return [TcpHolder(service, KEY)]
    holders = [HttpHolder(service, KEY, keeps_connection=True)]
    if not cell.is_beyond_accept_queue_limit:
        holders.append(HttpHolder(service, "other", keeps_connection=False))
    return holders


def send_crowd(service, cell, threads):
    """Returns the number of clients that were served, and what the clients got."""
    if cell.fill in ("full", "exhausted"):
        service.fill_memory(delay=0)
    if cell.fill == "exhausted":
        service.fill_finished_ids()
    filling = threads.submit(service.fill_memory, delay=2) if cell.fill == "rising" else None
    address = service.address(HTTP if cell.is_http else CLIENT)
    crowd = service.spawn("crowd", [program("crowd"), address, cell.transport, cell.crowd, str(cell.size), KEY])
    waiters = most_http_waiters(service, crowd) if cell.is_http and cell.crowd.startswith("wait") else cell.size
    assert crowd.wait() == 0, "the crowd failed"
    if filling:
        filling.result()
    outcomes = Counter(json.loads((service.dir / "crowd.out").read_text()))
    served = (
        outcomes["granted"]
        if cell.crowd in ("try", "try_volley", "bulky", "pulse")
        else min(outcomes["pending"], waiters)
    )
    return served, outcomes


def run(cell, subject):
    with Service(program(subject)) as service, ThreadPoolExecutor() as threads:
        service.start(cell)
        holders = start_holders(service, cell)
        crowd_left = threading.Event()
        results = [threads.submit(holder.outlast, crowd_left) for holder in holders]
        try:
            served, outcomes = send_crowd(service, cell, threads)
        finally:
            crowd_left.set()
        faults = [fault for result in results if (fault := result.result())]
        if cell.is_http and cell.crowd == "idle" and holders[0].was_disconnected:
            faults.append("the holder lost its connection to silent ones")
        if cell.fits and (outcomes["refused"] or served < (1 - TOLERANCE) * cell.size):
            faults.append("a crowd that fits was not served")
        if cell.fill in ("empty", "half") and not service.granting_node():
            faults.append("no lock was granted afterwards")
        if not service.is_running():
            faults.append("a server died")
        return Run(faults, served, outcomes, peak_mib(service.groups[service.target]))


def run_tree(cell):
    result = run(cell, "tree")
    neglected = cell.size - result.served - result.outcomes["refused"]
    # The TCP protocol has no reply to a surplus connection (AD-4).
    if cell.is_http and cell.crowd != "idle" and neglected > TOLERANCE * cell.size:
        result.faults.append(f"{neglected} clients got no quick refusal")
    return result


def median_served(runs):
    return statistics.median(result.served for result in runs)


def serves_too_few(runs, baseline):
    """The baseline counts only in the cells that it passes."""
    passed = [result for result in baseline if not result.faults]
    return 2 * len(passed) > len(baseline) and median_served(runs) < SHARE_OF_BASELINE * median_served(passed)


def measure(cell):
    """Returns a cell's figures and its faults."""
    if isinstance(cell, Queue):
        return measure_queue(cell, program("tree") / "ticketing")
    runs = [run_tree(cell)]
    baseline = []
    # No release can serve more than the whole crowd.
    if cell.crowd != "idle" and runs[0].served < SHARE_OF_BASELINE * cell.size:
        baseline.append(run(cell, "baseline"))
    # The count depends on the order in which a burst arrives, so one pair of runs does not prove a shortfall.
    if serves_too_few(runs, baseline):
        while len(runs) < RUNS_FOR_MEDIAN:
            runs.append(run_tree(cell))
            baseline.append(run(cell, "baseline"))
    faults = [fault for result in runs for fault in result.faults]
    if serves_too_few(runs, baseline):
        faults.append("the baseline serves more")

    details = [f"peak {max(result.peak for result in runs):3} MiB"]
    details += [f"{outcome} {count}" for outcome, count in sorted(runs[0].outcomes.items())]
    if baseline:
        details.append(f"served {[result.served for result in runs]}")
        details.append(f"baseline {['failed' if result.faults else result.served for result in baseline]}")
    return details, faults


def check(cell):
    """Prints a cell's result, and returns whether it passed."""
    details = []
    try:
        details, faults = measure(cell)
    except (AssertionError, OSError, queue.Empty):
        faults = [traceback.format_exc()]
    print(f"{'FAILED' if faults else 'passed'} {cell!s:37} {', '.join(details + faults)}", flush=True)
    return not faults


def print_sizes():
    """Prints how many locks, and how many waiters on each transport, an empty server admits."""
    for host, mib in SIZED_HOSTS.items():
        with Service(program("tree")) as service:
            service.start(Cell(host, "tcp", "wait", 0, "empty"))
            admitted = {"locks": service.fill_with_renewable_locks()}
        for transport in transports(host):
            size = LARGEST if transport == "tcp" else min(LARGEST, 48 * mib)
            result = run(Cell(host, transport, "wait", size, "empty"), "tree")
            admitted[transport] = result.faults or result.served
        print(host, admitted, flush=True)


def matching(pattern):
    cells = [*sweep(), *map(Queue.parse, QUEUES)]
    kind = Queue if pattern.startswith("queue-") else Cell
    return [cell for cell in cells if fnmatch.fnmatch(str(cell), pattern)] or [kind.parse(pattern)]


def main():
    parser = argparse.ArgumentParser(".ci/scenarios/crowds", description=__doc__)
    parser.add_argument(
        "cells",
        nargs="*",
        type=matching,
        metavar="CELL",
        help=f"a glob, or a cell of any size (default: {SAMPLE} crowds and one queue)",
    )
    parser.add_argument("--seed", type=int, default=random.getrandbits(32), help="selects the default cells")
    parser.add_argument("--jobs", type=int, default=2, help="the number of crowds that run at a time (default: 2)")
    parser.add_argument("--sizes", action="store_true", help="measure what servers of 16 to 512 MiB admit instead")
    options = parser.parse_args()
    if options.sizes:
        return print_sizes()
    cells = [cell for matches in options.cells for cell in matches]
    if not cells:
        print(f"sample: --seed {options.seed}", flush=True)
        chance = random.Random(options.seed)
        cells = [*chance.sample(list(sweep()), SAMPLE), Queue.parse(chance.choice(QUEUES))]
    for name in [name for name in os.environ if name.startswith("TICKETING_")]:
        del os.environ[name]
    with ProcessPoolExecutor(options.jobs) as processes:
        passed = sum(processes.map(check, [cell for cell in cells if isinstance(cell, Cell)]))
    # A queue's retries need the whole machine.
    with ProcessPoolExecutor(1, max_tasks_per_child=1) as processes:
        passed += sum(processes.map(check, [cell for cell in cells if isinstance(cell, Queue)]))
    print(f"{passed} passed, {len(cells) - passed} failed")
    return int(passed < len(cells))


if __name__ == "__main__":
    sys.exit(main())
