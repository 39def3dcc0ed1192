"""The examples for curl and for the libraries in clients/, against a cluster behind nginx."""

import json
import re
import sys
import tempfile
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import libraries
from deployment import ADMIN, CLIENT, HOST, HTTP, PROXY, ROOT, SECRET, TIMEOUT, Deployment, eventually

EXAMPLES = ROOT / "examples/http"
VARIABLES = {"TICKETING_URL": f"http://{HOST}:{PROXY}", "TICKETING_SECRET": SECRET}
LEASE = 15
SERVERS = ",".join(f"{HOST}:{CLIENT + node}" for node in (1, 2, 3))
SHELL_WORK = "for _ in 1 2 3 4 5; do echo working in slot $TICKETING_SLOT with token $TICKETING_FENCE; sleep 0.4; done"
PYTHON_WORK = """
import os, sys, time
from ticketing_client import Client

options = {"min_work_budget": 0, "wait": 200, "auto_renew": True, "limit": int(sys.argv[2])}
with Client.from_env() as client, client.acquire(sys.argv[1], **options) as ticket:
    for _ in range(5):
        os.write(1, f"working in slot {ticket.slot} with token {ticket.token}\\n".encode())
        time.sleep(0.4)
"""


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
        cls.build = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.libraries = {
            "go": libraries.install_go(cls.build / "go"),
            "java": libraries.install_java(cls.build / "java"),
            "node": libraries.install_node(cls.build / "node"),
        }
        cls.programs = {"curl": [f"{EXAMPLES}/lock.sh"], **cls.libraries}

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

    def start_five_languages(self, site, name, key, limit):
        """Starts one contender per language. Rust and Python use TCP, and the others go through the proxy."""
        rust = ["ticketing", "run", "--renew", "--wait=200", f"--limit={limit}", key, "--", "sh", "-c", SHELL_WORK]
        python = [sys.executable, "-c", PYTHON_WORK, key, str(limit)]
        commands = [rust, python, *([*command, key, "200", "2", str(limit)] for command in self.libraries.values())]
        variables = {"TICKETING_SERVERS": SERVERS, "PYTHONPATH": str(ROOT / "ticketing-python/src"), **VARIABLES}
        return [site.spawn(name, command, **variables) for command in commands]

    def test_installed_libraries_take_a_lock(self):
        with Deployment() as site:
            site.start(1)
            url = f"http://{HOST}:{HTTP + 1}"
            commands = [[*command, "k", "60", "1"] for command in self.libraries.values()]
            commands.append(libraries.compile_typescript(self.build / "node", url, SECRET))
            variables = VARIABLES | {"TICKETING_URL": url}
            self.assert_exit([site.spawn("work", command, **variables) for command in commands], 0)
            self.assertEqual(len(set(self.tokens(site))), len(commands))
            self.assertIn("token", site.call(HTTP + 1, "/v1/acquire", keys=["k", "typescript"]))

    def test_five_languages_share_a_lock_and_a_semaphore_while_leaders_are_killed(self):
        key = 'jobs/"a"\\b'
        for tuned in (False, True):
            with self.subTest(tuned=tuned), Deployment() as site:
                site.start(3)
                site.start_nginx(tuned=tuned)
                locking, sharing = [], []
                for _ in range(2):
                    locking += self.start_five_languages(site, "work", key, 1)
                    locking.append(site.spawn("work", [*self.programs["curl"], key, "200", "2"], **VARIABLES))
                for holders in (2, 5, 8):
                    sharing += self.start_five_languages(site, "shared", "pool", 2)
                    self.await_holders(site, holders)
                    site.replace_leader()
                self.assert_exit(locking + sharing, 0)

                tokens = self.tokens(site)
                self.assertEqual(tokens, sorted(tokens), "two holders overlapped")
                self.assertEqual(len(set(tokens)), len(locking))
                slots = {}
                for slot, token in re.findall(r"slot (\d+) with token (\d+)", (site.dir / "shared.out").read_text()):
                    slots.setdefault(int(slot), []).append(int(token))
                self.assertEqual(slots.keys(), {0, 1})
                for tokens in slots.values():
                    self.assertEqual(tokens, sorted(tokens), "two holders of a slot overlapped")
                self.assertEqual(len({*slots[0], *slots[1]}), len(sharing))
                self.assertIn("token", site.call(PROXY, "/v1/acquire", keys=[key, "pool"]), "a lock was orphaned")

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
