"""Ticketing servers and clusters under test."""

from __future__ import annotations

import contextlib
import dataclasses
import os
import secrets
import socket
import struct
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

from .lab import HOST, Lab, free_port, retry
from .local_nodes import LocalNodes
from .rounds import Sample


def probe(port: int) -> float:
    """Acquires a new key for 1 s and returns the time of the grant. Raises OSError if the node refuses."""
    with socket.create_connection((HOST, port), timeout=2) as connection, connection.makefile("rb") as replies:
        replies.readline()
        acquire = struct.pack(">cBBQ", b"A", 0, 1, 1) + secrets.token_hex(8).encode()
        connection.sendall(b"A" * 43 + b"\n" + acquire + b"\n")
        if not next((line for line in replies if not line.startswith(b"L")), b"").startswith(b"A"):
            raise ConnectionError(f"port {port} did not grant a lock")
        return time.monotonic()


@dataclasses.dataclass
class Standalone:
    port: int
    pid: int

    def cpu_us(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) * 1e6 / os.sysconf("SC_CLK_TCK")


def standalone(lab: Lab, *options: str, variables: Sequence[str] = ()) -> Standalone:
    """Starts a server with a state directory."""
    port = free_port()
    command = [lab.program, "serve", f"--listen={HOST}:{port}", "--state-dir=state", *options]
    process = lab.start(lab.directory(lab.disk), "env", *variables, *command)
    retry(lambda: socket.create_connection((HOST, port)).close())
    return Standalone(port, process.pid)


def with_http(lab: Lab) -> tuple[int, int]:
    """Starts a standalone server, and returns its client port and its HTTP port."""
    http = free_port()
    port = standalone(lab, f"--listen-http={HOST}:{http}").port
    retry(lambda: socket.create_connection((HOST, http)).close())
    return port, http


def bare_replication(lab: Lab) -> int:
    """Starts the replication baseline and returns its port."""
    port = free_port()
    lab.start(lab.directory(lab.disk), lab.tool("three_nodes"), f"{HOST}:{port}", ".")
    retry(lambda: probe(port))
    return port


class Cluster:
    """Three nodes whose logs are on the disk."""

    def __init__(self, lab: Lab, round_trip_ms: int = 0, *, has_http: bool = False) -> None:
        self.lab = lab
        self.servers = lab.cleanup.enter_context(LocalNodes(lab.program, lab.disk))
        self.http = [free_port() for _ in range(3)] if has_http else []
        self.clients, self.admins, self.peers = ([free_port() for _ in range(3)] for _ in range(3))
        peers = [f"{HOST}:{port}" for port in lab.delayed(self.peers, round_trip_ms)]
        self.servers.write_cluster_file([f"{HOST}:{port}" for port in self.clients], peers)
        for node in range(3):
            self.start(node)
        self.leader()

    def start(self, node: int) -> None:
        options = [f"--admin={self.admins[node]}", f"--listen-peers={HOST}:{self.peers[node]}"]
        if self.http:
            options.append(f"--listen-http={HOST}:{self.http[node]}")
        self.servers.serve(node + 1, *options)

    def leader(self) -> int:
        """Waits until a node grants a lock, and returns its index."""

        def find() -> int:
            for node, port in enumerate(self.clients):
                with contextlib.suppress(OSError):
                    probe(port)
                    return node
            raise ConnectionError("the cluster has no leader")

        return retry(find, pause=0.002)

    def port(self) -> int:
        return self.clients[self.leader()]

    def resident_bytes(self) -> int:
        """Returns the resident memory of all nodes."""
        pages = (Path(f"/proc/{node.pid}/statm").read_text().split()[1] for node in self.servers.nodes.values())
        return sum(map(int, pages)) * os.sysconf("SC_PAGE_SIZE")

    def kill_leader(self) -> Sample:
        """Measures the time from SIGKILL to the next grant, then restarts the node."""
        node, start = self.leader(), time.monotonic()
        self.servers.stop(node + 1)
        self.leader()
        elapsed = time.monotonic() - start
        self.start(node)
        time.sleep(3)
        return {"ms": elapsed * 1e3}

    def transfer(self) -> Sample:
        """Measures the gap between two grants during a leadership transfer."""
        node, last = self.leader(), time.monotonic()
        command = [str(self.lab.program), "cluster", "transfer", "--yes", f"--admin={self.admins[node]}"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as transfer:
            with contextlib.suppress(OSError):
                while transfer.poll() is None:
                    last = probe(self.clients[node])
            self.leader()
            elapsed = time.monotonic() - last
        if transfer.returncode != 0:
            raise ChildProcessError("the leadership transfer failed")
        return {"ms": elapsed * 1e3}
