"""The manual's recipe for a leader with workers, on real Celery and gunicorn."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
from http.client import HTTPConnection
from typing import Any

from support import PACKAGE, PATIENCE, PROGRAM, ServerTest, stop_all, until

RECIPES = (PACKAGE.parent / "docs/recipes.md").read_text()
(RECIPE,) = re.findall(r"(?m)^ticketing run (.*) celery .*", RECIPES)


class Leaders(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.log = self.files / "log"
        self.worker = self.files / "worker"
        self.worker.touch()
        self.env = {
            **os.environ,
            **dict.fromkeys(("SERVICE_FILES", "HOME", "XDG_RUNTIME_DIR"), str(self.files)),
            "TICKETING_SERVERS": self.serve(),
            "TICKETING_SECRET_FILE": str(self.secret),
        }

    def lead(self, service: str, **options: Any) -> None:
        command = [PROGRAM, "run", "--renew", "--lease=15", *RECIPE.split(), sys.executable, "-um", *service.split()]
        with self.log.open("w") as log:
            self.leader = subprocess.Popen(
                command, env=self.env, stdout=log, stderr=log, start_new_session=True, **options
            )
        self.addCleanup(stop_all, self.leader)
        until(self.worker.read_text)

    def start_task(self) -> None:
        program = "import leader_service; leader_service.work.delay()"
        subprocess.run([sys.executable, "-c", program], env=self.env, check=True)
        self.lead("celery -A leader_service:celery worker -c 1")

    def start_request(self) -> HTTPConnection:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            connection = HTTPConnection(*listener.getsockname(), timeout=PATIENCE)
            self.addCleanup(connection.close)
            connection.request("GET", "/")
            # gunicorn must not kill its own worker before the test gives up.
            timeouts = "--timeout 600 --graceful-timeout 600"
            self.lead(f"gunicorn {timeouts} -b fd://{listener.fileno()} leader_service", pass_fds=[listener.fileno()])
        return connection

    def finish_after(self, number: int, acknowledgement: str) -> None:
        self.leader.send_signal(number)
        until(lambda: acknowledgement in self.log.read_text())
        (self.files / "finish").touch()

    def check_loss(self) -> None:
        self.server.stop()
        self.assertEqual(self.leader.wait(PATIENCE), 79, self.log.read_text())
        with self.assertRaises(ProcessLookupError):
            os.kill(int(self.worker.read_text()), 0)

    def test_a_celery_task_finishes_after_sigterm(self) -> None:
        self.start_task()
        self.finish_after(signal.SIGTERM, "Warm shutdown")
        self.leader.wait(PATIENCE)
        self.assertTrue((self.files / "finished").exists(), self.log.read_text())

    def test_a_gunicorn_request_finishes_after_sighup(self) -> None:
        connection = self.start_request()
        self.finish_after(signal.SIGHUP, "Hang up")
        self.assertEqual(connection.getresponse().status, 204)

    def test_a_lost_lock_stops_a_celery_worker(self) -> None:
        self.start_task()
        self.check_loss()

    def test_a_lost_lock_ends_a_warm_shutdown(self) -> None:
        self.start_task()
        self.leader.send_signal(signal.SIGTERM)
        until(lambda: "Warm shutdown" in self.log.read_text())
        self.check_loss()

    def test_a_lost_lock_stops_a_gunicorn_worker(self) -> None:
        self.start_request()
        self.check_loss()
