"""An outage is logged even if every caller gives up early, and healthy use is not."""

from __future__ import annotations

import asyncio
import time
import unittest
from collections.abc import Iterator
from functools import partial
from typing import Callable
from unittest import mock

from support import PATIENCE, TERMS, ServerTest
from test_extension import POSITION, Network, Request

from ticketing_client import AcquireError, AsyncClient, Client, Unavailable
from ticketing_client._broker import Broker
from ticketing_client._channel import State
from ticketing_client._config import Config
from ticketing_client._driver import Driver
from ticketing_client._frames import GRANT
from ticketing_client._requests import Acquire, Link, Query
from ticketing_client._terms import Terms

NO_LEADER = "c:1: node is not serving requests (no_leader)"


class Cluster(Network):
    """Three nodes on which another client holds the key. Like the driver, it runs the broker after every input."""

    def __init__(self, is_base: bool = False) -> None:
        self.dead = ""  # the nodes that refuse connections
        self.error = b""  # the reply of the other nodes to every request
        self.waiters: list[Request] = []
        self.has_input = False
        super().__init__("abc", base="abc" if is_base else "", sharing="" if is_base else "abc")
        self.serve = self.answer

    def flush(self) -> None:
        self.frozen = self.dead
        self.has_input = True
        while self.has_input:
            self.has_input = False
            self.broker.handle_timeout(self.now)
            super().flush()
            for link in self.broker.links:
                if link.host in self.dead and link.state is not State.WAITING:
                    self.broker.handle_end(self.now, link, "connection refused")
                    self.has_input = True

    def _receive(self, link: Link, data: bytes) -> None:
        if link.is_extended:
            super()._receive(link, data)
        elif link.host not in self.dead:
            self.serve(Request(link, data[:1].decode(), link.session, data[3:11]))

    def reply(self, request: Request, op: str, payload: bytes = b"") -> None:
        self.has_input = True
        if request.link.is_extended:
            super().reply(request, op, payload)
        elif request.link.state is State.READY and request.link.session == request.id and op != "Q":
            body = payload if op in "EM" else request.payload + b"k"
            self.broker.handle_data(self.now, request.link, op.encode() + body + b"\n")

    def answer(self, request: Request) -> None:
        if self.error:
            self.reply(request, "E", self.error)
        elif request.op == "C":
            self.waiters.clear()
            self.reply(request, "C", b"\1")
        else:
            self.waiters.append(request)
            self.reply(request, "Q", POSITION)

    def pause(self, seconds: float) -> None:
        self.advance(self.now + seconds)

    def cancelled_call(self, deadline: float = 0.5) -> None:
        """Acquires as an asyncio task does under a timeout."""
        acquire = self.acquire(wait=60)
        self.pause(deadline)
        self.broker.cancel(self.now, acquire)

    def timed_out_call(self) -> None:
        """Acquires as a blocking caller does with a short wait."""
        self.acquire(wait=1)
        self.pause(0.99)
        self.time_out_waiters()
        self.pause(0.02)

    def time_out_waiters(self) -> None:
        self.flush()
        while self.waiters:
            self.reply(self.waiters.pop(), "T")
        self.flush()

    def kill(self, nodes: str) -> None:
        self.flush()
        self.dead = nodes
        self.waiters.clear()
        self.flush()

    def outage(self, call: Callable[[], None], seconds: float) -> None:
        """Stops every node, and makes calls for at least `seconds`, with an idle client between them."""
        self.kill("abc")
        end = self.now + seconds
        while self.now < end:
            call()
            self.pause(0.1)
        self.dead = ""


class Simulated(unittest.TestCase):
    def clusters(self) -> Iterator[tuple[Cluster, Callable[[], None]]]:
        for is_base in (False, True):
            for style in (Cluster.cancelled_call, Cluster.timed_out_call):
                net = Cluster(is_base)
                yield net, partial(style, net)

    def assert_only_a_lasting_outage_is_logged(self, net: Cluster, call: Callable[[], None]) -> None:
        self.assertEqual(list(net.broker.warnings), [])
        net.outage(call, 4)
        self.assertEqual(["connection refused" in line for line in net.broker.warnings], [True])

    def test_outage_across_short_calls_is_logged_once_a_minute(self) -> None:
        for net, call in self.clusters():
            net.outage(call, 130)
            self.assertEqual(["c:1: connection refused" in line for line in net.broker.warnings], [True] * 3)

    def test_timeouts_on_a_held_key_are_not_logged(self) -> None:
        for net, call in self.clusters():
            for _ in range(20):
                call()
                net.pause(0.1)
            self.assert_only_a_lasting_outage_is_logged(net, call)

    def test_short_failovers_with_a_reply_between_them_are_not_logged(self) -> None:
        for net, call in self.clusters():
            for _ in range(3):
                net.error = b"no_leader"
                for _ in range(3):
                    net.cancelled_call()
                net.error = b""
                net.timed_out_call()
            self.assert_only_a_lasting_outage_is_logged(net, call)

    def test_reply_ends_the_count_of_a_client_that_is_never_idle(self) -> None:
        for net, call in self.clusters():
            for _ in range(3):
                net.error = b"no_leader"
                net.acquire()
                net.pause(1.5)
                net.error = b""
                net.pause(0.3)
                net.reply(net.waiters.pop(), "T")
            net.flush()
            self.assert_only_a_lasting_outage_is_logged(net, call)

    def test_short_outages_over_a_minute_apart_are_not_logged(self) -> None:
        for net, call in self.clusters():
            for _ in range(3):
                net.outage(call, 1)
                net.pause(61)
            self.assert_only_a_lasting_outage_is_logged(net, call)

    def test_queued_base_waiter_ends_the_count_without_a_reply(self) -> None:
        net = Cluster(is_base=True)
        for _ in range(3):
            net.outage(net.cancelled_call, 1)
            net.pause(5)
            for _ in range(6):
                net.cancelled_call()
        self.assert_only_a_lasting_outage_is_logged(net, net.cancelled_call)

    def test_survivor_without_a_quorum_is_named_although_it_is_listed_last(self) -> None:
        for is_base in (False, True):
            for gap in (0, 0.1, 5):
                with self.subTest(is_base=is_base, gap=gap):
                    net = Cluster(is_base)
                    net.kill("ab")
                    net.error = b"no_leader"
                    for _ in range(8):
                        net.cancelled_call(0.5)
                        if gap:
                            net.pause(gap)
                    self.assertEqual([NO_LEADER in line for line in net.broker.warnings], [True])

    def test_redirect_is_the_cause_of_a_timeout_until_every_node_is_down(self) -> None:
        for is_base in (False, True):
            for dead, cause in (("ab", "no_leader"), ("abc", "connection refused")):
                with self.subTest(is_base=is_base, dead=dead):
                    net = Cluster(is_base)
                    net.error = b"no_leader"
                    net.acquire(wait=10)
                    net.pause(1)
                    net.kill(dead)
                    net.pause(20)
                    [error] = net.outcomes
                    self.assertIsInstance(error, Unavailable)
                    self.assertIn(cause, str(error))

    def test_busy_renewal_is_logged_although_an_outage_just_was(self) -> None:
        net = Cluster()
        self.assert_only_a_lasting_outage_is_logged(net, net.cancelled_call)
        net.acquire(auto_renew=True)
        net.pause(5)
        net.reply(net.waiters.pop(), "A", GRANT.pack(7, 0))
        net.serve = lambda request: net.reply(request, "B")
        net.pause(20)
        self.assertEqual(["the server is busy" in line for line in net.broker.warnings], [False, True])

    def test_other_replies_do_not_hide_a_waiter_that_a_full_leader_refuses(self) -> None:
        net = Cluster()
        refusal = ("E", b"too_many_connections")
        net.serve = lambda request: net.reply(request, *(("R",) if request.op == "R" else refusal))
        acquire = net.acquire()
        for token in range(1, 20):
            net.broker.release(net.now, b"other", token, net.outcomes.append)
            net.pause(0.2)
        self.assertIn("--max-connections", net.broker.warnings.pop())
        net.broker.cancel(net.now, acquire)
        net.flush()
        self.assert_only_a_lasting_outage_is_logged(net, net.cancelled_call)

    def test_other_replies_do_not_hide_a_query_that_keeps_failing(self) -> None:
        net = Cluster()
        queries: list[Request] = []
        net.serve = lambda request: queries.append(request) if request.op == "O" else net.reply(request, "R")
        net.broker.query(net.now, Query(b"k", net.now), net.outcomes.append)
        for token in range(1, 50):
            net.pause(0.1)
            net.broker.release(net.now, b"other", token, net.outcomes.append)
            net.flush()
            while queries:
                net.reply(queries.pop(), "E", b"too_many_connections")
        self.assertEqual(["--max-connections" in line for line in net.broker.warnings], [True])

    def test_redirects_of_a_rolling_restart_are_not_logged_on_the_base_protocol(self) -> None:
        net = Cluster(is_base=True)

        def redirect_to(leader: str, request: Request) -> None:
            if request.link.host == leader:
                net.answer(request)
            else:
                net.reply(request, "M", f"{leader}:1".encode())

        for leader in "bcabca":
            net.serve = partial(redirect_to, leader)
            net.timed_out_call()
            net.pause(3)
        self.assertEqual(len(net.outcomes), 6)
        net.serve = net.answer
        self.assert_only_a_lasting_outage_is_logged(net, net.cancelled_call)

    def test_quarantine_is_suggested_after_not_active(self) -> None:
        for is_base in (False, True):
            net = Cluster(is_base)
            net.error = b"not_active"
            net.acquire(wait=6)
            net.pause(8)
            for message in (str(net.outcomes[0]), net.broker.warnings[0]):
                self.assertIn("(not_active): the server may be starting, stopping or in quarantine", message)


class LateDriver(unittest.TestCase):
    """A driver in simulated time. It starts no thread, so it never connects."""

    def setUp(self) -> None:
        self.now = 0.0
        self.broker = Broker(0, Config([("127.0.0.1:1", "127.0.0.1", 1)]))
        patch = mock.patch.multiple("ticketing_client._driver", now=lambda: self.now, start_thread=mock.DEFAULT)
        patch.start()
        self.addCleanup(patch.stop)
        self.driver = Driver(self.broker)
        self.addCleanup(self.driver._stop)
        self.driver._start_job = mock.Mock()
        self.driver._log_warnings = mock.Mock()

    def resume(self) -> None:
        """Ends a poll that began at 0 s, in a process that was frozen until 30 s."""
        self.now = 30
        self.driver._serve(0)

    def serve_at(self, *times: float) -> None:
        for at in times:
            self.now = at
            self.driver._serve(at)

    def test_outage_counts_from_the_current_time(self) -> None:
        self.broker.acquire(Acquire(Terms.check("k", 0, 10, 30, 1, False), 30), lambda _: None)
        self.resume()
        self.serve_at(30, 31, 31.9)
        self.assertEqual(list(self.broker.warnings), [])
        self.serve_at(32)
        self.assertEqual(["no server available" in line for line in self.broker.warnings], [True])

    def test_deadlines_keep_the_time_before_the_poll(self) -> None:
        self.serve_at(0)
        self.resume()
        self.assertEqual({link.state for link in self.broker.links}, {State.CONNECTING})
        self.serve_at(30)
        self.assertEqual({link.state for link in self.broker.links}, {State.WAITING})


class Real(ServerTest):
    def check(self, client: Client | AsyncClient, call: Callable[[], object]) -> None:
        """Makes calls on a held key, and then stops the server."""
        with self.assertLogs("ticketing_client") as logs:
            for _ in range(3):
                call()
            self.assertEqual(logs.output, [])
            self.server.stop()
            deadline = time.monotonic() + PATIENCE
            while not logs.output and time.monotonic() < deadline:
                call()
                client._engine.driver.wake()  # so that the broker sees the client idle
                time.sleep(0.1)
        self.assertRegex(logs.output[0], "no server available.*connection refused")

    def serve_held_key(self) -> str:
        address = self.serve(address=self.dead_address())
        self.run_program(address, "import os; ticket = client.acquire('k', **TERMS); os._exit(0)")
        return address

    def test_blocking_calls_log_a_dead_server_but_not_a_held_key(self) -> None:
        client = self.client(self.serve_held_key())
        client.acquire("warm-up", **TERMS).release()
        self.check(client, partial(self.assertRaises, AcquireError, client.acquire, "k", min_work_budget=0, wait=1))

    def test_cancelled_tasks_log_a_dead_server_but_not_a_held_key(self) -> None:
        client = AsyncClient(self.serve_held_key(), secret_file=self.secret)
        self.addCleanup(lambda: asyncio.run(client.close()))

        async def warm_up() -> None:
            ticket = await client.acquire("warm-up", **TERMS)
            await ticket.release()

        async def call() -> None:
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(client.acquire("k", **TERMS), 1)

        asyncio.run(warm_up())
        self.check(client, lambda: asyncio.run(call()))
