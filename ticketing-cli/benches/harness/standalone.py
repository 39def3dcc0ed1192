"""Benchmarks of a standalone server. Each returns its raw results and a Markdown report."""

from __future__ import annotations

import re
from functools import partial

from .competitors import PostgreSQL, Redis, postgres, version
from .lab import HOST, Lab, built, free_port, output
from .rounds import Results, Subjects, interleave, latencies, rate, ratio, spread, table
from .servers import standalone

SHAPES = {f"{c} \N{MULTIPLICATION SIGN} {w}": (c, w) for c, w in [(1, 1), (1, 64), (64, 1), (64, 64), (1, 512)]}
_, PIPELINED, PARALLEL, SATURATED, _ = SHAPES


def loads(lab: Lab) -> tuple[Results, str]:
    port = standalone(lab)
    subjects: Subjects = {name: partial(lab.bench, port, *shape) for name, shape in SHAPES.items()}
    subjects[f"{PIPELINED}, sharing 8 keys"] = partial(lab.bench, port, 1, 64, "--keys=8")
    results = interleave(subjects, lab.rounds)
    rows = ([name, rate(samples), *latencies(samples)] for name, samples in results.items())
    return results, table(["Load", "Operations/s", "p50 (ms)", "p99 (ms)"], rows)


def settings(lab: Lab) -> tuple[Results, str]:
    certificate, key = (lab.directory(None) / name for name in ("certificate.pem", "key.pem"))
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
    request += f" -addext subjectAltName=IP:{HOST} -addext basicConstraints=critical,CA:FALSE"
    output("openssl", *request.split(), "-keyout", key, "-out", certificate)
    v3, t2 = free_port(), free_port()
    default = standalone(lab, f"--listen-v3={HOST}:{v3}", f"--listen-t2={HOST}:{t2}")
    servers: dict[str, tuple[int, list[str]]] = {
        "Control: a second, identical server": (standalone(lab), []),
        "One thread instead of one per core": (standalone(lab, variables=["TOKIO_WORKER_THREADS=1"]), []),
        "Extended protocol": (default, ["--wire=extended"]),
        "default": (default, []),
        "TLS 1.3": (standalone(lab, f"--tls-cert={certificate}", f"--tls-key={key}"), [f"--tls-ca={certificate}"]),
        "V3": (v3, ["--wire=v3"]),
        "T2": (t2, ["--wire=t2"]),
    }
    shapes = [PIPELINED, PARALLEL, SATURATED]
    subjects = {
        f"{name}, {shape}": partial(lab.bench, port, *SHAPES[shape], *options)
        for shape in shapes
        for name, (port, options) in servers.items()
    }
    results = interleave(subjects, lab.rounds)
    rows = (
        [name, *(ratio(results[f"{name}, {shape}"], results[f"default, {shape}"]) for shape in shapes)]
        for name in servers
        if name != "default"
    )
    return results, table(["Setting", *shapes], rows)


def overhead(lab: Lab) -> tuple[Results, str]:
    results: Results = {}
    runtimes = {name: built(f"--bench={name}_throughput") for name in ("tokio", "mio")}
    for _ in range(lab.rounds):
        for runtime, program in runtimes.items():
            rates = re.findall(r"x +\d+ \| +(\d+) \| +(\d+)", output(program, 1, lab.seconds))
            for shape, (echo, ours) in zip(SHAPES, rates):
                results.setdefault(f"{runtime}, {shape}", []).append({"rate": float(ours), "echo": float(echo)})
    rows = (
        [shape, *(spread(one["rate"] / one["echo"] for one in results[f"{name}, {shape}"]) for name in runtimes)]
        for shape in SHAPES
    )
    return results, table(["Load", *runtimes], rows)


def rust(lab: Lab) -> tuple[Results, str]:
    ours, counts = standalone(lab), (1, 64, 512)
    ports = {"base": ours, "ticketing": ours, "redis": Redis(lab).port}
    subjects = {
        f"{service}, {tasks}": partial(lab.lock_load, service, port, tasks, tasks)
        for tasks in counts
        for service, port in ports.items()
    }
    results = interleave(subjects, lab.rounds)
    rows = []
    for tasks in counts:
        samples = results[f"ticketing, {tasks}"]
        ratios = (ratio(samples, results[f"{other}, {tasks}"]) for other in ("base", "redis"))
        rows.append([str(tasks), rate(samples), *latencies(samples), *ratios])
    head = ["Tasks", "Operations/s", "p50 (ms)", "p99 (ms)", "Ratio to the base protocol"]
    return results, table([*head, f"Speed-up over Redis {version('redis-server')}"], rows)


def databases(lab: Lab) -> tuple[Results, str]:
    ours, redis, postgresql = partial(lab.bench, standalone(lab)), Redis(lab), PostgreSQL(lab)
    redis_name, postgresql_name = f"Redis {version('redis-server')}", f"PostgreSQL {version(postgres())}"
    pairs = {
        f"{redis_name}, {PARALLEL}": (partial(redis.load, 64, 1), partial(ours, 64, 1)),
        f"{redis_name}, {PIPELINED}": (partial(redis.load, 1, 64), partial(ours, 1, 64)),
        f"{postgresql_name}, {PARALLEL}": (partial(postgresql.load, 64), partial(ours, 64, 1)),
        f"{postgresql_name}, {PARALLEL}, one key": (partial(postgresql.load, 1), partial(ours, 64, 1, "--keys=1")),
    }
    subjects: Subjects = {}
    for name, pair in pairs.items():
        subjects[name], subjects[f"{name}: Ticketing"] = pair
    results = interleave(subjects, lab.rounds)
    rows = ([name, rate(results[name]), ratio(results[f"{name}: Ticketing"], results[name])] for name in pairs)
    return results, table(["Service, load", "Operations/s", "Ticketing's speed-up"], rows)
