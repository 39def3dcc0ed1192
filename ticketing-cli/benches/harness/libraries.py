"""Each client library on a standalone server, against the Redis client of its language."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial

from . import generators
from .competitors import redis, version
from .lab import ROOT, Lab, Load, output
from .rounds import Report, interleave, median, rate, ratio, table, with_tasks
from .servers import standalone, with_http

COUNTS = [1, 64]


def compare(lab: Lab, ours: str, theirs: str, loads: Sequence[Load]) -> Report:
    """Measures two loads at each number of tasks. The ratios are comparisons, and the rest is the text."""
    report, rows = Report({}, ""), []
    for tasks in COUNTS:
        name = with_tasks(ours, tasks)
        subjects = {name + suffix: partial(load, tasks) for suffix, load in zip(("", ": other"), loads)}
        results = interleave(subjects, lab.rounds)
        report.results |= results
        pair = list(results.values())
        report.comparisons.append([name, theirs, ratio(*pair)])
        cpu = (f"{median(samples, 'cpu_us'):.0f}" for samples in pair)
        rows.append([name, " / ".join(map(rate, pair)), " / ".join(cpu)])
    report.text = table(["Client", "Operations/s", "Client CPU per operation (µs)"], rows)
    return report


def against_redis(lab: Lab, ours: str, client: str, loads: Sequence[Load]) -> Report:
    return compare(lab, f"Standalone, {ours}", f"Redis {version('redis-server')}, {client}", loads)


def rust(lab: Lab) -> Report:
    loads = [lab.lock_load("ticketing", standalone(lab).port), lab.lock_load("redis", redis(lab))]
    return against_redis(lab, "Rust", "`redis` crate", loads)


def go(lab: Lab) -> Report:
    _, http = with_http(lab)
    ours = lab.generator(generators.go(ROOT), "ticketing", http)
    return against_redis(lab, "Go", "redigo", [ours, lab.generator(generators.go_competitors(), "redis", redis(lab))])


def node(lab: Lab) -> Report:
    _, http = with_http(lab)
    command, ports = generators.node(ROOT), {"ticketing": http, "redis": redis(lab)}
    loads = [lab.generator(command, system, port, warm_up=generators.NODE_WARM_UP) for system, port in ports.items()]
    return against_redis(lab, "Node", "node-redis", loads)


def python(lab: Lab) -> Report:
    output(sys.executable, "-c", "import redis, hiredis")
    ports = {"ticketing": standalone(lab).port, "redis": redis(lab)}

    def loads(*options: str) -> list[Load]:
        return [lab.generator([*generators.python(ROOT), *options], system, port) for system, port in ports.items()]

    report = against_redis(lab, "Python", "redis-py", loads())
    return report.joined(against_redis(lab, "Python asyncio", "`redis.asyncio`", loads("--asyncio")))


def java(lab: Lab) -> Report:
    _, http = with_http(lab)
    sides = [(generators.java(ROOT), "ticketing", http), (generators.jedis(), "redis", redis(lab))]
    loads = [lab.generator(*side, warm_up=generators.JAVA_WARM_UP) for side in sides]
    return against_redis(lab, "Java", "Jedis", loads)
