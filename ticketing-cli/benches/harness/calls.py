"""Times a scoped call, a job, a semaphore and a watch through each client, on a nearly empty and a full server."""

from __future__ import annotations

import json
import socket
import struct
from collections.abc import Callable
from functools import partial

from . import cli, generators
from .lab import HOST, ROOT, Lab, Load, output
from .rounds import Report, Results, interleave, median, table
from .servers import with_http

CALLS = {"Scoped call": "scoped", "Job": "job", "Semaphore": "semaphore", "Watch": "watch"}
HELD_KEYS = [10, 100_000]
BATCH = 4000
GRANT_BYTES = 34

Start = Callable[[Lab, str, int], Load]
"""Starts a load, given the name of a call and a port."""


def held_key(number: int) -> str:
    return f"held/{number:011d}"


def hold(port: int, keys: int) -> None:
    """Acquires keys with the longest lease, 250 s."""
    with socket.create_connection((HOST, port), timeout=30) as connection, connection.makefile("rb") as replies:
        replies.readline()
        connection.sendall(b"A" * 43 + b"\n")
        for first in range(0, keys, BATCH):
            numbers = range(first, min(first + BATCH, keys))
            acquires = (struct.pack(">cBBQ", b"A", 0, 250, n + 1) + f"{held_key(n)}\n".encode() for n in numbers)
            connection.sendall(b"".join(acquires))
            if replies.read(GRANT_BYTES * len(numbers))[::GRANT_BYTES] != b"A" * len(numbers):
                raise ConnectionError(f"the server did not grant {keys} keys")


def measure(lab: Lab, client: str, start: Start, *, is_http: bool = False) -> Results:
    """Measures one client on its own servers."""
    with lab.scope(seconds=lab.seconds / 6) as brief:
        ports, subjects = {keys: with_http(brief) for keys in HELD_KEYS}, {}
        for title, name in CALLS.items():
            for keys, (port, http) in ports.items():
                load = start(brief, name, http if is_http else port)
                subjects[f"{client}, {title}, {keys}"] = partial(load, 1)
        for keys, (port, _) in ports.items():
            hold(port, keys)
        results = interleave(subjects, lab.rounds)
        for port, _ in ports.values():
            state = json.loads(output(lab.program, "who", "--json", f"--server={HOST}:{port}", held_key(0)))
            if state["holder_count"] != 1:
                raise TimeoutError("the held keys expired during the measurement; use fewer or shorter rounds")
        return results


def library(command: generators.Command, warm_up: float) -> Start:
    return lambda lab, name, port: lab.generator(command, name, port, [1], warm_up)


def calls(lab: Lab) -> Report:
    clients: dict[str, tuple[Start, bool]] = {
        "CLI": (cli.call, False),
        "Rust": (Lab.lock_load, False),
        "Python": (library(generators.python(ROOT), 1), False),
        "Go": (library(generators.go(ROOT), 1), True),
        "Java": (library(generators.java(ROOT), 16), True),
        "Node": (library(generators.node(ROOT), 6), True),
    }
    results: Results = {}
    for client, (start, is_http) in clients.items():
        results |= measure(lab, client, start, is_http=is_http)

    def cell(client: str, title: str) -> str:
        return " / ".join(f"{1e3 / median(results[f'{client}, {title}, {keys}']):.2f}" for keys in HELD_KEYS)

    rows = ([client, *(cell(client, title) for title in CALLS)] for client in clients)
    return Report(results, table(["Client", *(f"{title} (ms)" for title in CALLS)], rows))
