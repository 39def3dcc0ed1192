#!/usr/bin/env python3
"""Compares a local three-node cluster with a standalone server, a replication-only baseline and etcd.

    cargo build --release -p ticketing-cli && cargo build --release -p ticketing-testkit --example three_nodes
    ticketing-cli/benches/cluster.py

Runs are interleaved, and results are medians over the rounds. The etcd comparison is omitted unless `etcd` (Debian:
etcd-server) and the Python package grpcio are installed.
"""

import argparse
import asyncio
import concurrent.futures
import json
import os
import shutil
import signal
import socket
import statistics
import struct
import subprocess
import tempfile
import time

HOST = "127.0.0.1"


def free_port():
    with socket.socket() as taken:
        taken.bind((HOST, 0))
        return taken.getsockname()[1]


class Processes:
    """Programs with a directory of their own, which end together."""

    def __init__(self, parent):
        self.directory = tempfile.mkdtemp(prefix="ticketing-bench-", dir=parent)
        self.running = {}

    def start(self, name, command, **variables):
        with open(f"{self.directory}/{name}.log", "a") as log:
            environment = os.environ | variables
            self.running[name] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log, env=environment)

    def until(self, name, is_so):
        """Waits for something that a program does."""
        while not is_so():
            if self.running[name].poll() is not None:
                with open(f"{self.directory}/{name}.log") as log:
                    raise SystemExit(f"{name} has ended: {log.read()}")
            time.sleep(0.1)

    def kill(self, name):
        process = self.running.pop(name)
        process.kill()
        return process

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for name in list(self.running):
            self.kill(name).wait()
        shutil.rmtree(self.directory)


def load(program, port, window, seconds, connections=4, options=()):
    """The report of `ticketing bench`."""
    command = [program, "bench", "--quiet", "--json", "--server", f"{HOST}:{port}"]
    command += ["--connections", str(connections), "--window", str(window), "--duration", str(seconds), *options]
    return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)


class Client:
    """One connection that asks for locks without a secret, and says when it was granted one."""

    def __init__(self, port):
        self.socket = socket.create_connection((HOST, port), timeout=1)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(b"A" * 43 + b"\n")
        self.input = b""
        self.line()
        self.asked = 0

    def line(self):
        while b"\n" not in self.input:
            self.more()
        line, self.input = self.input.split(b"\n", 1)
        return line

    def more(self):
        read = self.socket.recv(4096)
        if not read:
            raise ConnectionError
        self.input += read

    def reply(self, op, length):
        """The next reply, which has to be of this kind; others mean that another node leads."""
        while True:
            while not self.input:
                self.more()
            if self.input[:1] == b"L":
                self.line()
                continue
            if self.input[:1] != op:
                raise ConnectionError
            while len(self.input) < length:
                self.more()
            reply, self.input = self.input[:length], self.input[length:]
            return reply

    def lock(self):
        """Acquires and releases a lock; when it was granted."""
        self.asked += 1
        key = b"probe-%d-%d" % (id(self), self.asked)
        self.socket.sendall(struct.pack(">cBBQ", b"A", 0, 5, self.asked) + key + b"\n")
        token = self.reply(b"A", 18 + len(key))[1:9]
        granted = time.monotonic()
        self.socket.sendall(b"R" + token + key + b"\n")
        self.reply(b"R", 10 + len(key))
        return granted


class Server:
    """`ticketing`, alone or as three nodes."""

    def __init__(self, program, nodes, parent):
        self.program, self.processes = program, Processes(parent)
        self.ports = {id: free_port() for id in range(1, nodes + 1)}
        self.admin = {id: free_port() for id in self.ports}
        with open(f"{self.processes.directory}/peers.secret", "w") as secret:
            secret.write("a secret of the benchmark")
        with open(f"{self.processes.directory}/cluster.toml", "w") as file:
            file.write('cluster = "bench"\nsecret-file = "peers.secret"\n')
            for id, port in self.ports.items():
                file.write(f'[[node]]\nid = {id}\npeer = "{HOST}:{free_port()}"\nclient = "{HOST}:{port}"\n')
        for id in self.ports:
            self.start(id)
        self.leader()

    def start(self, id):
        command = [self.program, "serve", "--state-dir", f"n{id}", "--admin", str(self.admin[id])]
        if len(self.ports) > 1:
            command += ["--cluster", "cluster.toml", "--node", str(id)]
        else:
            command += ["--listen", f"{HOST}:{self.ports[id]}"]
        self.processes.start(str(id), command)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.processes.__exit__()

    def leader(self):
        """Waits until a node grants locks: which, and since when."""
        limit = time.monotonic() + 60
        while time.monotonic() < limit:
            for id, port in self.ports.items():
                try:
                    return id, Client(port).lock()
                except OSError:
                    time.sleep(0.002)
        raise SystemExit("no node leads")

    def load(self, window, seconds, connections=4):
        return load(self.program, self.ports[self.leader()[0]], window, seconds, connections)

    def loss(self):
        """Seconds from `kill -9` of the leader to the next grant. It comes back."""
        id, _ = self.leader()
        killed = time.monotonic()
        process = self.processes.kill(str(id))
        _, granted = self.leader()
        process.wait()
        self.start(id)
        time.sleep(3)
        return granted - killed

    def transfer(self):
        """Seconds between two grants while the lead is handed over."""
        id, last = self.leader()
        client = Client(self.ports[id])
        command = [self.program, "cluster", "transfer", "--yes", "--admin", str(self.admin[id])]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as transfer:
            try:
                while True:
                    last = client.lock()
            except OSError:
                _, granted = self.leader()
            if transfer.wait() != 0:
                raise SystemExit("the lead was not handed over")
        return granted - last


class Bare:
    """Three nodes that do nothing but replicate."""

    def __init__(self, program, load_program, parent):
        self.load_program, self.processes, self.port = load_program, Processes(parent), free_port()
        self.processes.start("nodes", [program, f"{HOST}:{self.port}", "."])
        self.processes.until("nodes", self.is_up)

    def is_up(self):
        try:
            Client(self.port).socket.close()
        except OSError:
            return False
        return True

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.processes.__exit__()

    def load(self, window, seconds):
        return load(self.load_program, self.port, window, seconds)


def varint(number):
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes(out + bytes([number]))


def field(message, wanted):
    """A field of a message in the wire format of Protocol Buffers: a number, or bytes."""
    at = 0

    def number():
        nonlocal at
        value = shift = 0
        while True:
            byte = message[at]
            at += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    while at < len(message):
        tag, value = number(), number()
        if tag & 7 == 2:
            value, at = message[at : at + value], at + value
        if tag >> 3 == wanted:
            return value
    return 0


async def load_etcd(grpc, endpoints, tasks, seconds):
    """Locks a second, over a connection to each node. Each task has a lease and a key of its own."""
    channels = [grpc.aio.insecure_channel(endpoint) for endpoint in endpoints]
    until = time.monotonic() + seconds

    async def work(task):
        call = channels[task % len(channels)].unary_unary
        grant, lock, unlock = map(call, ["/etcdserverpb.Lease/LeaseGrant", "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock"])
        lease = field(await grant(b"\x08" + varint(60)), 2)
        name, count = b"bench-%d" % task, 0
        while time.monotonic() < until:
            locked = await lock(b"\x0a" + varint(len(name)) + name + b"\x10" + varint(lease))
            key = field(locked, 2)
            await unlock(b"\x0a" + varint(len(key)) + key)
            count += 1
        return count

    counts = await asyncio.gather(*map(work, range(tasks)))
    for channel in channels:
        await channel.close()
    return sum(counts) / seconds


class Etcd:
    def __init__(self, parent):
        import grpc

        self.grpc, self.processes = grpc, Processes(parent)
        peers = {f"n{id}": f"http://{HOST}:{free_port()}" for id in range(3)}
        self.endpoints = [f"{HOST}:{free_port()}" for _ in peers]
        cluster = ",".join(f"{name}={peer}" for name, peer in peers.items())
        for (name, peer), client in zip(peers.items(), self.endpoints):
            urls = ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            urls += ["--listen-client-urls", f"http://{client}", "--advertise-client-urls", f"http://{client}"]
            self.processes.start(name, ["etcd", "--name", name, "--data-dir", name, "--initial-cluster", cluster, *urls])
        time.sleep(5)

    def load(self, tasks, seconds):
        return asyncio.run(load_etcd(self.grpc, self.endpoints, tasks, seconds))


def fsync_time(parent):
    """Seconds that it takes to have a few bytes more on the disk, while two others do the same: so do three nodes."""

    def write(_):
        times = []
        with tempfile.NamedTemporaryFile(dir=parent) as file:
            for _ in range(1000):
                os.write(file.fileno(), b"x" * 200)
                start = time.monotonic()
                os.fdatasync(file.fileno())
                times.append(time.monotonic() - start)
        return statistics.median(times)

    with concurrent.futures.ThreadPoolExecutor() as writers:
        return statistics.median(writers.map(write, range(3)))


class Figures:
    """What was measured in each round, by name."""

    def __init__(self):
        self.rounds = {}

    def note(self, name, figure):
        self.rounds.setdefault(name, []).append(figure)

    def median(self, name):
        return statistics.median(self.rounds[name])


def measure(program, bare, disk, memory, rounds, seconds):
    """All take turns."""
    figures = Figures()
    with (
        Server(program, 1, disk) as single,
        Server(program, 3, memory) as in_memory,
        Server(program, 3, disk) as on_disk,
        Bare(bare, program, memory) as bare_in_memory,
        Bare(bare, program, disk) as bare_on_disk,
    ):
        loaded = {"one server": single, "log in memory": in_memory, "log on disk": on_disk}
        loaded |= {"bare, log in memory": bare_in_memory, "bare, log on disk": bare_on_disk}
        for _ in range(rounds):
            for tasks in (64, 512):
                for name, server in loaded.items():
                    report = server.load(tasks // 4, seconds)
                    figures.note(f"{name}, {tasks} tasks", report["operations_per_second"])
            figures.note("fsync", fsync_time(disk))
            figures.note("alone", on_disk.load(1, seconds, connections=1)["acquire"]["p99"] / 1e9)
            figures.note("loss", on_disk.loss())
            figures.note("transfer", on_disk.transfer())
    return figures


def measure_beside_etcd(program, disk, rounds, seconds):
    """`None` where there is no etcd, or no grpcio."""
    figures = Figures()
    try:
        etcd = Etcd(disk)
    except (ImportError, FileNotFoundError) as missing:
        print(f"no comparison with etcd: {missing}")
        return None
    with etcd.processes, Server(program, 3, disk) as on_disk:
        for _ in range(rounds):
            figures.note("ticketing", on_disk.load(16, seconds)["operations_per_second"])
            figures.note("etcd", etcd.load(64, seconds))
    return figures


def main():
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--program", default="target/release/ticketing")
    arguments.add_argument("--bare", default="target/release/examples/three_nodes")
    arguments.add_argument("--disk", default=".", help="directory on the disk to measure")
    arguments.add_argument("--memory", default="/dev/shm", help="directory on a tmpfs")
    arguments.add_argument("--rounds", type=int, default=5)
    arguments.add_argument("--seconds", type=int, default=5, help="duration of each load")
    arguments = arguments.parse_args()
    program, bare, disk = map(os.path.abspath, (arguments.program, arguments.bare, arguments.disk))
    signal.signal(signal.SIGTERM, lambda *_: exit(143))

    figures = measure(program, bare, disk, arguments.memory, arguments.rounds, arguments.seconds)
    median = figures.median
    for tasks in (64, 512):
        one = median(f"one server, {tasks} tasks")
        print(f"{tasks} tasks: standalone {one:.0f} operations/s")
        for name in ("log in memory", "log on disk"):
            three, bare = median(f"{name}, {tasks} tasks"), median(f"bare, {name}, {tasks} tasks")
            print(f"    three nodes, {name}: {three:.0f}, {three / one:.2f} of standalone, {three / bare:.2f} of the replication baseline")
    fsync, alone = median("fsync"), median("alone")
    print(f"acquire on an idle cluster: p99 {alone * 1e3:.2f} ms, {alone / fsync:.1f} times an fsync of {fsync * 1e3:.2f} ms (three concurrent writers)")
    losses = figures.rounds["loss"]
    print(f"from kill -9 of the leader to the next grant: {median('loss') * 1e3:.0f} ms, at most {max(losses) * 1e3:.0f}")
    print(f"gap between grants during a leadership transfer: {median('transfer') * 1e3:.0f} ms")

    figures = measure_beside_etcd(program, disk, arguments.rounds, arguments.seconds)
    if figures:
        ours, theirs = figures.median("ticketing"), figures.median("etcd")
        print(f"64 tasks on three nodes on disk: {ours:.0f} operations/s, etcd {theirs:.0f}, speed-up {ours / theirs:.1f}")


if __name__ == "__main__":
    main()
