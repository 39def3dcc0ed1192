#!/usr/bin/env python3
"""Measures the service on this machine, and writes docs/performance.md with its plots.

    ticketing-cli/benches/performance.py

Builds release binaries, interleaves the compared runs and reports medians over the rounds. Redis, PostgreSQL and etcd are
included if installed (Debian: redis-server, redis-tools, postgresql, etcd-server; etcd also needs the Python package grpcio).
`--from docs/performance.json` regenerates the page without measuring.
"""

import argparse
import glob
import json
import os
import pathlib
import platform
import re
import shutil
import signal
import statistics
import subprocess
import tempfile
import time
import typing

import cluster
import memory

ROOT = pathlib.Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
SHAPES = [(1, 1), (1, 64), (64, 1), (64, 64), (1, 512)]
WINDOWS = [1, 4, 16, 64, 256]
KEYS = [64, 32, 8, 1]
HELD = 800_000
COLORS = ["#2563eb", "#d97706", "#059669", "#7c3aed"]


def cpu_seconds(pid):
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Target(typing.NamedTuple):
    """A server, and what clients have to know of it."""

    pid: int
    port: int
    options: tuple[str, ...] = ()


class Run:
    def __init__(self, program, rounds, seconds):
        self.program, self.rounds, self.seconds = str(program), rounds, seconds

    def in_turns(self, contenders):
        """For each name the medians of what its function gives, which is numbers by name."""
        seen = {name: [] for name in contenders}
        for _ in range(self.rounds):
            for name, measure in contenders.items():
                seen[name].append(measure())
        return {
            name: {figure: statistics.median(one[figure] for one in found) for figure in found[0]}
            for name, found in seen.items()
        }

    def load(self, server, connections, window, *options):
        """`ticketing bench`, and what it costs the server."""
        before = cpu_seconds(server.pid)
        report = cluster.load(self.program, server.port, window, self.seconds, connections, [*server.options, *options])
        cost = (cpu_seconds(server.pid) - before) / max(1, 2 * report["operations"])
        millis = {name: nanos / 1e6 for name, nanos in report["acquire"].items()}
        return {"rate": report["operations_per_second"], "cost": cost * 1e6, **millis}

    def single(self):
        """One server: shapes of load, windows, many locks, and the peers that there are."""
        found = {}
        with tempfile.TemporaryDirectory() as directory, cluster.Server(self.program, 1, directory) as alone:
            server = Target(alone.processes.running["1"].pid, alone.ports[1])
            rates = {f"{c} × {w}": (lambda c=c, w=w: self.load(server, c, w)) for c, w in SHAPES}
            found["shapes"] = self.in_turns(rates)
            found["windows"] = self.in_turns({w: (lambda w=w: self.load(server, 4, w)) for w in WINDOWS})
            found["keys"] = self.in_turns({keys: (lambda keys=keys: self.load(server, 4, 16, "--keys", str(keys))) for keys in KEYS})
            found["settings"] = self.settings(server, directory)
            found["peers"] = self.peers(server, directory)
            connection = memory.connect(server.port)
            connection.settimeout(60)
            for first in range(0, HELD, memory.AT_ONCE):
                connection.sendall(memory.acquires(first, 0))
                memory.hear(connection, memory.AT_ONCE)
            found["crowded"] = self.load(server, 64, 64)
        return found

    def settings(self, plain, directory):
        """The same loads with as many threads as one says, with TLS, and from clients of other wires."""
        with cluster.Processes(directory) as processes:

            def start(name, options=(), known=(), **variables):
                port = cluster.free_port()
                address = f"{cluster.HOST}:{port}"
                processes.start(name, [self.program, "serve", "--listen", address, "--state-dir", name, *options], **variables)
                ping = [self.program, "ping", "--server", address, *known]
                processes.until(name, lambda: subprocess.run(ping, capture_output=True).returncode == 0)
                return Target(processes.running[name].pid, port, known)

            servers = {"as it comes": plain}
            for threads in ("1", "2", "4"):
                servers[f"threads: {threads}"] = start(f"threads-{threads}", TOKIO_WORKER_THREADS=threads)
            if shutil.which("openssl"):
                certificate, key = (f"{processes.directory}/{name}.pem" for name in ("certificate", "key"))
                make = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key]
                make += ["-out", certificate, "-subj", "/CN=localhost", "-addext", f"subjectAltName=IP:{cluster.HOST}"]
                subprocess.run([*make, "-addext", "basicConstraints=critical,CA:FALSE"], check=True, capture_output=True)
                servers["TLS 1.3"] = start("tls", ["--tls-cert", certificate, "--tls-key", key], ("--tls-ca", certificate))
            shapes = {f"{c} × {w}": (c, w) for c, w in [(1, 64), (64, 1), (64, 64)]}
            others = {wire: cluster.free_port() for wire in ("v3", "t2")}
            listens = [option for wire, port in others.items() for option in (f"--listen-{wire}", f"{cluster.HOST}:{port}")]
            wires = start("wires", listens)
            servers["extended protocol"] = Target(plain.pid, plain.port, ("--wire", "extended"))
            servers |= {f"wire {wire.upper()}": Target(wires.pid, port, ("--wire", wire)) for wire, port in others.items()}
            measures = {f"{name}, {shape}": (lambda server=server, at=at: self.load(server, *at)) for shape, at in shapes.items() for name, server in servers.items()}
            rates = self.in_turns(measures)
            return {name: {shape: rates[f"{name}, {shape}"]["rate"] for shape in shapes} for name in servers}

    def peers(self, server, directory):
        contenders = {"Ticketing, 64 × 1": lambda: self.load(server, 64, 1), "Ticketing, 1 × 64": lambda: self.load(server, 1, 64)}
        with cluster.Processes(directory) as processes:
            if shutil.which("redis-server") and shutil.which("redis-benchmark"):
                contenders |= self.redis(processes)
            if shutil.which("pgbench") and glob.glob("/usr/lib/postgresql/*/bin/postgres"):
                contenders |= self.postgresql(processes, directory)
            return self.in_turns(contenders)

    def redis(self, processes):
        """A lock as its documentation has it: SET NX PX, and a script that compares and deletes."""
        port = cluster.free_port()
        processes.start("redis", ["redis-server", "--port", str(port), "--save", "", "--appendonly", "no"])
        script = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
        time.sleep(1)
        sha = subprocess.run(["redis-cli", "-p", str(port), "script", "load", script], check=True, capture_output=True, text=True)
        commands = ["set", "l:__rand_int__", "1", "nx", "px", "60000"], ["evalsha", sha.stdout.strip(), "1", "l:__rand_int__", "1"]

        def load(connections, window):
            spans = []
            for command in commands:
                # As many as take about as long as the other loads.
                count = 100_000 * self.seconds if window > 1 else 20_000 * self.seconds
                bench = ["redis-benchmark", "-p", str(port), "-c", str(connections), "-P", str(window), "-n", str(count)]
                run = subprocess.run([*bench, "-r", "100000000", "--csv", *command], check=True, capture_output=True, text=True)
                spans.append(1 / float(re.findall(r'^"[^\n]*?","([0-9.]+)"', run.stdout, re.MULTILINE)[-1]))
            return {"rate": 1 / sum(spans)}

        return {"Redis, 64 × 1": lambda: load(64, 1), "Redis, 1 × 64": lambda: load(1, 64)}

    def postgresql(self, processes, directory):
        """Advisory locks."""
        port, data = str(cluster.free_port()), f"{processes.directory}/postgresql"
        binaries = pathlib.Path(sorted(glob.glob("/usr/lib/postgresql/*/bin"))[-1])
        user = []
        if os.getuid() == 0:
            # It does not run as root, and has to reach what only root has made.
            user = ["setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups"]
            for made in (directory, processes.directory):
                os.chmod(made, 0o755)
        os.mkdir(data)
        os.chmod(data, 0o777)
        init = [*user, str(binaries / "initdb"), "--auth", "trust", "--username", "postgres", f"{data}/db"]
        subprocess.run(init, check=True, capture_output=True, cwd=data)
        processes.start("postgresql", [*user, str(binaries / "postgres"), "-D", f"{data}/db", "-k", data, "-p", port])
        script = pathlib.Path(data) / "lock.sql"
        script.write_text("\\set k random(1, 1000000000)\nSELECT pg_advisory_lock(:k);\nSELECT pg_advisory_unlock(:k);\n")
        time.sleep(3)

        def load():
            bench = ["pgbench", "-h", cluster.HOST, "-p", port, "-U", "postgres", "-n", "-M", "prepared", "-f", str(script)]
            run = subprocess.run([*bench, "-c", "64", "-j", "2", "-T", str(self.seconds), "postgres"], check=True, capture_output=True, text=True)
            return {"rate": float(re.search(r"tps = ([0-9.]+)", run.stdout)[1])}

        return {"PostgreSQL, 64 × 1": load}

    def ceiling(self, runtime):
        """What the benchmark prints for each shape: the ceiling, ours, both ratios, and the cost of a request."""
        bench = ["cargo", "bench", "--package", "ticketing-testkit", "--bench", f"{runtime}_throughput", "--"]
        run = subprocess.run([*bench, str(self.rounds), str(self.seconds)], check=True, capture_output=True, text=True, cwd=ROOT)
        rows = re.findall(r"^ *(\d+) x +(\d+) \| *(\d+) \| *(\d+) \| *([\d.]+) \| *([\d.]+) \| *([\d.]+)", run.stdout, re.MULTILINE)
        return [[f"{connections} × {window}", *map(float, figures)] for connections, window, *figures in rows]

    def nodes(self, bare, disk, in_memory):
        found = cluster.measure(self.program, bare, disk, in_memory, self.rounds, self.seconds)
        medians = {"commit": machine()["commit"]} | {name: found.median(name) for name in found.rounds}
        beside = cluster.measure_beside_etcd(self.program, disk, self.rounds, self.seconds)
        return medians | ({name: beside.median(name) for name in beside.rounds} if beside else {})


def built(package, name, *targets):
    """Each package by itself: together they would have each other's features."""
    build = ["cargo", "build", "--release", "--package", package, *targets, "--message-format", "json"]
    said = subprocess.run(build, check=True, stdout=subprocess.PIPE, text=True, cwd=ROOT).stdout
    return re.findall(rf'"executable":"([^"]+/{name})"', said)[-1]


def machine():
    cpu = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    commit = subprocess.run(["git", "rev-parse", "--short", "HEAD"], capture_output=True, text=True, cwd=ROOT).stdout.strip()
    return {
        "cpu": cpu[1] if cpu else platform.machine(),
        "cores": os.cpu_count(),
        "system": f"{platform.system()} {platform.release()}",
        "date": time.strftime("%Y-%m-%d"),
        "commit": commit,
        "load": os.getloadavg()[0],
    }


def plot(path, title, unit, labels, lines):
    """Lines over some steps, each with a name at its end; both axes begin at 0, and grow by steps and by value."""
    width, height, left, top, right, bottom = 640, 320, 76, 36, 96, 48
    greatest = max(value for values in lines.values() for value in values) or 1
    step = 10 ** (len(str(int(greatest))) - 1) if greatest >= 1 else greatest / 4
    step = next(step * factor for factor in (0.2, 0.5, 1, 2, 5) if greatest / (step * factor) <= 6)

    def x(at):
        return left + at * (width - left - right) / max(1, len(labels) - 1)

    def y(value):
        return height - bottom - value / greatest * (height - top - bottom)

    style = "text{font:12px system-ui,sans-serif;fill:#57606a}.t{font-size:14px;font-weight:600}path{fill:none;stroke-width:2}line{stroke:#d0d7de}"
    parts = [f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" role="img" aria-label="{title}">']
    parts += [f"<style>{style}</style>", f'<rect width="{width}" height="{height}" fill="#fff"/>', f'<text class="t" x="{left}" y="20">{title}</text>']
    mark = 0
    while mark <= greatest:
        text = f"{mark:,.0f}".replace(",", "\u202f") if step >= 1 else f"{mark:.2g}"
        parts.append(f'<line x1="{left}" x2="{width - right}" y1="{y(mark):.1f}" y2="{y(mark):.1f}"/>')
        parts.append(f'<text x="{left - 8}" y="{y(mark) + 4:.1f}" text-anchor="end">{text}</text>')
        mark += step
    for at, label in enumerate(labels):
        parts.append(f'<text x="{x(at):.1f}" y="{height - bottom + 18}" text-anchor="middle">{label}</text>')
    parts.append(f'<text x="{(left + width - right) / 2}" y="{height - 6}" text-anchor="middle">{unit}</text>')
    # Names that would stand upon each other are moved apart.
    names, last = sorted(lines, key=lambda name: -lines[name][-1]), 0
    for name in names:
        color = COLORS[list(lines).index(name) % len(COLORS)]
        points = " L".join(f"{x(at):.1f} {y(value):.1f}" for at, value in enumerate(lines[name]))
        last = max(last + 14, y(lines[name][-1]) + 4)
        parts.append(f'<path stroke="{color}" d="M{points}"/>')
        parts.append(f'<text x="{width - right + 8}" y="{last:.1f}" style="fill:{color}">{name}</text>')
    path.write_text("\n".join([*parts, "</svg>"]) + "\n")


def table(head, rows):
    return "\n".join(f"| {' | '.join(map(str, row))} |" for row in [head, ["---"] + ["---:"] * (len(head) - 1), *rows])


def count(number):
    return f"{number:,.0f}".replace(",", " ")


def write(found):
    on, single, nodes = found["machine"], found["single"], found["nodes"]
    windows = single["windows"]
    plots = DOCS / "performance"
    plots.mkdir(exist_ok=True)
    labels = list(windows)
    plot(plots / "throughput.svg", "Operations per second, 4 connections", "Concurrent operations per connection", labels, {"Ticketing": [one["rate"] for one in windows.values()]})
    percentiles = {name: [one[key] for one in windows.values()] for key, name in (("p50", "p50"), ("p99", "p99"), ("p999", "p99.9"))}
    plot(plots / "latency.svg", "Acquire latency in ms, 4 connections", "Concurrent operations per connection", labels, percentiles)
    tasks = ["64 tasks", "512 tasks"]
    three = {name: [nodes[f"{name}, {one}"] for one in tasks] for name in ("one server", "log in memory", "log on disk")}
    plot(plots / "nodes.svg", "Operations per second, one server and three nodes", "", tasks, three)

    shapes = [[name, count(one["rate"]), f"{one['p50']:.2f}", f"{one['p99']:.2f}", f"{one['p999']:.2f}", f"{one['cost']:.2f}"] for name, one in single["shapes"].items()]
    peers = single["peers"]
    ours = {shape: peers[f"Ticketing, {shape}"]["rate"] for shape in ("64 × 1", "1 × 64")}
    compared = [[name, count(one["rate"]), f"{ours[name.rsplit(', ')[-1]] / one['rate']:.1f}"] for name, one in peers.items() if "Ticketing" not in name]
    ceilings = [[f"{runtime}, {shape}", count(top), count(rate), f"{ratio:.2f}", f"{cost:.2f}"] for runtime, rows in found["ceiling"].items() for shape, top, rate, ratio, cost, _ in rows]
    usual = single["settings"]["as it comes"]
    settings = [[name, *(f"{rate / usual[shape]:.2f}" for shape, rate in rates.items())] for name, rates in single["settings"].items() if rates != usual]
    keys = [[name, count(one["rate"]), f"{one['p50']:.2f}", f"{one['p99']:.2f}", f"{one['p999']:.2f}"] for name, one in single["keys"].items()]
    crowded = single["crowded"]["rate"] / single["shapes"]["64 × 64"]["rate"]
    replicated = []
    for one in tasks:
        for name in three:
            rate, bare = nodes[f"{name}, {one}"], nodes.get(f"bare, {name}, {one}")
            # One server has nothing to replicate.
            of_bare = [count(bare), f"{rate / bare:.2f}"] if bare else ["", ""]
            replicated.append([f"{name}, {one}", count(rate), f"{rate / nodes[f'one server, {one}']:.2f}", *of_bare])
    beside_etcd = ""
    if "etcd" in nodes:
        beside_etcd = f"\nIn a separate run with 64 tasks on the same disk, three etcd nodes completed {count(nodes['etcd'])} operations/s and Ticketing {count(nodes['ticketing'])}, a speed-up of {nodes['ticketing'] / nodes['etcd']:.1f}.\n"
    (DOCS / "performance.md").write_text(f"""# Performance

## Method

Measured on {on["date"]} at commit {on["commit"]}: {on["cpu"]}, {on["cores"]} cores, {on["system"]}, initial load average {on["load"]:.1f}.
Later changes are not reflected. Servers and load generator shared the machine, so ratios are more meaningful than absolute rates.

An operation is one acquire and its release. `C × W` is a closed-loop load with C connections and W concurrent operations on each.
Latencies are for the acquire. Tables show medians of interleaved rounds with release builds ([raw results](performance.json)).

To measure your machine and regenerate this page, run `ticketing-cli/benches/performance.py`.

## Standalone server

`ticketing bench` against `ticketing serve` with a state directory:

{table(["Load", "Operations/s", "p50 (ms)", "p99 (ms)", "p99.9 (ms)", "CPU per request (µs)"], shapes)}

![Operations per second by concurrency](performance/throughput.svg)

![Acquire latency in ms by concurrency](performance/latency.svg)

With {count(HELD)} other locks held, a single 64 × 64 run reached {crowded:.2f} of the rate above.

Throughput by thread count, TLS and [protocol variant](clients.md#published-clients), relative to the defaults (one thread per core):

{table(["Setting", *usual], settings)}

Under contention, with 64 concurrent operations sharing a set of keys:

{table(["Keys", "Operations/s", "p50 (ms)", "p99 (ms)", "p99.9 (ms)"], keys)}

## Runtime overhead

The baseline server uses the same runtime and frames, but replies immediately without a lock table:

{table(["Runtime, load", "Baseline operations/s", "Ticketing operations/s", "Throughput ratio", "CPU ratio"], ceilings)}

## Redis and PostgreSQL

{table(["Service, load", "Operations/s", "Ticketing speed-up"], compared)}

Redis ran `SET NX PX` and a compare-and-delete script under `redis-benchmark`, with no queue or fencing token. PostgreSQL ran advisory
locks under `pgbench`, with no lease or token.

## Cluster

Measured at commit {nodes["commit"]}, with all three nodes on one machine. The replication baseline writes one batch at a time to two of
three logs before replying, without consensus or locks. A task runs one operation at a time.

{table(["Setup", "Operations/s", "Ratio to standalone", "Baseline operations/s", "Ratio to baseline"], replicated)}

![Operations per second of one server and of three nodes](performance/nodes.svg)
{beside_etcd}
- From `kill -9` of the leader to the next grant: {nodes["loss"] * 1e3:.0f} ms.
- Gap between grants during a leadership transfer: {nodes["transfer"] * 1e3:.0f} ms.
- Acquire on an idle cluster: p99 {nodes["alone"] * 1e3:.1f} ms, {nodes["alone"] / nodes["fsync"]:.1f} times the disk's fsync latency with three concurrent writers.

## Memory

These figures come from separate runs on x86-64 Linux, and `performance.py` does not update them. Standalone figures were recorded on
2026-12-19 (commit 58484ba) with `ticketing-cli/benches/memory.py target/release/ticketing`.

| Item | Resident memory |
| --- | ---: |
| Server at startup | 9 MB |
| Idle connection | 1.7 KB |
| Held lock with a 16-byte key | 87 bytes |
| Waiter | 47 bytes |

An idle TLS connection takes 8.6 KB in the core, counted by the allocator in `ticketing-proto/tests/memory/tls.rs`. The default limits therefore
need about 130 MB, or 220 MB with TLS. After a burst of connections, glibc keeps the freed memory for reuse.

Cluster figures were recorded on 2026-12-24 (commit bbf8311) and have no script. A node used 37 MB, plus 112 bytes per lock on a follower
or 218 on the leader, which keeps two copies. With 800 000 locks and 30 s of load, log and snapshots peaked at 51 MB of disk.
Provision several times that.

## Minimal server

Recorded for release 741c9fa on x86-64 Linux, with `cargo build --profile minimal --package ticketing-mio`:

| Build | Binary | Resident memory at startup |
| --- | ---: | ---: |
| Default | 0.79 MB | 2.4 MB |
| `--features tls` | 1.7 MB | 3.3 MB |

Only 0.3 MB of that memory is private. An idle connection adds about 800 bytes, and a lock with a 16-byte key at most 112 bytes.
Backtrace support, which stable Rust cannot omit, is a quarter of the default binary. `--features admin` more than doubles its size.
""")


def main():
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--disk", default=str(ROOT / "target"), help="directory on the disk to measure")
    arguments.add_argument("--memory", default="/dev/shm", help="directory on a tmpfs")
    arguments.add_argument("--rounds", type=int, default=3)
    arguments.add_argument("--seconds", type=int, default=3, help="duration of each load")
    arguments.add_argument("--from", dest="earlier", type=pathlib.Path, help="regenerate the page from this results file")
    arguments.add_argument("--nodes", action="store_true", help="measure only the cluster and keep the other results")
    arguments = arguments.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: exit(143))
    if arguments.earlier:
        return write(json.loads(arguments.earlier.read_text()))
    program, bare = built("ticketing-cli", "ticketing"), built("ticketing-testkit", "three_nodes", "--example", "three_nodes")
    run = Run(program, arguments.rounds, arguments.seconds)
    if arguments.nodes:
        found = json.loads((DOCS / "performance.json").read_text())
    else:
        found = {"machine": machine(), "single": run.single()}
        found["ceiling"] = {runtime: run.ceiling(runtime) for runtime in ("tokio", "mio")}
    found["nodes"] = run.nodes(bare, arguments.disk, arguments.memory)
    text = json.dumps(found, indent=1) + "\n"
    (DOCS / "performance.json").write_text(text)
    write(json.loads(text))


if __name__ == "__main__":
    main()
