"""Runs healthy set-ups on this tree and on the last release, and fails if the tree does worse."""

import argparse
import contextlib
import multiprocessing
import os
import signal
import sys
import time
from collections import Counter
from pathlib import Path

from scenarios import SCENARIOS
from servers import RELEASE, Servers
from users import Users

TREE = "tree"
TIME_LIMIT = 300


def measure(scenario, subject, results):
    """Runs in a process of its own, which imports the subject's Python package."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"{scenario.name} on {subject.name} exceeded {TIME_LIMIT} s"))
    signal.alarm(TIME_LIMIT)
    # As in the robustness run, the share of the CPU must not depend on the caller's other work.
    os.setsid()
    with contextlib.suppress(OSError):
        Path("/proc/self/autogroup").write_text("-10")
    sys.stdout = sys.stderr
    sys.path.insert(0, str(subject / "python"))
    for name in [name for name in os.environ if name.startswith("TICKETING_")]:
        del os.environ[name]
    with Servers(subject) as servers:
        with Users(servers) as users:
            scenario.run(servers, users)
        servers.check_running()
    results.send((users.counts, users.examples))


def run(scenario, subjects):
    """Returns the counts and examples of each subject that finished."""
    # A forked child would inherit this process's loopback address.
    context = multiprocessing.get_context("spawn")
    started = []
    for subject in subjects:
        receiver, sender = context.Pipe(duplex=False)
        process = context.Process(target=measure, args=(scenario, subject, sender), name=subject.name, daemon=True)
        process.start()
        started.append((process, receiver))
        if scenario.in_turn:
            process.join()
    counts = {}
    examples = {}
    for process, receiver in started:
        process.join()
        if process.exitcode == 0:
            counts[process.name], examples[process.name] = receiver.recv()
    return counts, examples


def failure(scenario, subjects, counts):
    """Returns why the scenario fails, or None."""
    if any(subject.name not in counts for subject in subjects):
        return "did not run"
    baseline = counts.get(RELEASE, scenario.expected)
    # Otherwise a broken scenario would pass, because it fails everywhere alike.
    if baseline - scenario.expected - scenario.margins:
        return "the release is not healthy"
    if worse := counts.get(TREE, Counter()) - baseline - scenario.margins:
        return f"worse ({', '.join(sorted(worse))})"
    return None


def cell(counts):
    if counts is None:
        return "error"
    return ", ".join(f"{kind} {count}" for kind, count in sorted(counts.items())) or "-"


def main():
    parser = argparse.ArgumentParser(
        ".ci/scenarios/ordinary", description=__doc__, epilog=f"Scenarios: {', '.join(SCENARIOS)}"
    )
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help="run only these")
    parser.add_argument("--subject", action="append", help="run only `tree` or `release`")
    options = parser.parse_args()
    installed = {path.name: path for path in sorted(Path(os.environ["ORDINARY_SUBJECTS"]).iterdir())}
    try:
        subjects = [installed[name] for name in dict.fromkeys(options.subject or installed)]
        scenarios = [SCENARIOS[name] for name in options.scenarios or SCENARIOS]
    except KeyError as error:
        parser.error(f"{error} is neither a scenario (see --help) nor a subject ({', '.join(installed)})")

    rows = [["Scenario", *(subject.name for subject in subjects), "Result"]]
    has_failed = False
    for scenario in scenarios:
        start = time.monotonic()
        counts, examples = run(scenario, subjects)
        reason = failure(scenario, subjects, counts)
        has_failed |= reason is not None
        result = f"FAILED: {reason}" if reason else "passed"
        rows.append([scenario.name, *(cell(counts.get(subject.name)) for subject in subjects), result])
        print(f"{scenario.name} ({time.monotonic() - start:.0f} s): {result}", file=sys.stderr)
        for name, kinds in examples.items():
            for kind, example in kinds.items():
                print(f"    {name}, {kind} {counts[name][kind]}: {example}", file=sys.stderr)

    widths = [max(map(len, column)) for column in zip(*rows)]
    for row in rows:
        print("   ".join(map(str.ljust, row, widths)).rstrip())
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
