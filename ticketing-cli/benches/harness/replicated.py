"""Benchmarks of a three-node cluster. Each returns its raw results and a Markdown report."""

from __future__ import annotations

import contextlib
import dataclasses
import json
from functools import partial

from . import competitors
from .lab import HOST, Lab, built, output
from .rounds import Results, Sample, Subjects, interleave, latencies, median, rate, ratio, spread, table
from .servers import Cluster, bare_replication


def replication(lab: Lab) -> tuple[Results, str]:
    subjects: Subjects = {}
    for storage, parent in (("Disk", lab.disk), ("Memory", lab.memory)):
        leader, bare = Cluster(lab, parent).port(), bare_replication(lab, parent)
        for tasks in (64, 512):
            subjects[f"{storage}, {tasks}"] = partial(lab.bench, leader, 4, tasks // 4)
            subjects[f"{storage}, {tasks}: bare"] = partial(lab.bench, bare, 4, tasks // 4)
    results = interleave(subjects, lab.rounds)
    rows = (
        [name, rate(results[name]), *latencies(results[name]), ratio(results[name], results[f"{name}: bare"])]
        for name in list(results)[::2]
    )
    return results, table(["Log, tasks", "Operations/s", "p50 (ms)", "p99 (ms)", "Ratio to bare replication"], rows)


def etcd(lab: Lab) -> tuple[Results, str]:
    results: Results = {}
    rows = []
    for round_trip, loads in {0: [(1, 1), (64, 64), (64, 1)], 2: [(64, 64), (8, 1)], 50: [(64, 64), (8, 1)]}.items():
        with contextlib.ExitStack() as cleanup:
            scoped = dataclasses.replace(lab, cleanup=cleanup)
            ports = {"ticketing": Cluster(scoped, lab.disk, round_trip).port()}
            ports["etcd"] = competitors.etcd(scoped, round_trip)
            for tasks, keys in loads:
                subjects = {name: partial(lab.lock_load, name, port, tasks, keys) for name, port in ports.items()}
                ours, theirs = interleave(subjects, lab.rounds).values()
                load = f"{round_trip} ms, {tasks}, {keys}"
                results |= {load: ours, f"{load}: etcd": theirs}
                latency = f"{median(ours, 'p50'):.1f} / {median(theirs, 'p50'):.1f}"
                rows.append([*load.split(", "), f"{rate(ours)} / {rate(theirs)}", latency, ratio(ours, theirs)])
    head = ["Added peer round trip", "Tasks", "Keys", "Operations/s", "p50 (ms)", "Speed-up"]
    return results, f"Pairs are Ticketing / etcd {competitors.version('etcd')}.\n\n{table(head, rows)}"


def go(lab: Lab) -> tuple[Results, str]:
    program = lab.directory(None) / "bench"
    output("go", "-C", "clients/go", "build", "-o", program, "./internal/bench")
    cluster = Cluster(lab, lab.disk, has_http=True)
    ports = {"ticketing": cluster.http[cluster.leader()], "etcd": competitors.etcd(lab)}

    def load(system: str, tasks: int) -> Sample:
        options = [f"-system={system}", f"-url=http://{HOST}:{ports[system]}", f"-tasks={tasks}"]
        return {"rate": float(output(program, *options, f"-duration={lab.seconds}s"))}

    results: Results = {}
    rows = []
    for tasks in (1, 64):
        ours, theirs = interleave({system: partial(load, system, tasks) for system in ports}, lab.rounds).values()
        results |= {str(tasks): ours, f"{tasks}: etcd": theirs}
        rows.append([str(tasks), f"{rate(ours)} / {rate(theirs)}", ratio(ours, theirs)])
    head = ["Tasks", "Operations/s", "Speed-up"]
    return results, f"Pairs are Ticketing / etcd {competitors.version('etcd')}.\n\n{table(head, rows)}"


def renewals(lab: Lab) -> tuple[Results, str]:
    command = ["env", f"TMPDIR={lab.disk}", built("--example=renewals"), lab.program, "--interval=20"]
    results = {f"{holds:,} holds": [json.loads(output(*command, f"--holds={holds}"))] for holds in (10**5, 10**6)}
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
    return results, table(["Figure", *results], rows)


def failover(lab: Lab) -> tuple[Results, str]:
    cluster = Cluster(lab, lab.disk)
    subjects = {"`kill -9` of the leader": cluster.kill_leader, "Leadership transfer": cluster.transfer}
    results = interleave(subjects, lab.rounds)
    rows = ([name, spread(sample["ms"] for sample in samples)] for name, samples in results.items())
    return results, table(["Event", "Time without grants (ms)"], rows)
