"""The programs in examples/http, against a cluster behind nginx."""

import json
import subprocess
import tempfile
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer

from deployment import ADMIN, CLIENT, HOST, PROXY, ROOT, SECRET, TIMEOUT, Deployment, eventually

EXAMPLES = ROOT / "examples/http"
VARIABLES = {"TICKETING_URL": f"http://{HOST}:{PROXY}", "TICKETING_SECRET": SECRET}
LEASE = 15


class Curl(unittest.TestCase):
    def test_it_polls_with_its_position_and_outlasts_a_busy_renewal(self) -> None:
        requests = []
        replies = {
            "/v1/acquire": [
                (409, {"code": "still_waiting", "definite": False, "wait": 40, "position": "p"}),
                (200, {"token": 7, "waited": 0, "valid_for": LEASE * 2 / 3 - 1}),
            ],
            "/v1/renew": [(429, {"code": "busy", "definite": True}), (200, {"waited": 0, "valid_for": 250})],
            "/v1/cancel": [(200, {"cancelled": "hold"})],
        }

        class Scripted(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                requests.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                status, body = replies[self.path].pop(0)
                self.send_response(status)
                self.end_headers()
                self.wfile.write(json.dumps(body).encode())

        with Deployment() as site, HTTPServer((HOST, PROXY), Scripted) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            code = site.spawn("work", [f"{EXAMPLES}/lock.sh", "k", "60", "5"], **VARIABLES).wait(TIMEOUT)
            server.shutdown()
            self.assertEqual(code, 0)
        self.assertFalse(any(replies.values()), replies)
        self.assertEqual([(sent["poll"], sent.get("position")) for sent in requests[:2]], [(20, None), (20, "p")])


class Examples(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        build = cls.enterClassContext(tempfile.TemporaryDirectory())
        subprocess.run(["go", "build", "-o", f"{build}/lock", EXAMPLES / "lock.go"], check=True)
        subprocess.run(["javac", "-Xlint", "-Werror", "-d", build, EXAMPLES / "Lock.java"], check=True)
        cls.programs = {
            "curl": [f"{EXAMPLES}/lock.sh"],
            "go": [f"{build}/lock"],
            "java": ["java", "-cp", build, "Lock"],
            "node": ["node", f"{EXAMPLES}/lock.mjs"],
        }

    def start_all(self, site, *, wait, work, key=None):
        """Starts each example, by default on its own key. All append their work to one file."""
        return [
            site.spawn("work", [*command, key or name, str(wait), str(work)], **VARIABLES)
            for name, command in self.programs.items()
        ]

    def tokens(self, site):
        return [int(line.split()[-1]) for line in (site.dir / "work.out").read_text().splitlines()]

    def await_holders(self, site, count):
        eventually(lambda: len(set(self.tokens(site))) >= count)

    def assert_exit(self, processes, code):
        self.assertEqual([process.wait(TIMEOUT) for process in processes], [code] * len(processes))

    def test_they_contend_with_a_tcp_client_while_leaders_are_killed(self):
        key = 'jobs/"a"\\b'
        servers = ",".join(f"{HOST}:{CLIENT + node}" for node in (1, 2, 3))
        script = "for _ in 1 2 3 4 5; do echo $TICKETING_FENCE; sleep 0.4; done"
        tcp = ["ticketing", "run", "--server", servers, "--renew", "--wait=200", key, "--", "sh", "-c", script]
        for tuned in (False, True):
            with self.subTest(tuned=tuned), Deployment() as site:
                site.start(3)
                site.start_nginx(tuned=tuned)
                running = []
                for _ in range(2):
                    running += self.start_all(site, key=key, wait=200, work=2)
                    running.append(site.spawn("work", tcp, TICKETING_SECRET=SECRET))
                for holders in (2, 5, 8):
                    self.await_holders(site, holders)
                    site.replace_leader()
                self.assert_exit(running, 0)
                tokens = self.tokens(site)
                self.assertEqual(tokens, sorted(tokens), "two holders overlapped")
                self.assertEqual(len(set(tokens)), len(running))
                self.assertIn("token", site.call(PROXY, "/v1/acquire", key=key), "the lock was orphaned")

    def test_they_renew_through_a_failover_and_stop_when_the_lock_is_broken(self):
        with Deployment() as site:
            site.start(3)
            site.start_nginx(tuned=True)
            running = self.start_all(site, wait=60, work=600)
            self.await_holders(site, len(running))
            site.replace_leader()
            time.sleep(LEASE)
            self.assert_exit(self.start_all(site, wait=1, work=1), 75)
            admin = ADMIN + site.leader()
            for key, process in zip(self.programs, running):
                self.assertIsNone(process.poll())
                site.call(admin, f"/api/locks/{key}/break", token=site.call(admin, f"/api/locks/{key}")["token"])
            self.assert_exit(running, 80)

    def test_they_stop_by_the_deadline_when_the_server_is_gone(self):
        with Deployment() as site:
            site.start(1)
            site.start_nginx(tuned=True)
            running = self.start_all(site, wait=60, work=600)
            self.await_holders(site, len(running))
            site.stop(1)
            time.sleep(LEASE)
            steps = self.tokens(site)
            self.assert_exit(running, 80)
            self.assertEqual(self.tokens(site), steps)
