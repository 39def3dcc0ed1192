"""Benchmarks of a three-node cluster."""

from __future__ import annotations

import json
import resource
from functools import partial
from http.client import HTTPConnection

from . import competitors, generators, libraries
from .lab import HOST, ROOT, Lab, output, retry
from .rounds import Report, interleave, latencies, median, rate, ratio, spread, table
from .servers import Cluster, bare_replication

# For each added round trip between peers, in milliseconds: the numbers of tasks and keys, and whether they use HTTP.
ETCD_LOADS = {
    0: [(1, 1, False), (64, 64, False), (64, 1, False), (64, 64, True)],
    2: [(64, 64, False)],
    50: [(64, 64, False)],
}
HTTP_WAITERS = 5000


def replication(lab: Lab) -> Report:
    ports = {"ticketing": Cluster(lab).port(), "bare": bare_replication(lab)}
    results = interleave({name: partial(lab.bench, port, 4, 128) for name, port in ports.items()}, lab.rounds)
    ours, bare = results.values()
    head = ["Tasks", "Operations/s", "p50 (ms)", "p99 (ms)", "Ratio to bare replication"]
    return Report(results, table(head, [["512", rate(ours), *latencies(ours), ratio(ours, bare)]]))


def etcd(lab: Lab) -> Report:
    report, rows = Report({}, ""), []
    for round_trip, loads in ETCD_LOADS.items():
        with lab.scope() as scoped:
            cluster = Cluster(scoped, round_trip, has_http=True)
            etcd_ports = competitors.etcd(scoped, round_trip)
            for tasks, keys, is_http in loads:
                services = {"ticketing": [cluster.port()], "etcd": etcd_ports[:1]}
                if is_http:
                    services = {"ticketing-http": cluster.http, "etcd-http": etcd_ports}
                subjects = {
                    name: partial(lab.lock_load(name, *ports, keys=keys), tasks) for name, ports in services.items()
                }
                ours, theirs = interleave(subjects, lab.rounds).values()
                other = f"etcd {competitors.version('etcd')}, {'HTTP gateway' if is_http else 'gRPC lock service'}"
                name = f"{tasks} task{'s' * (tasks != 1)}" + " on one key" * (keys < tasks) + " over HTTP" * is_http
                name += f", {round_trip} ms round trip between nodes" * (round_trip > 0)
                report.results |= {name: ours, f"{name}: other": theirs}
                report.comparisons.append([f"Three nodes, Rust, {name}", other, ratio(ours, theirs)])
                latency = f"{median(ours, 'p50'):.1f} / {median(theirs, 'p50'):.1f}"
                rows.append([name, f"{rate(ours)} / {rate(theirs)}", latency])
    report.text = table(["Load", "Operations/s", "p50 (ms)"], rows)
    return report


def go_etcd(lab: Lab) -> Report:
    program, other, cluster = generators.go(ROOT), generators.go_competitors(), Cluster(lab, has_http=True)
    ours = lab.generator(program, "ticketing", cluster.http[cluster.leader()])
    theirs = lab.generator(other, "etcd", competitors.etcd(lab)[0])
    name = f"etcd {competitors.version('etcd')}, `clientv3/concurrency`"
    return libraries.compare(lab, "Three nodes, Go", name, [ours, theirs])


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


def http_waiters(lab: Lab) -> Report:
    """Queues requests through one follower, and reports how much all three nodes grew."""
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    cluster = Cluster(lab, has_http=True)
    leader = cluster.leader()
    body = json.dumps({"key": "k", "wait": 250, "lease": 250})

    def send(port: int, path: str, body: str | None = None) -> HTTPConnection:
        connection = HTTPConnection(HOST, port, timeout=30)
        lab.cleanup.callback(connection.close)
        connection.request("POST" if body else "GET", path, body)
        return connection

    def check_queue() -> None:
        waiters = json.load(send(cluster.admins[leader], "/api/locks/k").getresponse()).get("waiters")
        if waiters != HTTP_WAITERS:
            raise ConnectionError(f"{waiters} of {HTTP_WAITERS} requests are waiting")

    send(cluster.http[leader], "/v1/acquire", body).getresponse()
    before = cluster.resident_bytes()
    for _ in range(HTTP_WAITERS):
        send(cluster.http[(leader + 1) % 3], "/v1/acquire", body)
    retry(check_queue)
    each = (cluster.resident_bytes() - before) / HTTP_WAITERS / 1000
    text = f"Each of {HTTP_WAITERS:,} HTTP requests that wait on a follower adds {each:.1f} KB to a cluster."
    return Report({}, text)


def failover(lab: Lab) -> Report:
    cluster = Cluster(lab)
    subjects = {"`kill -9` of the leader": cluster.kill_leader, "Leadership transfer": cluster.transfer}
    results = interleave(subjects, lab.rounds)
    rows = ([name, spread(sample["ms"] for sample in samples)] for name, samples in results.items())
    return Report(results, table(["Event", "Time without grants (ms)"], rows))
