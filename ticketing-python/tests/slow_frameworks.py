"""A module-level client in real uWSGI and FastAPI."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path

from support import PATIENCE, ServerTest, until

STARTS = 4


def get(listener: socket.socket, path: str = "/") -> tuple[int, int]:
    with contextlib.closing(HTTPConnection(*listener.getsockname(), timeout=PATIENCE)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        body = response.read()
        return response.status, int(body) if body.isdigit() else -1


class Uwsgi(ServerTest):
    @contextlib.contextmanager
    def uwsgi(self, before_fork: str, *options: str) -> Iterator[None]:
        """Starts two workers, and waits until both have answered."""
        self.log, self.workers = self.files / "log", set()
        variables = {"TICKETING_SERVERS": self.serve(), "TICKETING_SECRET_FILE": str(self.secret)}
        with socket.create_server(("127.0.0.1", 0)) as self.listener, self.log.open("w") as log:
            command = [str(Path(sys.executable).with_name("uwsgi")), "--virtualenv", sys.prefix, *options]
            command += f"--http-socket fd://{self.listener.fileno()} --enable-threads --processes 2".split()
            with subprocess.Popen(
                [*command, "--need-app", "--module", "uwsgi_service"],
                env={**os.environ, **variables, "BEFORE_FORK": before_fork},
                cwd=Path(__file__).parent,
                pass_fds=[self.listener.fileno()],
                start_new_session=True,
                stderr=log,
            ) as master:
                try:
                    self.await_workers(2)
                    yield
                finally:
                    os.killpg(master.pid, signal.SIGKILL)
                    self.server.stop()

    def await_workers(self, count: int) -> None:
        def have_answered() -> bool:
            for status, pid in threads.map(get, [self.listener] * 4):
                self.assertEqual(status, 200, self.log.read_text())
                self.workers.add(pid)
            return len(self.workers) >= count

        with ThreadPoolExecutor(4) as threads:
            until(have_answered)

    def replace_worker(self) -> None:
        os.kill(pid := min(self.workers), signal.SIGKILL)
        until(lambda: not Path(f"/proc/{pid}").exists())
        self.await_workers(3)

    def test_every_worker_answers(self) -> None:
        for before_fork in ("nothing", "release", "drop", "asyncio"):
            for options in [()] + [("--master",)] * STARTS:
                with self.uwsgi(before_fork, *options):
                    pass

    def test_replacement_of_a_worker_answers(self) -> None:
        for before_fork, *options in (("nothing",), ("release",), ("renew", "--py-call-uwsgi-fork-hooks")):
            with self.uwsgi(before_fork, "--master", *options):
                self.replace_worker()
                self.assertNotIn("may hang", self.log.read_text())

    def test_lock_that_stays_held_in_the_master_is_reported(self) -> None:
        with self.uwsgi("renew", "--master"):
            until(lambda: "--py-call-uwsgi-fork-hooks" in self.log.read_text())


class FastApi(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address, self.threads = self.serve(), ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.listener.close)
        descriptor = self.listener.fileno()
        command = f"-m uvicorn --fd {descriptor} --log-level error --timeout-graceful-shutdown 1 fastapi_service:app"
        self.spawn(self.address, *command.split(), pass_fds=[descriptor])

    def get(self, path: str) -> int:
        return get(self.listener, path)[1]

    def start(self, name: str):
        return self.threads.submit(get, self.listener, f"/work/{name}")

    def test_overrunning_request_does_not_release_its_successor(self) -> None:
        first, first_token = self.start("first"), until(lambda: self.get("/token/first"))
        self.get("/expire/first")
        second, second_token = self.start("second"), until(lambda: self.get("/token/second"))
        self.get("/finish/first")
        self.assertEqual(first.result(), (409, first_token))
        self.assert_held(self.client(self.address), "k")
        self.get("/finish/second")
        self.assertEqual(second.result(), (200, second_token))

    def test_dependency_holds_a_stream_until_its_reader_leaves(self) -> None:
        client = self.client(self.address)
        with contextlib.closing(HTTPConnection(*self.listener.getsockname(), timeout=PATIENCE)) as connection:
            connection.request("GET", "/export")
            with connection.getresponse() as response:
                self.assertEqual([response.readline(), response.readline()], [b"row\n"] * 2)
                self.assert_held(client, "export")
        until(lambda: not client.holders("export"))

    def test_request_on_the_holders_pool_thread_waits_its_turn(self) -> None:
        first, _ = self.start("first"), until(lambda: self.get("/token/first"))
        second = self.start("second")
        until(lambda: second.done() or self.get("/waiters"))
        for name, request in (("first", first), ("second", second)):
            self.get(f"/finish/{name}")
            self.assertEqual(request.result()[0], 200)
