"""A gunicorn, Celery or uWSGI worker that is stopped during its work releases its lock."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

from support import PATIENCE, ServerTest, until


class Stopping(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve()
        self.other = self.client(self.address)
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(self.listener.close)
        self.env = {"SERVICE_FILES": str(self.files), "HOME": str(self.files), "XDG_RUNTIME_DIR": str(self.files)}

    def check(self, command: list[str], start, how: signal.Signals, is_graceful: bool) -> None:
        """Signals the parent process during the work. Only a graceful stop lets the work finish."""
        pid = self.files / "pid"
        finish = self.files / "finish"
        for form in ("block", "scoped"):
            pid.unlink(missing_ok=True)
            finish.unlink(missing_ok=True)
            options = {"pass_fds": [self.listener.fileno()], "stdout": subprocess.DEVNULL, "start_new_session": True}
            parent = self.spawn(self.address, *command, env=self.env, **options)
            try:
                start(form)
                until(pid.exists)
                self.assert_held(self.other, "k")
                parent.send_signal(how)
                if is_graceful:
                    finish.touch()
                parent.wait(PATIENCE)
                self.assertFalse(self.other.holders("k"), form)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(parent.pid, signal.SIGKILL)

    def request(self, form: str) -> None:
        connection = socket.create_connection(self.listener.getsockname())
        self.addCleanup(connection.close)
        connection.sendall(f"GET /{form} HTTP/1.0\r\n\r\n".encode())

    def gunicorn(self, worker: str, how: signal.Signals, is_graceful: bool) -> None:
        command = f"-m gunicorn -k {worker} --log-level critical -b fd://{self.listener.fileno()} stopping_service"
        self.check(command.split(), self.request, how, is_graceful)

    def test_gunicorn_graceful(self) -> None:
        for worker in ("sync", "gthread", "gevent"):
            self.gunicorn(worker, signal.SIGTERM, is_graceful=True)

    def test_gunicorn_sync_quick(self) -> None:
        self.gunicorn("sync", signal.SIGQUIT, is_graceful=False)

    def test_gunicorn_gevent_quick(self) -> None:
        self.gunicorn("gevent", signal.SIGQUIT, is_graceful=False)

    def celery(self, how: signal.Signals, is_graceful: bool) -> None:
        def start(form: str) -> None:
            self.run_program(self.address, f"from stopping_service import hold; hold.delay({form!r})", **self.env)

        command = "-m celery -q -A stopping_service:celery worker -P prefork -c 1 -l critical"
        self.check(command.split(), start, how, is_graceful)

    def test_celery_warm(self) -> None:
        self.celery(signal.SIGTERM, is_graceful=True)

    def test_celery_cold(self) -> None:
        self.celery(signal.SIGQUIT, is_graceful=False)

    def test_uwsgi_graceful(self) -> None:
        command = ["-c", "import os, sys; os.execv(sys.argv[1], sys.argv[1:])"]
        command += [str(Path(sys.executable).with_name("uwsgi")), "--virtualenv", sys.prefix]
        command += f"--http-socket fd://{self.listener.fileno()} --master --enable-threads --need-app".split()
        command += ["--module", "stopping_service", "--logto", str(self.files / "log")]
        command += ["--hook-master-start", f"unix_signal:{signal.SIGTERM.value} gracefully_kill_them_all"]
        self.check(command, self.request, signal.SIGTERM, is_graceful=True)
