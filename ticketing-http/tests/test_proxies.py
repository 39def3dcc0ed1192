"""The manual's proxy configurations, and the proxies' defaults, against real nginx and HAProxy."""

import contextlib
import http.client
import http.server
import itertools
import json
import re
import signal
import threading
import time
import unittest
import uuid
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, ClassVar

from deployment import (
    ADMIN,
    CLIENT,
    HEADERS,
    HOST,
    HTTP,
    PROXY,
    ROOT,
    SECRET,
    TIMEOUT,
    Deployment,
    documented,
    eventually,
    replaced,
)
from local_nodes import freeze

NGINX, HAPROXY, DEFAULT_NGINX, DEFAULT_HAPROXY = range(PROXY, PROXY + 4)
LEASE = 15
# Longer than the default timeouts of nginx (60 s) and of Debian's HAProxy (50 s).
LONG_WAIT = 65


class Callers(contextlib.ExitStack):
    """Holders and waiters that follow the manual, each on its own thread."""

    def __init__(self, site: Deployment) -> None:
        super().__init__()
        self.site = site
        self.threads = self.enter_context(ThreadPoolExecutor(max_workers=64))
        self.finishing, self.closed = threading.Event(), threading.Event()
        self.callback(self.closed.set)
        self.callback(self.finishing.set)
        # The ports that returned a network error or an error page.
        self.failed: set[int] = set()

    def post(self, port: int, operation: str, body: dict[str, Any]) -> Any:
        assert not self.closed.is_set()
        try:
            with contextlib.closing(self.site.connect(port)) as connection:
                connection.request("POST", f"/v1/{operation}", json.dumps(body), HEADERS)
                return json.load(connection.getresponse())
        except (OSError, ValueError, http.client.HTTPException):
            self.failed.add(port)
            time.sleep(0.2)
            return {"code": "unknown", "definite": False}

    def repeat(self, port: int, operation: str, **body: Any) -> Any:
        """Repeats a request until its outcome is definite."""
        while (reply := self.post(port, operation, body)).get("definite") is False:
            body |= {name: reply[name] for name in ("wait", "position") if name in reply}
        return reply

    def hold(self, port: int, key: str) -> Future[None]:
        """Takes a lock and renews it until `finishing` is set. The future fails if the deadline ever passes."""
        hold = {"key": key, "request_id": str(uuid.uuid4())}
        token = self.repeat(port, "acquire", **hold, lease=LEASE, wait=60)["token"]

        def renew() -> None:
            deadline = time.monotonic() + LEASE
            while not self.finishing.wait(1):
                sent = time.monotonic()
                reply = self.post(port, "renew", hold | {"token": token, "lease": LEASE})
                assert time.monotonic() < deadline and reply.get("code") != "not_held", f"{key} was lost: {reply}"
                if "valid_for" in reply:
                    deadline = sent + reply["waited"] + reply["valid_for"]
            self.repeat(port, "release", **hold, token=token)

        return self.threads.submit(renew)

    def queue(self, port: int, key: str, *, poll: int | None) -> list[Future[int]]:
        """Queues three waiters in order. Each releases the lock when it gets it, and returns its token."""

        def wait() -> int:
            held = self.repeat(port, "acquire", key=key, wait=600, poll=poll, lease=LEASE, request_id=str(uuid.uuid4()))
            assert "token" in held, held
            self.repeat(port, "release", key=key, token=held["token"])
            return int(held["token"])

        waiters = []
        for count in (1, 2, 3):
            waiters.append(self.threads.submit(wait))
            self.site.await_waiters(key, count)
        return waiters

    def finish(self, holders: list[Future[None]]) -> None:
        self.finishing.set()
        for holder in holders:
            holder.result(TIMEOUT)


class FailingNode(http.server.BaseHTTPRequestHandler):
    """Passes health checks, and fails each request as its key specifies, as if after executing it."""

    # The port and the body of each request.
    received: ClassVar[list[tuple[int, bytes]]] = []

    @classmethod
    def start_three(cls, site: Deployment) -> None:
        cls.received.clear()
        for node in (1, 2, 3):
            server = site.enter_context(http.server.ThreadingHTTPServer((HOST, HTTP + node), cls))
            threading.Thread(target=server.serve_forever, daemon=True).start()
            site.callback(server.shutdown)

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.received.append((self.connection.getsockname()[1], body))
        if b"unavailable" in body:
            self.send_error(503)
        elif b"frozen" in body:
            self.rfile.read()

    def log_message(self, *_: Any) -> None:
        pass


class Proxies(unittest.TestCase):
    def test_these_tests_cover_every_configuration_in_the_manual(self) -> None:
        pages = [
            *ROOT.glob("*.md"),
            *(page for top in ("docs", "deploy", "examples") for page in ROOT.glob(f"{top}/**/*.md")),
        ]
        found = [(page.name, proxy) for page in pages for proxy in re.findall("```(nginx|haproxy)", page.read_text())]
        self.assertCountEqual(
            found, [("http-api.md", "nginx"), ("http-api.md", "haproxy"), ("deploying.md", "haproxy")]
        )

    def test_waits_outlast_the_timeouts_while_holders_renew(self) -> None:
        with Deployment() as site, Callers(site) as callers:
            site.start(3)
            site.start_nginx(tuned=False, port=DEFAULT_NGINX)
            site.start_haproxy(tuned=False, port=DEFAULT_HAPROXY)
            # The second pair serves callers without `poll`, whose waits time out on every node.
            polled = [NGINX, HAPROXY, DEFAULT_NGINX, DEFAULT_HAPROXY]
            unpolled = [NGINX + 10, HAPROXY + 10]
            for nginx, haproxy in (polled[:2], unpolled):
                site.start_nginx(tuned=True, port=nginx)
                site.start_haproxy(tuned=True, port=haproxy)
            holders = [callers.hold(port, f"k{port}") for port in polled + unpolled]
            queues = {
                port: callers.queue(port, f"k{port}", poll=20 if port in polled else None) for port in polled + unpolled
            }
            time.sleep(LONG_WAIT)
            self.assertFalse(callers.failed.intersection(polled))
            callers.finish(holders)
            for port, waiters in queues.items():
                tokens = [waiter.result(TIMEOUT) for waiter in waiters]
                if port in polled:
                    self.assertEqual(tokens, sorted(tokens), f"the waiters on port {port} lost their order")

    def test_a_watch_outlasts_the_timeout_of_short_requests(self) -> None:
        with Deployment() as site, Callers(site) as callers:
            site.start(3)
            site.start_nginx(tuned=True, port=NGINX)
            site.start_haproxy(tuned=True, port=HAPROXY)
            version = callers.repeat(NGINX, "watch", key="k")["version"]
            body = {"key": "k", "version": version, "wait": 10}
            for watch in [callers.threads.submit(callers.post, port, "watch", body) for port in (NGINX, HAPROXY)]:
                self.assertEqual(watch.result(TIMEOUT).get("version"), version)

    def test_a_waiter_that_has_left_does_not_keep_the_lock(self) -> None:
        with Deployment() as site, Callers(site) as callers:
            site.start(3)
            site.start_nginx(tuned=True, port=NGINX)
            site.start_haproxy(tuned=True, port=HAPROXY)
            site.start_haproxy(tuned=False, port=DEFAULT_HAPROXY)
            for port, poll in ((NGINX, None), (HAPROXY, None), (DEFAULT_HAPROXY, 40)):
                key = f"k{port}"
                held = callers.repeat(port, "acquire", key=key, lease=250, wait=60)
                request = {"key": key, "wait": 600, "lease": 250, "poll": poll, "request_id": str(uuid.uuid4())}
                with contextlib.closing(site.connect(port)) as departed:
                    departed.request("POST", "/v1/acquire", json.dumps(request), HEADERS)
                    site.await_waiters(key, 1)
                time.sleep(6)
                waiters = site.call(ADMIN + site.leader(), f"/api/locks/{key}")["waiters"]
                self.assertEqual(waiters, int(port == DEFAULT_HAPROXY), "only default HAProxy hides a disconnect")
                callers.repeat(port, "release", key=key, token=held["token"])
                self.assertIn("token", site.call(port, "/v1/acquire", key=key, wait=20))

    def test_holders_and_waiters_survive_a_killed_or_frozen_node(self) -> None:
        for how, is_leader, tls in (
            (signal.SIGKILL, True, True),
            (signal.SIGSTOP, True, False),
            (signal.SIGSTOP, False, False),
        ):
            with self.subTest(how=how, is_leader=is_leader), Deployment(tls=tls) as site, Callers(site) as callers:
                site.start(3)
                # The poll and its timeout are scaled down to shorten the test.
                site.start_nginx(tuned=True, port=NGINX, acquire_timeout=5)
                site.start_haproxy(tuned=True, port=HAPROXY, acquire_timeout=5)
                holders = [callers.hold(port, f"k{port}") for port in (NGINX, HAPROXY)]
                waiters = [waiter for port in (NGINX, HAPROXY) for waiter in callers.queue(port, f"k{port}", poll=3)]
                leader = site.leader()
                site.nodes.pop(leader if is_leader else leader % 3 + 1).send_signal(how)
                time.sleep(LEASE + 5)
                self.assertFalse(any(waiter.done() for waiter in waiters))
                callers.finish(holders)
                self.assertEqual(len({waiter.result(TIMEOUT) for waiter in waiters}), len(waiters))

    def test_a_release_or_advance_that_may_have_been_executed_is_not_resent(self) -> None:
        with Deployment() as site, Callers(site) as callers:
            FailingNode.start_three(site)
            site.start_nginx(tuned=True, port=NGINX)
            site.start_haproxy(tuned=True, port=HAPROXY)

            def copies(port: int, route: str, body: dict[str, Any]) -> int:
                FailingNode.received.clear()
                callers.post(port, route, body)
                return len(FailingNode.received)

            for port, failure in itertools.product((NGINX, HAPROXY), ("killed", "unavailable", "frozen")):
                with self.subTest(port=port, failure=failure):
                    hold = {"key": failure, "token": port}
                    batch = {"operations": [hold | {"op": "renew"}] * 250 + [hold | {"op": "release"}]}
                    for route, body in (("release", hold), ("advance", hold), ("batch", batch)):
                        self.assertEqual(copies(port, route, body), 1, route)
            for port in (NGINX, HAPROXY):
                self.assertGreater(copies(port, "renew", {"key": "killed"}), 1)
            self.assertGreater(copies(HAPROXY, "batch", {"operations": [{"op": "renew", "key": "killed"}]}), 1)

    def test_callers_that_do_not_retry_wait_through_restarts_of_both_followers(self) -> None:
        for how in (signal.SIGTERM, signal.SIGKILL):
            with self.subTest(how=how), Deployment() as site, Callers(site) as callers:
                site.start(3)
                # On a slow machine, the restarts could outlast the proxies' timeout.
                site.start_nginx(tuned=True, port=NGINX, acquire_timeout=TIMEOUT)
                site.start_haproxy(tuned=True, port=HAPROXY, acquire_timeout=TIMEOUT)
                held = callers.repeat(NGINX, "acquire", key="k", lease=250, wait=60)
                version = callers.repeat(NGINX, "watch", key="other")["version"]
                ports = (NGINX, HAPROXY) * 15
                watches = [site.send(port, "/v1/watch", key="other", version=version, wait=TIMEOUT) for port in ports]
                wait = {"key": "k", "shared": True, "wait": TIMEOUT}
                acquires = [site.send(port, "/v1/acquire", **wait, request_id=str(uuid.uuid4())) for port in ports]
                site.await_waiters("k", len(ports))
                for follower in site.nodes.keys() - {site.leader()}:
                    site.stop(follower, how)
                    site.start_node(follower)
                    site.await_ready()
                callers.repeat(NGINX, "release", key="k", token=held["token"])
                callers.repeat(NGINX, "acquire", key="other", wait=60)
                for port, acquire, watch in zip(ports, acquires, watches):
                    self.assertIn("token", acquire(), port)
                    self.assertIn("version", watch(), port)

    def test_a_long_poll_with_a_position_outlasts_its_follower(self) -> None:
        for how in (signal.SIGTERM, signal.SIGKILL):
            with self.subTest(how=how), Deployment() as site, Callers(site) as callers:
                site.start(3)
                site.start_nginx(tuned=True, port=NGINX)
                site.start_haproxy(tuned=True, port=HAPROXY)
                held = callers.repeat(NGINX, "acquire", key="k", lease=250, wait=60)
                ports = (NGINX, HAPROXY) * 6
                waits = [{"key": "k", "shared": True, "wait": 600, "request_id": str(uuid.uuid4())} for _ in ports]
                polls = [site.send(NGINX, "/v1/acquire", **wait, poll=3) for wait in waits]
                for wait, poll in zip(waits, polls):
                    wait["position"] = poll()["position"]
                # Once the first polls have left the queue, its length shows that the second ones have arrived.
                site.await_waiters("k", 0)
                polls = [site.send(port, "/v1/acquire", **wait, poll=25) for port, wait in zip(ports, waits)]
                site.await_waiters("k", len(ports))
                site.stop(site.leader() % 3 + 1, how)
                callers.repeat(NGINX, "release", key="k", token=held["token"])
                for port, poll in zip(ports, polls):
                    reply = poll()
                    self.assertTrue("token" in reply or reply["code"] == "still_waiting", (port, reply))

    def test_the_lines_for_full_nodes_limit_the_copies_of_a_refused_acquire(self) -> None:
        with Deployment() as site, Callers(site) as callers:
            FailingNode.start_three(site)
            site.limits_resends = True
            site.start_nginx(tuned=True, port=NGINX)
            site.start_haproxy(tuned=True, port=HAPROXY)
            for port, body, copies in (
                (NGINX, {"key": "unavailable"}, 2),
                (HAPROXY, {"key": "unavailable", "position": "0" * 32}, 1),
                (HAPROXY, {"key": "unavailable"}, 4),
                (HAPROXY, {"key": "position", "label": "unavailable"}, 4),
            ):
                FailingNode.received.clear()
                callers.post(port, "acquire", body)
                self.assertEqual(len(FailingNode.received), copies, (port, body))

    def test_nginx_sends_no_batch_to_a_node_that_has_not_answered_the_last(self) -> None:
        with Deployment() as site, Callers(site) as callers:
            FailingNode.start_three(site)
            site.start_nginx(tuned=True, port=NGINX)
            site.send(NGINX, "/v1/batch", key="frozen")
            eventually(lambda: FailingNode.received)
            for _ in range(3):
                callers.post(NGINX, "batch", {"key": "unavailable"})
            frozen, *later = (port for port, _ in FailingNode.received)
            self.assertEqual((len(later), later.count(frozen)), (3, 0))

    def test_a_release_passes_a_node_that_refuses_connections(self) -> None:
        with Deployment() as site, Callers(site) as callers:
            site.start(1)
            site.start_nginx(tuned=True, port=NGINX)
            site.start_haproxy(tuned=True, port=HAPROXY)
            for port in (NGINX, HAPROXY) * 3:
                token = callers.repeat(port, "acquire", key="k", wait=60)["token"]
                self.assertEqual(callers.post(port, "release", {"key": "k", "token": token}), {"released": True})

    def test_a_full_batch_and_an_advance_get_past_a_frozen_node(self) -> None:
        with Deployment() as site, Callers(site) as callers:
            site.start(3)
            site.start_nginx(tuned=True, port=NGINX)
            site.start_haproxy(tuned=True, port=HAPROXY)
            hold = {"key": "job", "request_id": str(uuid.uuid4())}
            hold["token"] = callers.repeat(NGINX, "acquire", **hold, lease=250, wait=60)["token"]
            frozen = site.nodes[site.leader() % 3 + 1]
            freeze(frozen)

            def use(port: int, number: int) -> None:
                acquires = [
                    {"op": "acquire", "key": f"{port}/{number}/{index:03}", "wait": 60, "request_id": str(uuid.uuid4())}
                    for index in range(128)
                ]
                batch = {"operations": acquires}
                self.assertGreater(len(json.dumps(batch)), 13_000)
                # nginx leaves the repeat of a batch to the caller.
                reply = callers.repeat(port, "batch", **batch) if port == NGINX else callers.post(port, "batch", batch)
                results = reply.get("results", [])
                self.assertEqual([it["request_id"] for it in results], [it["request_id"] for it in acquires])
                self.assertGreaterEqual(callers.repeat(port, "advance", **hold, number=number)["number"], number)

            # Round robin sends some of these to the frozen node before a health check can remove it.
            for call in [callers.threads.submit(use, port, n) for port in (NGINX, HAPROXY) for n in range(1, 7)]:
                call.result(TIMEOUT)

    def test_a_job_behind_the_tcp_configuration_survives_a_killed_leader(self) -> None:
        config = replaced(documented("deploying.md", "haproxy"), "127.0.0.1:5225", f"{HOST}:{PROXY}")
        config = replaced(config, " check-ssl .*", "")
        config = replaced(
            config,
            r"10\.0\.0\.(\d):5225 port 5226",
            lambda match: f"{HOST}:{CLIENT + int(match[1])} port {ADMIN + int(match[1])}",
        )
        with Deployment() as site:
            site.start(3)
            site.run_haproxy(PROXY, config)
            command = f"ticketing run --server {HOST}:{PROXY} --renew --lease {LEASE} --wait 60 k -- sh -c".split()
            job = site.spawn("job", [*command, f"touch started; sleep {LEASE + 5}"], TICKETING_SECRET=SECRET)
            eventually((site.dir / "started").exists)
            lock = site.call(ADMIN + site.leader(), "/api/locks/k")
            self.assertTrue(lock["peer"] or lock.get("via") == "follower", lock)
            site.stop(site.leader())
            self.assertEqual(job.wait(TIMEOUT), 0)
