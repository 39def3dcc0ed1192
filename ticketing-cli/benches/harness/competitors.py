"""etcd, Redis and PostgreSQL."""

from __future__ import annotations

import contextlib
import http.client
import json
import math
import os
import re
import shutil
from pathlib import Path

from .lab import HOST, Lab, free_port, output, retry
from .rounds import Sample

MIN_REDIS = 8


def version(program: object) -> str:
    return str(re.findall(r"\d+\.[\d.]+", output(program, "--version"))[0])


def etcd(lab: Lab, round_trip_ms: int = 0) -> list[int]:
    """Starts three etcd nodes with default settings and returns their client ports, the leader's first."""
    directory = lab.directory(lab.disk)
    clients, peers = ([free_port() for _ in range(3)] for _ in range(2))
    urls = [f"http://{HOST}:{port}" for port in lab.delayed(peers, round_trip_ms)]
    members = ",".join(f"node-{node}={url}" for node, url in enumerate(urls))
    for node, url in enumerate(urls):
        options = [f"--name=node-{node}", f"--initial-cluster={members}", "--log-level=error"]
        options += [f"--listen-peer-urls=http://{HOST}:{peers[node]}", f"--initial-advertise-peer-urls={url}"]
        options += [f"--{kind}-client-urls=http://{HOST}:{clients[node]}" for kind in ("listen", "advertise")]
        lab.start(directory, "etcd", *options)

    def leader() -> int:
        for port in clients:
            with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=5)) as connection:
                connection.request("POST", "/v3/maintenance/status", "{}")
                status = json.load(connection.getresponse())
            if "leader" in status and status["leader"] == status["header"]["member_id"]:
                return port
        raise ConnectionError("etcd has no leader")

    first = retry(leader)
    return sorted(clients, key=lambda port: port != first)


def redis(lab: Lab) -> int:
    """Starts Redis without persistence and returns its port."""
    found = version("redis-server") if shutil.which("redis-server") else None
    if found is None or int(found.split(".")[0]) < MIN_REDIS:
        raise FileNotFoundError(
            f"the comparison needs Redis {MIN_REDIS} or later, and the PATH has {found or 'none'}; "
            'see "Regenerate the tables" in docs/internals/performance.md'
        )
    port = free_port()
    lab.start(lab.directory(None), "redis-server", "--bind", HOST, "--port", port, "--save", "")
    retry(lambda: output("redis-cli", "-h", HOST, "-p", port, "ping"))
    return port


def postgres() -> Path:
    """Finds the PostgreSQL server, which Debian keeps outside the PATH."""
    found = shutil.which("postgres") or max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)
    if found is None:
        raise FileNotFoundError("postgres is not installed")
    return Path(found).resolve()


class PostgreSQL:
    """Uses advisory locks."""

    def __init__(self, lab: Lab) -> None:
        self.lab, self.port, self.directory = lab, free_port(), lab.directory(None)
        user = []
        if os.getuid() == 0:
            user = ["setpriv", "--reuid=nobody", "--clear-groups"]
            shutil.chown(self.directory, "nobody")
        data = self.directory / "data"
        output(*user, postgres().with_name("initdb"), "--auth=trust", "--username=postgres", "--no-sync", data)
        server = lab.start(self.directory, *user, postgres(), "-D", data, "-k", self.directory, "-p", self.port)
        lab.cleanup.callback(server.wait)
        lab.cleanup.callback(server.terminate)
        retry(lambda: output(postgres().with_name("pg_isready"), "-h", HOST, "-p", self.port))

    def load(self, keys: int) -> Sample:
        """Runs 64 connections that share `keys` keys."""
        script = self.directory / "lock.sql"
        script.write_text(
            f"\\set k :client_id % {keys}\nSELECT pg_advisory_lock(:k);\nSELECT pg_advisory_unlock(:k);\n"
        )
        options = ["-n", "-M", "prepared", "-f", script, "-c", 64, "-j", 2, "-T", math.ceil(self.lab.seconds)]
        database = f"postgresql://postgres@{HOST}:{self.port}/postgres"
        report = output(postgres().with_name("pgbench"), *options, database)
        return {"rate": float(re.findall(r"tps = ([\d.]+)", report)[0])}
