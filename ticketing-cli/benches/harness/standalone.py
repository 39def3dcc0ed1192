"""Benchmarks of a standalone server."""

from __future__ import annotations

from functools import partial

from .competitors import PostgreSQL, postgres, version
from .lab import HOST, Lab, output
from .rounds import Report, Sample, interleave, latencies, median, rate, ratio, table
from .servers import Standalone, standalone

# `postgresql` measures 64 connections with one task each.
SHAPES = {f"{c} \N{MULTIPLICATION SIGN} {w}": (c, w) for c, w in [(1, 1), (1, 64), (64, 64)]}
*_, SATURATED = SHAPES


def loads(lab: Lab) -> Report:
    port = standalone(lab).port
    results = interleave({name: partial(lab.bench, port, *shape) for name, shape in SHAPES.items()}, lab.rounds)
    rows = ([name, rate(samples), *latencies(samples)] for name, samples in results.items())
    return Report(results, table(["Load", "Operations/s", "p50 (ms)", "p99 (ms)"], rows))


def settings(lab: Lab) -> Report:
    certificate, key = (lab.directory(None) / name for name in ("certificate.pem", "key.pem"))
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost"
    request += f" -addext subjectAltName=IP:{HOST} -addext basicConstraints=critical,CA:FALSE"
    output("openssl", *request.split(), "-keyout", key, "-out", certificate)

    def measure(server: Standalone, *options: str) -> Sample:
        before = server.cpu_us()
        sample = lab.bench(server.port, *SHAPES[SATURATED], *options)
        return sample | {"server_cpu_us": (server.cpu_us() - before) / (sample["rate"] * lab.seconds)}

    tls = standalone(lab, f"--tls-cert={certificate}", f"--tls-key={key}")
    subjects = {
        "Control: a second, identical server": partial(measure, standalone(lab)),
        "One thread instead of one per core": partial(measure, standalone(lab, variables=["TOKIO_WORKER_THREADS=1"])),
        "Default": partial(measure, standalone(lab)),
        "Extended protocol": partial(measure, standalone(lab), "--wire=extended"),
        "TLS 1.3": partial(measure, tls, f"--tls-ca={certificate}"),
    }
    results = interleave(subjects, lab.rounds)
    rows = (
        [name, "" if name == "Default" else ratio(samples, results["Default"])]
        + [f"{median(samples, figure):.2f}" for figure in ("server_cpu_us", "cpu_us")]
        for name, samples in sorted(results.items(), key=lambda item: item[0] != "Default")
    )
    head = ["Setting", "Ratio to the default", "Server CPU per operation (µs)", "Load generator CPU (µs)"]
    return Report(results, table(head, rows))


def postgresql(lab: Lab) -> Report:
    port, database = standalone(lab).port, PostgreSQL(lab)
    report, rows = Report({}, ""), []
    for keys, name in {64: "64 connections", 1: "64 connections on one key"}.items():
        subjects = {
            name: partial(lab.bench, port, 64, 1, *(["--keys=1"] if keys == 1 else [])),
            f"{name}: other": partial(database.load, keys),
        }
        results = interleave(subjects, lab.rounds)
        report.results |= results
        ours, theirs = results.values()
        other = f"PostgreSQL {version(postgres())}, `pgbench`"
        report.comparisons.append([f"Standalone, `ticketing bench`, {name}", other, ratio(ours, theirs)])
        rows.append([name, f"{rate(ours)} / {rate(theirs)}"])
    report.text = table(["Load", "Operations/s"], rows)
    return report
