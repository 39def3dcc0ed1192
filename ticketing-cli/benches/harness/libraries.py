"""Each client library on a standalone server, against the Redis client of its language."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from .competitors import redis, version
from .lab import HOST, ROOT, Lab, Load, free_port, output
from .rounds import Report, interleave, median, rate, ratio, table
from .servers import standalone

GSON = "/usr/share/java/gson.jar"


def compare(lab: Lab, ours: str, theirs: str, loads: Sequence[Load], counts: Sequence[int]) -> Report:
    """Measures two loads at each number of tasks. The ratios are comparisons, and the rest is the text."""
    report, rows = Report({}, ""), []
    for tasks in counts:
        name = f"{ours}, {tasks} task{'s' * (tasks != 1)}"
        subjects = {name + suffix: partial(load, tasks) for suffix, load in zip(("", ": other"), loads)}
        results = interleave(subjects, lab.rounds)
        report.results |= results
        pair = list(results.values())
        report.comparisons.append([name, theirs, ratio(*pair)])
        cpu = (f"{median(samples, 'cpu_us'):.0f}" for samples in pair)
        rows.append([name, " / ".join(map(rate, pair)), " / ".join(cpu)])
    report.text = table(["Client", "Operations/s", "Client CPU per operation (µs)"], rows)
    return report


def against_redis(lab: Lab, ours: str, client: str, loads: Sequence[Load], counts: Sequence[int]) -> Report:
    return compare(lab, f"Standalone, {ours}", f"Redis {version('redis-server')}, {client}", loads, counts)


def http_server(lab: Lab) -> int:
    port = free_port()
    standalone(lab, f"--listen-http={HOST}:{port}")
    return port


def go_program(lab: Lab) -> Path:
    program = lab.directory(None) / "bench"
    output("go", "-C", "clients/go", "build", "-o", program, "./internal/bench")
    return program


def go_competitors(lab: Lab) -> Path:
    """Builds the same load generator with the etcd and Redis clients from Debian's packages."""
    directory, packages = lab.directory(None), Path("/usr/share/gocode")
    sources = [directory / "main.go", directory / "competitors.go"]
    is_moved = (packages / "src/go.etcd.io/etcd/client/v3").exists()
    for source in sources:
        text = (ROOT / "clients/go/internal/bench" / source.name).read_text()
        # etcd 3.5 changed the import path.
        source.write_text(text.replace("etcd/clientv3", "etcd/client/v3") if is_moved else text)
    output("env", "GO111MODULE=off", f"GOPATH={packages}", "go", "build", "-o", directory / "bench", *sources)
    return directory / "bench"


def rust(lab: Lab) -> Report:
    loads = [lab.lock_load("ticketing", standalone(lab).port), lab.lock_load("redis", redis(lab))]
    return against_redis(lab, "Rust", "`redis` crate", loads, [1, 64])


def go(lab: Lab) -> Report:
    ours = lab.generator([go_program(lab)], "ticketing", http_server(lab))
    return against_redis(
        lab, "Go", "redigo", [ours, lab.generator([go_competitors(lab)], "redis", redis(lab))], [1, 64]
    )


def node(lab: Lab) -> Report:
    output("npm", "--prefix", "clients/node", "run", "build")
    command = ["env", "NODE_PATH=/usr/share/nodejs", "node", "clients/node/bench/main.mjs"]
    ports = {"ticketing": http_server(lab), "redis": redis(lab)}
    loads = [lab.generator(command, system, port, warm_up=2) for system, port in ports.items()]
    return against_redis(lab, "Node", "node-redis", loads, [64])


def python(lab: Lab) -> Report:
    output(sys.executable, "-c", "import redis, hiredis")
    command = ["env", "PYTHONPATH=ticketing-python/src", sys.executable, "ticketing-python/benches/redis_lock.py"]
    ports = {"ticketing": standalone(lab).port, "redis": redis(lab)}

    def loads(tasks: int, *options: str) -> list[Load]:
        return [lab.generator([*command, *options], system, port, tasks) for system, port in ports.items()]

    report = against_redis(lab, "Python", "redis-py", loads(1), [1])
    return report.joined(against_redis(lab, "Python asyncio", "`redis.asyncio`", loads(64, "--asyncio"), [1, 64]))


def java(lab: Lab) -> Report:
    classes, sources, port = lab.directory(None), ROOT / "clients/java/src", http_server(lab)
    main = sources / "test/java/ticketing/Bench.java"
    output("javac", "-cp", GSON, "-d", classes, *sources.glob("main/java/ticketing/*.java"), main)
    command = ["java", "-cp", f"{classes}:{GSON}", "ticketing.Bench"]
    loads = [lab.generator(command, "ticketing", port, warm_up=15), lab.generator([go_program(lab)], "ticketing", port)]
    results = compare(lab, "Standalone, Java", "The Go client", loads, [64]).results
    (name, ours), (_, baseline) = results.items()
    head = ["Client", "Operations/s", "Client CPU per operation (µs)", "Ratio to the Go library"]
    return Report(results, table(head, [[name, rate(ours), f"{median(ours, 'cpu_us'):.0f}", ratio(ours, baseline)]]))
