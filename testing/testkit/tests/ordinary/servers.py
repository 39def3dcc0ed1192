"""The servers of one scenario, with default options, and the memory and disks of their hosts."""

import contextlib
import http.client
import json
import os
import signal
import ssl
import subprocess
import threading
from pathlib import Path

from cgroups import memory_cgroup, within
from deployment import HOST, ROOT, eventually
from local_nodes import LocalNodes, freeze

# The distances from a node's client port, as `cluster init` assigns them.
CLIENT, ADMIN, HTTP = 0, 1, 55
TIMEOUT = 60
RELEASE = "release"


def port(node, service=CLIENT):
    return 7000 + 100 * node + service


def address(node, service=CLIENT):
    return f"{HOST}:{port(node, service)}"


class Servers(LocalNodes):
    """`subject` is a directory with `bin` and `python`. Its sibling is the other subject."""

    def __init__(self, subject):
        super().__init__(subject / "bin/ticketing")
        self.subject = subject
        self.commands = {}
        self.prefixes = {}
        self.client_variables = {"TICKETING_SERVERS": address(1), "TICKETING_ADMIN_SERVERS": address(1, ADMIN)}
        self.tls = None
        self.secret = ""

    def use_release(self):
        """Starts servers and jobs from the last release until the upgrade."""
        self.program = str(self.subject.with_name(RELEASE) / "bin/ticketing")

    def standalone(self, **host):
        addresses = [f"--listen={address(1)}", f"--admin={address(1, ADMIN)}", f"--listen-http={address(1, HTTP)}"]
        self.commands[1] = ["ticketing", "serve", "--state-dir=state", *addresses]
        self.start(**host)

    def mio(self, **host):
        self.commands[1] = ["ticketing-mio", "--state-dir=state", f"--listen={address(1)}"]
        self.start(**host)

    def cluster(self, **host):
        self.is_cluster = True
        self.commands = {node: ["ticketing", "serve", f"--config=files/node{node}/serve.toml"] for node in (1, 2, 3)}
        init = self.spawn("init", [self.program, "cluster", "init", "--out=files", *map(address, self.commands)])
        assert init.wait() == 0, "cluster init failed"
        client = self.dir / "files/client"
        lines = (client / "client.env").read_text().replace("/etc/ticketing", str(client)).splitlines()
        self.client_variables = dict(line.split("=", 1) for line in lines if not line.startswith("#"))
        self.tls = ssl.create_default_context(cafile=client / "ca.pem")
        self.secret = (client / "client.secret").read_text().strip()
        self.start(**host)

    def start(self, mib=None, fsync_ms=0):
        disk = []
        if fsync_ms:
            source = ROOT / "ticketing-cli/tests/cluster_faults/slow_fsync.c"
            subprocess.run(["cc", "-shared", "-fPIC", "-o", self.dir / "fsync.so", source], check=True)
            disk = ["env", f"LD_PRELOAD={self.dir}/fsync.so", f"SLOW_FSYNC={self.dir}/fsync"]
        for node in self.commands:
            memory = []
            if mib:
                group = self.enter_context(memory_cgroup(f"ticketing-ordinary-{os.getpid()}-{node}", mib))
                memory = within(group)
            self.prefixes[node] = memory + disk
            self.start_node(node)
        self.await_ready()
        if fsync_ms:
            self.delay_fsyncs(fsync_ms)

    def start_node(self, node):
        name, *arguments = self.commands[node]
        output = self.dir / f"node{node}.out"
        output.write_text("")
        command = [*self.prefixes[node], Path(self.program).with_name(name), *arguments]
        # A debug build has several times the code of a release. Caching it here keeps it out of the cgroup.
        Path(self.program).with_name(name).read_bytes()
        process = self.nodes[node] = self.spawn(f"node{node}", command)
        eventually(lambda: "ready on" in output.read_text() or process.poll() is not None)
        assert process.poll() is None, f"node {node} exited with {process.returncode} at its start"

    def await_ready(self):
        if self.is_cluster:
            eventually(lambda: all(self.status(node)["is_ready"] for node in self.nodes))

    def check_running(self):
        for node, process in self.nodes.items():
            assert process.poll() is None, f"node {node} exited with {process.returncode}"
        if (self.dir / "fsync").exists():
            assert (self.dir / "fsync.used").exists(), "no fsync was delayed"

    def connect_http(self, node, service=HTTP):
        if self.tls:
            return http.client.HTTPSConnection(address(node, service), timeout=TIMEOUT, context=self.tls)
        return http.client.HTTPConnection(address(node, service), timeout=TIMEOUT)

    def status(self, node):
        token = Path(self.client_variables["TICKETING_ADMIN_TOKEN_FILE"]).read_text().strip()
        with contextlib.closing(self.connect_http(node, ADMIN)) as connection:
            connection.request("GET", "/api/status", headers={"Authorization": f"Bearer {token}"})
            return json.load(connection.getresponse())

    def leader(self):
        if not self.is_cluster:
            return 1
        return eventually(lambda: [node for node in self.nodes if self.status(node)["node"]["is_leading"]])[0]

    def delay_fsyncs(self, milliseconds):
        """Also applies to the fsyncs in progress."""
        (self.dir / "fsync.new").write_text(f"{milliseconds} /")
        (self.dir / "fsync.new").rename(self.dir / "fsync")

    def pause(self, seconds):
        """Stops the leader, and returns while it is stopped."""
        process = self.nodes[self.leader()]
        freeze(process)
        threading.Timer(seconds, process.send_signal, [signal.SIGCONT]).start()

    def upgrade(self):
        """Restarts each node cleanly with the subject's binary."""
        self.program = str(self.subject / "bin/ticketing")
        for node, process in list(self.nodes.items()):
            self.stop(node, signal.SIGTERM)
            assert process.returncode == 0, f"node {node} exited with {process.returncode} at SIGTERM"
            self.start_node(node)
            self.await_ready()
