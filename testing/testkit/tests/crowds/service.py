"""One server or three nodes, each in its own cgroup and on its own loopback address."""

import base64
import contextlib
import hashlib
import http.client
import json
import os
import re
import secrets
import socket
import ssl
import struct
import subprocess
import sys
import time
from pathlib import Path

from cgroups import memory_cgroup, within
from local_nodes import LocalNodes

CLIENT, ADMIN, HTTP, PEER = 5225, 5226, 5280, 5301
TIMEOUT = 60
HTTP_TIMEOUT = 2.5
BATCH = 500
HTTP_BATCH = 150
# More than a server with 32 MiB remembers.
FINISHED_IDS = 90_000


def host(node):
    """Returns an address that belongs to this process, so that the fixed ports are free."""
    return f"127.{64 + node}.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"


def renewable_acquire(number):
    """Returns a frame (XF-1) that tries a new key of 16 bytes, with its own label of 24 bytes."""
    label = secrets.token_hex(12).encode()
    key = secrets.token_hex(8).encode()
    body = struct.pack(">QI16sHHB25pB17p", number, 0, secrets.token_bytes(16), 0, 0, 250, label, 1, key)
    return struct.pack(">cH", b"A", len(body)) + body


class Service(LocalNodes):
    """`target` is the node that the crowd and the holders use."""

    def __init__(self, programs):
        super().__init__(programs / "ticketing")
        self.tls = None
        self.groups = {}
        self.leader = None
        self.target = None

    def start(self, cell):
        nodes = (1, 2, 3) if cell.is_cluster else (1,)
        if cell.is_cluster:
            clients = [f"{host(node)}:{CLIENT}" for node in nodes]
            self.write_cluster_file(clients, [f"{host(node)}:{PEER}" for node in nodes])
        if cell.transport == "https":
            self.issue_certificate(nodes)
        for node in nodes:
            self.start_node(cell, node)
        self.leader = self.granting_node()
        assert self.leader, "no node grants a lock"
        self.target = self.leader % 3 + 1 if cell.host == "follower128" else self.leader
        if cell.fill == "half":
            assert self.take_locks(self.leader, cell.half_fill) == cell.half_fill, "the fill was refused"

    def fill_memory(self, delay):
        time.sleep(delay)
        self.take_locks(self.leader, sys.maxsize)

    def fill_finished_ids(self):
        with contextlib.closing(self.connect_http(HTTP)) as connection:
            for _ in range(FINISHED_IDS // HTTP_BATCH):
                ids = [secrets.token_hex(16) for _ in range(HTTP_BATCH)]
                operations = [{"op": "acquire", "key": "free", "request_id": request_id} for request_id in ids]
                connection.request("POST", "/v1/batch", json.dumps({"operations": operations}))
                response = connection.getresponse()
                body = response.read()
                assert response.status == 200, body

    def issue_certificate(self, nodes):
        names = ",".join(f"IP:{host(node)}" for node in nodes)
        command = (
            "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout key.pem -out cert.pem"
            f" -subj /CN=crowd -addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
        )
        subprocess.run(command.split(), cwd=self.dir, check=True, capture_output=True)
        self.tls = ssl.create_default_context(cafile=self.dir / "cert.pem")

    def start_node(self, cell, node):
        command = [self.program, "serve", f"--listen-http={host(node)}:{HTTP}", f"--admin={host(node)}:{ADMIN}"]
        if cell.host == "mio16":
            command = [f"{self.program}-mio"]
        command += [f"--listen={host(node)}:{CLIENT}", f"--state-dir={node}"]
        if self.is_cluster:
            command += ["--cluster=cluster.toml", f"--node={node}"]
        if self.tls:
            command += ["--tls-cert=cert.pem", "--tls-key=key.pem"]
        # Otherwise the cgroup that happens to read the code first pays for every server's.
        Path(command[0]).read_bytes()
        self.groups[node] = self.enter_context(memory_cgroup(f"ticketing-crowd-{host(node)}", cell.mib))
        self.nodes[node] = self.spawn(f"node{node}", within(self.groups[node]) + command)

    def is_running(self):
        return all(process.poll() is None for process in self.nodes.values())

    def address(self, port):
        return f"{host(self.target)}:{port}"

    def connect_http(self, port):
        if self.tls:
            return http.client.HTTPSConnection(self.address(port), timeout=HTTP_TIMEOUT, context=self.tls)
        return http.client.HTTPConnection(self.address(port), timeout=HTTP_TIMEOUT)

    def http_waiters(self):
        with contextlib.closing(self.connect_http(ADMIN)) as admin:
            admin.request("GET", "/metrics")
            return int(re.search(rb"(?m)^ticketing_http_waiting_requests (\d+)", admin.getresponse().read())[1])

    def granting_node(self):
        """Waits until a node grants a lock, and returns that node, or None."""
        deadline = time.monotonic() + TIMEOUT
        while time.monotonic() < deadline and self.is_running():
            for node in self.nodes:
                with contextlib.suppress(OSError):
                    if self.take_locks(node, 1):
                        return node
            time.sleep(0.1)
        return None

    @contextlib.contextmanager
    def authenticated(self, node, selection=b""):
        connection = socket.create_connection((host(node), CLIENT), TIMEOUT)
        if self.tls:
            connection = self.tls.wrap_socket(connection, server_hostname=host(node))
        with connection, connection.makefile("rwb") as stream:
            greeting = stream.readline()
            if not greeting.startswith(b"sha256 "):
                raise ConnectionError(f"the greeting was {greeting}")
            digest = hashlib.sha256(greeting.split()[1]).digest()
            stream.write(base64.urlsafe_b64encode(digest).rstrip(b"=") + selection + b"\n")
            yield stream

    def take_locks(self, node, count):
        """Takes locks that outlast the cell, and returns how many were granted before the first refusal."""
        with self.authenticated(node) as stream:
            for first in range(0, count, BATCH):
                batch = range(first, min(count, first + BATCH))
                for index in batch:
                    stream.write(b"A" + struct.pack(">BBQ", 0, 250, index + 1) + secrets.token_hex(8).encode() + b"\n")
                stream.flush()
                for index in batch:
                    while (kind := stream.read(1)) == b"L":
                        stream.readline()
                    if kind != b"A":
                        return index
                    # The token, the owner, the key and the line feed.
                    stream.read(8 + 8 + 16 + 1)
        return count

    def fill_with_renewable_locks(self):
        """Takes renewable locks until the first refusal, and returns their number."""
        granted = 0
        with self.authenticated(self.leader, b" AB") as stream:
            while True:
                stream.writelines(renewable_acquire(index + 1) for index in range(BATCH))
                stream.flush()
                for _ in range(BATCH):
                    kind, length = struct.unpack(">cH", stream.read(3))
                    body = stream.read(length)
                    if kind == b"B":
                        return granted
                    assert kind == b"A", (kind, body)
                    granted += 1
