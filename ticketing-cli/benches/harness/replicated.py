"""Benchmarks of a three-node cluster."""

from __future__ import annotations

import contextlib
import dataclasses
import json
from functools import partial

from . import competitors, libraries
from .lab import Lab, output
from .rounds import Report, interleave, latencies, median, rate, ratio, spread, table
from .servers import Cluster, bare_replication

# For each added round trip between peers, in milliseconds: the numbers of tasks and keys.
ETCD_LOADS = {0: [(64, 64), (64, 1)], 2: [(64, 64)], 50: [(64, 64)]}


def replication(lab: Lab) -> Report:
    ports = {"ticketing": Cluster(lab).port(), "bare": bare_replication(lab)}
    results = interleave({name: partial(lab.bench, port, 4, 128) for name, port in ports.items()}, lab.rounds)
    ours, bare = results.values()
    head = ["Tasks", "Operations/s", "p50 (ms)", "p99 (ms)", "Ratio to bare replication"]
    return Report(results, table(head, [["512", rate(ours), *latencies(ours), ratio(ours, bare)]]))


def etcd(lab: Lab) -> Report:
    report, rows = Report({}, ""), []
    other = f"etcd {competitors.version('etcd')}, gRPC lock service"
    for round_trip, loads in ETCD_LOADS.items():
        with contextlib.ExitStack() as cleanup:
            scoped = dataclasses.replace(lab, cleanup=cleanup)
            ports = {"ticketing": Cluster(scoped, round_trip).port(), "etcd": competitors.etcd(scoped, round_trip)}
            for tasks, keys in loads:
                subjects = {name: partial(lab.lock_load(name, port, keys), tasks) for name, port in ports.items()}
                ours, theirs = interleave(subjects, lab.rounds).values()
                name = f"{tasks} tasks" + " on one key" * (keys == 1)
                name += f", {round_trip} ms round trip between nodes" * (round_trip > 0)
                report.results |= {name: ours, f"{name}: other": theirs}
                report.comparisons.append([f"Three nodes, Rust, {name}", other, ratio(ours, theirs)])
                latency = f"{median(ours, 'p50'):.1f} / {median(theirs, 'p50'):.1f}"
                rows.append([name, f"{rate(ours)} / {rate(theirs)}", latency])
    report.text = table(["Load", "Operations/s", "p50 (ms)"], rows)
    return report


def go_etcd(lab: Lab) -> Report:
    program, other, cluster = libraries.go_program(lab), libraries.go_competitors(lab), Cluster(lab, has_http=True)
    ours = lab.generator([program], "ticketing", cluster.http[cluster.leader()])
    theirs = lab.generator([other], "etcd", competitors.etcd(lab))
    name = f"etcd {competitors.version('etcd')}, `clientv3/concurrency`"
    return libraries.compare(lab, "Three nodes, Go", name, [ours, theirs], [1, 64])


def renewals(lab: Lab) -> Report:
    command = ["env", f"TMPDIR={lab.disk}", lab.tool("renewals"), lab.program, "--holds=100000", "--interval=10"]
    results = {"100,000 holds": [json.loads(output(*command))]}
    figures = {
        "Renewals/s": "{rate:,.0f}",
        "Peak memory of the leader / a follower (MB)": "{leader_mb:.0f} / {follower_mb:.0f}",
        "The leader's state directory (MB)": "{disk_mb:.0f}",
        "Lowest remaining lease (s)": "{margin_s:.1f}",
        "Longest pause, including snapshots (ms)": "{pause_ms:,.0f}",
        "From `kill -9` of the leader to the next grant (ms)": "{failover_ms:,.0f}",
        "Lowest remaining lease after the kill (s)": "{failover_margin_s:.1f}",
        "Holds lost": "{lost}",
    }
    rows = ([name, *(form.format_map(sample) for [sample] in results.values())] for name, form in figures.items())
    return Report(results, table(["Figure", *results], rows))


def failover(lab: Lab) -> Report:
    cluster = Cluster(lab)
    subjects = {"`kill -9` of the leader": cluster.kill_leader, "Leadership transfer": cluster.transfer}
    results = interleave(subjects, lab.rounds)
    rows = ([name, spread(sample["ms"] for sample in samples)] for name, samples in results.items())
    return Report(results, table(["Event", "Time without grants (ms)"], rows))
