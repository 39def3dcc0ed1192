#!/usr/bin/env python3
"""Measures the server's memory per connection, lock and waiter.

    cargo build --release --locked -p ticketing-cli && ticketing-cli/benches/memory.py target/release/ticketing

Requires a limit of at least 4100 open files (`ulimit -n`).
"""

import re
import socket
import struct
import subprocess
import sys
import time

CONNECTIONS, LOCKS, WAITERS = 4000, 500_000, 80_000
AT_ONCE = 4000  # on one connection


def connect(port):
    """Without a secret any response of 43 characters is right."""
    connection = socket.create_connection(("127.0.0.1", port))
    connection.recv(100)
    connection.sendall(b"0" * 43 + b"\n")
    return connection


def acquires(first, wait):
    """Of keys of 16 bytes, with the longest lease."""
    numbers = range(first, first + AT_ONCE)
    return b"".join(b"A" + struct.pack(">BBQ", wait, 250, number + 1) + b"k%015d\n" % number for number in numbers)


def hear(connection, answers):
    """Grants of such keys."""
    missing = answers * 34
    while missing:
        missing -= len(connection.recv(missing))


def resident(server):
    """When it has not changed for a second."""
    seen = []
    while len(seen) < 2 or seen[-1] != seen[-2]:
        time.sleep(1)
        with open(f"/proc/{server.pid}/status") as status:
            seen.append(int(re.search(r"VmRSS:\s+(\d+)", status.read())[1]) * 1024)
    return seen[-1]


def main():
    subcommand = [] if sys.argv[1].endswith("ticketing-mio") else ["serve"]
    command = [sys.argv[1], *subcommand, "--in-memory", "--listen", "127.0.0.1:0", "--log-level", "error"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        port = int(server.stdout.readline().rsplit(":")[-1])
        before = start = resident(server)
        print(f"at startup      {start / 1e6:.1f} MB")
        connections = [connect(port) for _ in range(CONNECTIONS)]

        def grown(what, number):
            nonlocal before
            now = resident(server)
            print(f"{what:<15} {(now - before) / number:.0f} bytes")
            before = now

        grown("a connection", CONNECTIONS)
        for connection in connections:
            connection.close()
        print(f"retained after disconnect: {(resident(server) - start) / CONNECTIONS:.0f} bytes per connection")
        connections = [connect(port) for _ in range(CONNECTIONS)]
        for first in range(0, LOCKS, AT_ONCE):
            connections[0].sendall(acquires(first, 0))
            hear(connections[0], AT_ONCE)
        grown("a lock", LOCKS)
        for index, first in enumerate(range(0, WAITERS, AT_ONCE), 1):
            connections[index].sendall(acquires(first, 255))
        grown("a waiter", WAITERS)
        server.kill()


if __name__ == "__main__":
    main()
