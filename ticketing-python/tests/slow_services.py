"""A module-level client in real gunicorn and Celery workers, which are recycled during the test."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

from support import PATIENCE, ServerTest, until

CALLS = 40


class Services(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address, self.journal = self.serve(), self.files / "journal"
        self.journal.touch()
        self.env = {"SERVICE_FILES": str(self.files), "HOME": str(self.files), "XDG_RUNTIME_DIR": str(self.files)}

    def check_journal(self, parent: subprocess.Popen[str]) -> None:
        until(lambda: self.journal.read_text().count("\n") == CALLS)
        pids, tokens = zip(*(map(int, line.split()) for line in self.journal.read_text().splitlines()))
        self.assertEqual(list(tokens), sorted(set(tokens)))
        self.assertGreater(len(set(pids)), 2)
        self.assertNotIn(parent.pid, pids)
        self.assert_held(self.client(self.address), "parent")

    def gunicorn(self, worker: str) -> None:
        def get(_: int) -> int:
            with closing(HTTPConnection(*listener.getsockname(), timeout=PATIENCE)) as connection:
                connection.request("GET", "/")
                return connection.getresponse().status

        with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(8) as threads:
            command = f"-m gunicorn --preload -k {worker} -w 2 --log-level error -b fd://{listener.fileno()} service"
            parent = self.spawn(self.address, *command.split(), env=self.env, pass_fds=[listener.fileno()])
            for _ in range(4):
                self.assertEqual(set(threads.map(get, range(CALLS // 4))), {204})
                self.stop_worker(int(self.journal.read_text().split()[-2]))
            self.check_journal(parent)

    def stop_worker(self, pid: int) -> None:
        os.kill(pid, signal.SIGTERM)
        with self.assertRaises(ProcessLookupError):
            until(lambda: os.kill(pid, 0))

    def test_gunicorn_sync(self) -> None:
        self.gunicorn("sync")

    def test_gunicorn_gevent(self) -> None:
        self.gunicorn("gevent")

    def test_celery_prefork(self) -> None:
        self.run_program(
            self.address,
            f"import service\nfor _ in range({CALLS}): service.append.delay()\nservice.parent.release()",
            **self.env,
        )
        command = "-m celery -q -A service:celery worker -P prefork -c 2 --max-tasks-per-child 10 -l error"
        self.check_journal(self.spawn(self.address, *command.split(), env=self.env))
