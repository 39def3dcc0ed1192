#!/usr/bin/env python3
"""Runs a client library's soak program while the server restarts and holds are broken.

The program gets the number of scoped calls as its last argument, and the server in TICKETING_URL and
TICKETING_SERVERS. It uses leases of 2 s, and checks its own results. When all calls have returned, it prints `idle`
and reads a line, so that this script can look for stranded locks. It then closes its client and checks for leaks.

`ticketing` must be on the PATH.
"""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from typing import IO, Any
from urllib.parse import quote

# An address that belongs to this process, so that the fixed ports are free after a restart.
HOST = f"127.9.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"
TCP, ADMIN, HTTP = 7100, 7300, 7400
RESTARTS = (signal.SIGTERM, signal.SIGKILL, signal.SIGTERM, signal.SIGKILL)
# A restart may leave holds without a holder. They have expired after this many seconds.
SETTLING_TIME = 5
TIMEOUT = 900


class Server:
    def __init__(self, state: str) -> None:
        self.command = ["ticketing", "serve", f"--state-dir={state}", "--log-level=error"]
        self.command += [f"--listen={HOST}:{TCP}", f"--admin={HOST}:{ADMIN}", f"--listen-http={HOST}:{HTTP}"]
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, stdout=subprocess.PIPE)
        assert self.process.stdout
        with self.process.stdout as output:
            if not output.readline():
                sys.exit("soak: the server did not start")
        self.started = time.monotonic()

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.process.send_signal(how)
        self.process.wait()

    def call(self, path: str, **body: object) -> Any:
        with contextlib.closing(http.client.HTTPConnection(HOST, ADMIN, timeout=30)) as connection:
            headers = {"Content-Type": "application/json"}
            connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
            return json.load(connection.getresponse())

    def totals(self) -> tuple[int, int]:
        """Returns the numbers of grants and of expiries since the last restart."""
        totals = self.call("/api/status")["totals"]
        return totals["granted_at_once"] + totals["granted_after_wait"], totals["expired"]

    def break_one(self) -> bool:
        """Breaks a random hold. Returns False if there is none, or if it ended first."""
        # The list is unavailable during the quarantine after a crash.
        locks = self.call("/api/locks").get("locks")
        if not locks:
            return False
        lock = random.choice(locks)
        return "error" not in self.call(f"/api/lock/break?key={quote(lock['key'])}", token=lock["token"])


def relay(output: IO[str], idle: threading.Event) -> None:
    for line in output:
        if line.strip() == "idle":
            idle.set()
        else:
            print(line, end="", flush=True)
    idle.set()


def inject_faults(server: Server, acquires: int, idle: threading.Event) -> str:
    """Restarts the server early in the run, and breaks holds throughout. Returns a summary."""
    restarts, broken, excused = list(RESTARTS), 0, 0
    deadline = time.monotonic() + TIMEOUT
    while not idle.wait(0.1):
        if time.monotonic() > deadline:
            sys.exit(f"soak: calls are still running after {TIMEOUT} s; held: {server.call('/api/locks')}")
        broken += server.break_one()
        granted, expired = server.totals()
        if restarts or time.monotonic() < server.started + SETTLING_TIME:
            excused = expired
        if restarts and granted >= acquires / 20:
            server.stop(restarts.pop(0))
            server.start()
            excused = 0
    if restarts:
        return ""
    has_settled = time.monotonic() >= server.started + SETTLING_TIME
    deadline = time.monotonic() + 15
    while (page := server.call("/api/locks")).get("locks") != []:
        if time.monotonic() > deadline:
            sys.exit(f"soak: locks are still held after every call returned: {page}")
        time.sleep(0.1)
    stranded = server.totals()[1] - excused
    if has_settled and stranded:
        expiries = [hold for hold in server.call("/api/recent")["ended"] if hold["cause"] == "expired"]
        sys.exit(f"soak: {stranded} locks were left to expire while the server was running: {expiries[:stranded]}")
    return f"{len(RESTARTS)} restarts, {broken} holds broken"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--acquires", type=int, default=20_000)
    parser.add_argument("command", nargs="+")
    arguments = parser.parse_args()
    for name in [name for name in os.environ if name.startswith("TICKETING_")]:
        del os.environ[name]
    with contextlib.ExitStack() as stack:
        server = Server(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.callback(server.stop)
        env = {**os.environ, "TICKETING_URL": f"http://{HOST}:{HTTP}", "TICKETING_SERVERS": f"{HOST}:{TCP}"}
        command = [*arguments.command, str(arguments.acquires)]
        program = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.callback(program.kill)
        assert program.stdin
        idle = threading.Event()
        reader = threading.Thread(target=relay, args=(program.stdout, idle), daemon=True)
        reader.start()
        summary = inject_faults(server, arguments.acquires, idle)
        with contextlib.suppress(BrokenPipeError), program.stdin as proceed:
            proceed.write("\n")
        code = program.wait(120)
        reader.join()
    if code:
        sys.exit(f"soak: the program exited with {code}")
    if not summary:
        sys.exit("soak: the program finished before the last restart; raise --acquires")
    print(f"soak: passed with {arguments.acquires} calls, {summary}")


if __name__ == "__main__":
    main()
