"""`with_lock` signals its work when the hold ends, releases only after the work, and reports every loss."""

from __future__ import annotations

import asyncio
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from support import LEASE, PATIENCE, TERMS, ServerTest, until
from test_extension import POSITION, Network
from test_processes import PATCH

from ticketing_client import AsyncClient, Client, Indeterminate, LockLost, Loss, Released, Timeout
from ticketing_client._frames import GRANT
from ticketing_client._holds import Hold
from ticketing_client._requests import Acquire
from ticketing_client._scope import scoped_acquires

LONG = {"wait": PATIENCE, "lease": LEASE}


class Blocking(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve(address=self.dead_address())
        self.locks, self.other = self.client(self.address), self.client(self.address)

    def test_result_or_error_is_passed_on_and_stragglers_are_stopped(self) -> None:
        with ThreadPoolExecutor() as threads:
            stragglers = []

            def work(ticket, stop, divisor=1):
                self.assertFalse(stop.is_set())
                self.assert_held(self.other, "k")
                stragglers.append(threads.submit(stop.wait, PATIENCE))
                return ticket.token // divisor

            self.assertGreater(self.locks.with_lock("k", work, **LONG), 0)
            with self.assertRaises(ZeroDivisionError):
                self.locks.with_lock("k", lambda *arguments: work(*arguments, 0), **LONG)
            self.assertEqual([straggler.result() for straggler in stragglers], [True, True])
        self.assertFalse(self.other.holders("k"))

    def test_loss_stops_the_work_and_carries_its_error(self) -> None:
        def work(ticket, stop):
            self.other.release("k", ticket.token)
            raise OSError(stop.wait(PATIENCE))

        with self.assertRaises(LockLost) as raised:
            self.locks.with_lock("k", work, wait=PATIENCE, lease=2)
        self.assertEqual(raised.exception.__cause__.args, (True,))

    def test_loss_that_only_the_release_finds_is_reported(self) -> None:
        with self.assertRaises(LockLost) as raised:
            self.locks.with_lock("k", lambda ticket, _: self.other.release("k", ticket.token), **LONG)
        self.assertIs(raised.exception.reason, Loss.NOT_HELD)

    def test_max_hold_stops_the_work(self) -> None:
        with self.assertRaises(LockLost) as raised:
            self.locks.with_lock("k", lambda _, stop: stop.wait(), max_hold=3, **LONG)
        self.assertIs(raised.exception.reason, Loss.MAX_HOLD)

    def test_interrupt_reaches_the_caller_and_the_loss_is_logged(self) -> None:
        def work(ticket, _):
            self.locks.release("k", ticket.token)
            raise KeyboardInterrupt

        with self.assertLogs("ticketing_client") as logs, self.assertRaises(KeyboardInterrupt):
            self.locks.with_lock("k", work, **LONG)
        self.assertIn("expired or was revoked", logs.output[0])

    def test_unconfirmed_release_is_not_a_loss(self) -> None:
        with mock.patch("ticketing_client._requests.RELEASE_TIMEOUT", 0.1):
            with mock.patch("ticketing_client._releases.RELEASE_TIMEOUT", 0.1):
                self.assertEqual(self.locks.with_lock("k", lambda *_: self.server.stop() or 7, **LONG), 7)
            self.serve(address=self.address)

    def test_close_stops_the_work_and_waits_for_its_release(self) -> None:
        has_started = threading.Event()

        def work(_, stop):
            has_started.set()
            stop.wait()
            self.assert_held(self.other, "k")

        with ThreadPoolExecutor() as threads, mock.patch("ticketing_client._broker.CLOSE_TIMEOUT", PATIENCE):
            call = threads.submit(self.locks.with_lock, "k", work, **LONG)
            has_started.wait()
            self.locks.close()
            self.assertFalse(self.other.holders("k"))
            self.assertEqual((call.exception().reason, call.exception().__cause__), (Loss.CLOSED, None))

    def test_lazy_work_is_refused(self) -> None:
        for work in (asyncio.sleep, lambda *_: (yield), lambda *_: asyncio.sleep(0), None):
            with self.assertRaises(TypeError):
                self.locks.with_lock("k", work, **LONG)

    # The server may take longer than the usual grace period to confirm the cancel.
    @mock.patch.object(Acquire, "answer_by", property(lambda acquire: acquire.deadline + PATIENCE))
    def test_short_wait_takes_a_free_key_and_names_the_holder_of_a_taken_one(self) -> None:
        self.assertEqual(self.locks.with_lock("k", lambda *_: 7, wait=1e-9), 7)
        with self.other.acquire("k", label="other", **TERMS), self.assertRaisesRegex(Timeout, "held by 'other'"):
            self.locks.with_lock("k", self.fail, wait=0.012)

    def test_short_wait_names_the_latest_holder(self) -> None:
        former = Timeout(blocker=mock.sentinel.former)
        latest, unexplained, unavailable = Timeout(blocker=mock.sentinel.latest), Timeout(), Timeout("down")
        for first, later, raised in (
            (former, latest, latest),
            (former, unexplained, former),
            (former, unavailable, former),
            (unavailable, latest, unavailable),
        ):
            with mock.patch.object(Client, "_claim", side_effect=[first, later]), self.assertRaises(Timeout) as error:
                self.locks.with_lock("k", self.fail, wait=4)
            self.assertIs(error.exception, raised)

    def test_greenlet_is_stopped(self) -> None:
        program = """
            import gevent
            def work(ticket, stop):
                gevent.spawn_later(0.01, client.release, "k", ticket.token)
                assert stop.wait(PATIENCE)
            with unittest.TestCase().assertRaises(LockLost) as raised:
                client.with_lock("k", work, wait=PATIENCE)
            assert raised.exception.__cause__ is None
        """
        self.run_program(self.address, program, PATCH)


class ShortWait(unittest.TestCase):
    def test_wait_outlasts_the_resume_period_of_a_new_leader(self) -> None:
        net = Network()
        request = net.queue(wait=1)
        net.advance(1.2)
        net.reply(request, "A", GRANT.pack(7, 0))
        self.assertEqual(net.kinds, [Hold])

    def test_wait_outlasts_an_election_and_continues_as_a_try(self) -> None:
        for op, payload, pause in (("I", b"", 0.5), ("E", b"no_leader", 0.1)):
            net = Network()
            net.acquire(wait=1)
            while net.now < 3:
                net.reply(net.take("A", after=pause), op, payload)
            request = net.take("A", after=pause)
            self.assertEqual(request.payload[22:24], b"\0\0")
            net.reply(request, "A", GRANT.pack(7, 0))
            self.assertEqual(net.kinds, [Hold])

    def test_wait_bounds_a_plain_acquire_on_a_silent_server(self) -> None:
        net = Network()
        net.acquire(wait=1)
        request = net.take("A")
        net.advance(2.01)
        self.assertEqual(net.kinds, [Indeterminate])
        net.reply(request, "A", GRANT.pack(7, 0))
        self.assertEqual(net.kinds, [Indeterminate])
        self.assertIn("C", [sent.op for sent in net.requests])

    def test_scoped_wait_outlasts_a_slow_commit(self) -> None:
        with mock.patch("ticketing_client._scope.now", return_value=0):
            _, queued = scoped_acquires("k", 0, 2, 30, None, None, None, False)
        net = Network()
        net.broker.acquire(queued, net.outcomes.append)
        request = net.take("A")
        net.advance(2.5)
        net.reply(request, "A", GRANT.pack(7, 0))
        self.assertEqual(net.kinds, [Hold])

    def test_every_wait_gives_a_silent_leader_as_long_as_a_try_does(self) -> None:
        for wait in (0, 0.5, 1, 1.5, 4, 5):
            with self.subTest(wait), mock.patch("ticketing_client._scope.now", return_value=0):
                first, *rest = scoped_acquires("k", 0, wait, 30, None, None, None, False)
                net = Network()
                net.broker.acquire(first, net.outcomes.append)
                request = net.take("A")
                net.advance(4.5)
                net.reply(request, "A", GRANT.pack(7, 0))
                self.assertEqual(net.kinds, [Hold])
                self.assertEqual([queued.deadline for queued in rest], [wait] * (0 < wait < 5))

    def test_try_comes_first_and_the_rest_is_cancelled_on_time(self) -> None:
        with mock.patch("ticketing_client._scope.now", return_value=0):
            attempt, queued = scoped_acquires("k", 0, 0.012, 30, None, None, None, False)
        self.assertEqual((attempt.terms.wait, attempt.deadline), (0, 5))
        net = Network()
        net.broker.acquire(queued, net.outcomes.append)
        net.reply(net.take("A"), "Q", POSITION)
        net.reply(net.take("C", after=0.012), "C", b"\1")
        self.assertEqual(net.kinds, [Timeout])


class Async(ServerTest):
    def check(self, test) -> None:
        async def main() -> None:
            address, self.has_started = self.serve(), asyncio.Event()
            self.other = self.client(address)
            async with AsyncClient(address, secret_file=self.secret) as client:
                await asyncio.wait_for(test(client), PATIENCE)
            until(lambda: not self.other.holders("k"))

        asyncio.run(main())

    async def start(self, client, cleanup, **options):
        async def work(ticket):
            self.ticket = ticket
            self.has_started.set()
            try:
                await asyncio.Future()
            finally:
                await cleanup()

        call = asyncio.create_task(client.with_lock("k", work, **{**LONG, **options}))
        await self.has_started.wait()
        return call

    async def still_held(self) -> None:
        await asyncio.sleep(0.05)
        self.assert_held(self.other, "k")

    def test_result_or_error_is_passed_on_and_stragglers_are_stopped(self) -> None:
        async def test(client):
            self.assertEqual(await client.with_lock("k", lambda _: asyncio.sleep(0, 7), **LONG), 7)
            stragglers = []

            async def work(ticket):
                stragglers.append(asyncio.create_task(ticket.wait_lost()))
                raise ZeroDivisionError

            with self.assertRaises(ZeroDivisionError):
                await client.with_lock("k", work, **LONG)
            self.assertIs(await stragglers[0], Loss.NOT_HELD)

        self.check(test)

    def test_loss_cancels_the_work_and_carries_its_error(self) -> None:
        async def fail():
            raise ZeroDivisionError

        async def test(client):
            call = await self.start(client, fail, lease=2)
            self.assertIs(self.other.release("k", self.ticket.token), Released.RELEASED)
            with self.assertRaises(LockLost) as raised:
                await call
            self.assertIsInstance(raised.exception.__cause__, ZeroDivisionError)

        self.check(test)

    def test_cancelled_call_holds_the_lock_until_the_work_has_ended(self) -> None:
        async def test(client):
            call = await self.start(client, self.still_held)
            call.cancel()
            await asyncio.wait([call])
            self.assertTrue(call.cancelled())
            self.assertFalse(self.other.holders("k"))

        self.check(test)

    def test_close_cancels_the_work_and_waits_for_its_release(self) -> None:
        async def test(client):
            call = await self.start(client, self.still_held)
            with mock.patch("ticketing_client._broker.CLOSE_TIMEOUT", PATIENCE):
                await client.close()
            self.assertFalse(self.other.holders("k"))
            with self.assertRaises(LockLost) as raised:
                await call
            self.assertEqual((raised.exception.reason, raised.exception.__cause__), (Loss.CLOSED, None))

        self.check(test)
