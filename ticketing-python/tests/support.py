"""Real servers for tests. `TICKETING` names the `ticketing` binary, which is otherwise looked up in `PATH`."""

from __future__ import annotations

import asyncio
import math
import os
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
import unittest
from pathlib import Path
from typing import Any, Callable
from unittest import mock

from ticketing_client import AsyncClient, Client, Loss, Timeout, _driver
from ticketing_client._broker import Broker

PROGRAM = os.environ.get("TICKETING", "ticketing")
PACKAGE = Path(__file__).resolve().parent.parent
PATIENCE = 60
LEASE = 250
TERMS: dict[str, Any] = {"min_work_budget": 0, "wait": PATIENCE, "lease": LEASE}


def until(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)
    return result


def stop_all(*processes: subprocess.Popen[Any]) -> None:
    """Sends SIGTERM, and fails if a process has to be killed."""
    for process in processes:
        process.terminate()
    for process in processes:
        wait_or_kill(process)


def wait_or_kill(process: subprocess.Popen[Any]) -> None:
    try:
        process.wait(PATIENCE)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
        raise


def warm_up(client: Client, prefix: str = "") -> Client:
    """Uses the client until its direct connection is open, however slow the machine is."""
    with mock.patch.multiple("ticketing_client._direct", FAST=PATIENCE, WARM_UP=1, REOPEN_PAUSE=0.05):
        key = f"{prefix}warm-up-{os.getpid()}"
        until(lambda: client.acquire(key, auto_renew=False, **TERMS).release() and client._engine.direct._idle)
    # The I/O thread replies before it finishes its step, and a request that starts during a step goes to the broker.
    driver = client._engine.driver
    until(lambda: driver._is_parked and driver.is_idle)
    return client


async def warm_up_async(client: AsyncClient) -> AsyncClient:
    """Uses the client until its next request takes the direct connection."""
    deadline = time.monotonic() + PATIENCE
    with mock.patch.multiple("ticketing_client._direct", FAST=PATIENCE, WARM_UP=1, REOPEN_PAUSE=0.05):
        while not client._engine.direct.admits_exchange():
            assert time.monotonic() < deadline, "timed out"
            await (await client.acquire("warm-up", auto_renew=False, **TERMS)).release()
            await asyncio.sleep(0.01)
    return client


def stop_closed_clients() -> None:
    """Ends the renewal of the tickets that a test has left, because a later test may reuse their server's port."""

    def abandon(broker: Broker, _: float) -> None:
        for hold in broker.holds.snapshot():
            hold.lose(Loss.EXPIRED)
        broker.releases.end_all(math.inf)

    drivers = [driver for driver in _driver._running.copy() if driver._broker.is_closed]
    for driver in drivers:
        driver.order(abandon)
    until(lambda: all(driver._is_over for driver in drivers))


class Server:
    """`ticketing serve` on a port of its own."""

    def __init__(self, *options: str, address: str = "127.0.0.1:0") -> None:
        command = [PROGRAM, "serve", "--listen", address, "--log-level", "error", *options]
        if "--state-dir" not in options:
            command.append("--in-memory")
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout
        self.address = self.process.stdout.readline().split()[-1]

    def stop(self) -> None:
        if self.process.returncode is None:
            self.process.terminate()
            self.process.communicate()


class ServerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.addCleanup(stop_closed_clients)
        files = tempfile.TemporaryDirectory()
        self.addCleanup(files.cleanup)
        self.files = Path(files.name)
        self.secret = self.files / "secret"
        self.secret.write_text("correct horse battery staple\n")

    def serve(self, *options: str, address: str = "127.0.0.1:0") -> str:
        self.server = Server("--secret-file", str(self.secret), *options, address=address)
        self.addCleanup(self.server.stop)
        return self.server.address

    def serve_tls(self, *flags: str) -> str:
        """Serves as `locks.test`, with a CA in `ca.pem` that has no keyUsage."""
        request = "openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        for options in (
            "-subj /CN=ca -addext basicConstraints=critical,CA:TRUE -keyout ca.key -out ca.pem",
            "-subj /CN=locks -addext subjectAltName=DNS:locks.test -CA ca.pem -CAkey ca.key -keyout key -out cert",
        ):
            subprocess.run(f"{request} {options}".split(), cwd=self.files, check=True, capture_output=True)
        return self.serve("--tls-cert", str(self.files / "cert"), "--tls-key", str(self.files / "key"), *flags)

    def dead_address(self) -> str:
        """Reserves a port that refuses connections until the test starts a server on it."""
        reserved = socket.socket()
        self.addCleanup(reserved.close)
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reserved.getsockname()[1]}"

    def client(self, address: Any, **options: Any) -> Client:
        client = Client(address, secret_file=self.secret, **options)
        self.addCleanup(client.close)
        return client

    def is_free(self, client: Client, key: str) -> bool:
        """Returns true once the key is acquired. The wait is much shorter than a lease, so a leak fails the test."""
        with client.acquire(key, **TERMS):
            return True

    def assert_held(self, client: Client, key: str) -> None:
        with self.assertRaises(Timeout) as raised:
            client.acquire(key, min_work_budget=0)
        self.assertIs(type(raised.exception), Timeout)

    def spawn(self, address: str, *arguments: str, env: Any = (), **options: Any) -> subprocess.Popen[str]:
        """Starts Python with the environment that `from_env` reads."""
        variables = {**os.environ, "TICKETING_SERVERS": address, "TICKETING_SECRET_FILE": str(self.secret), **dict(env)}
        process = subprocess.Popen(
            [sys.executable, *arguments], env=variables, cwd=PACKAGE / "tests", text=True, **options
        )
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(stop_all, process)
        return process

    def run_program(self, address: str, program: str, prelude: str = "", status: int = 0, **env: str) -> str:
        """Runs a program with a module-level `client`, and returns its stderr."""
        setup = "import signal; from support import *\nfrom ticketing_client import *\nclient = Client.from_env()"
        source = f"{prelude}\n{setup}\n{textwrap.dedent(program)}"
        process = self.spawn(address, "-c", source, env=env, stderr=subprocess.PIPE)
        _, errors = process.communicate(timeout=2 * PATIENCE)
        self.assertEqual(process.returncode, status, errors)
        self.assertNotIn("Traceback", errors)
        return errors
