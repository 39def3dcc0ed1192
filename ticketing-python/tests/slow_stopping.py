"""A gunicorn, Celery or uWSGI worker that is stopped during its work releases its lock."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
from pathlib import Path
from typing import Callable

from support import PATIENCE, ServerTest, until


class Stopping(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve()
        self.other = self.client(self.address)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.listener.close)
        self.env = {"SERVICE_FILES": str(self.files), "HOME": str(self.files), "XDG_RUNTIME_DIR": str(self.files)}

    def check(self, command: list[str], start: Callable[[str], None], how: signal.Signals, notice: str | None) -> None:
        """Signals the parent process during the work. In a graceful stop, it logs `notice` and lets the work finish."""
        started = self.files / "started"
        finish = self.files / "finish"
        log = self.files / "log"
        for form in ("block", "scoped"):
            started.unlink(missing_ok=True)
            finish.unlink(missing_ok=True)
            with log.open("w") as output:
                options = {"pass_fds": [self.listener.fileno()], "stdout": output, "stderr": output}
                parent = self.spawn(self.address, *command, env=self.env, start_new_session=True, **options)
            try:
                start(form)
                until(started.exists)
                self.assert_held(self.other, "k")
                parent.send_signal(how)
                if notice:
                    until(lambda: notice in log.read_text())
                    self.assert_held(self.other, "k")
                    finish.touch()
                parent.wait(PATIENCE)
                self.assertFalse(self.other.holders("k"), f"{form}: {log.read_text()}")
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(parent.pid, signal.SIGKILL)

    def request(self, form: str) -> None:
        connection = socket.create_connection(self.listener.getsockname())
        self.addCleanup(connection.close)
        connection.sendall(f"GET /{form} HTTP/1.0\r\n\r\n".encode())

    def gunicorn(self, worker: str, how: signal.Signals, notice: str | None = None) -> None:
        command = f"-m gunicorn -k {worker} -b fd://{self.listener.fileno()} stopping_service"
        self.check(command.split(), self.request, how, notice)

    def test_gunicorn_graceful(self) -> None:
        for worker in ("sync", "gthread", "gevent"):
            self.gunicorn(worker, signal.SIGTERM, "Handling signal: term")

    def test_gunicorn_sync_quick(self) -> None:
        self.gunicorn("sync", signal.SIGQUIT)

    def test_gunicorn_gevent_quick(self) -> None:
        self.gunicorn("gevent", signal.SIGQUIT)

    def celery(self, how: signal.Signals, notice: str | None = None) -> None:
        def start(form: str) -> None:
            self.run_program(self.address, f"from stopping_service import hold; hold.delay({form!r})", **self.env)

        command = "-m celery -A stopping_service:celery worker -P prefork -c 1 -l critical"
        self.check(command.split(), start, how, notice)

    def test_celery_warm(self) -> None:
        self.celery(signal.SIGTERM, "Warm shutdown")

    def test_celery_cold(self) -> None:
        self.celery(signal.SIGQUIT)

    def test_uwsgi_graceful(self) -> None:
        command = ["-c", "import os, sys; os.execv(sys.argv[1], sys.argv[1:])"]
        command += [str(Path(sys.executable).with_name("uwsgi")), "--virtualenv", sys.prefix]
        command += f"--http-socket fd://{self.listener.fileno()} --master --enable-threads --need-app".split()
        command += ["--module", "stopping_service"]
        command += ["--hook-master-start", f"unix_signal:{signal.SIGTERM.value} gracefully_kill_them_all"]
        self.check(command, self.request, signal.SIGTERM, "Gracefully killing worker")
