"""Scoped work is signalled a grace before its ticket's validity ends, and a delayed release is no loss."""

from __future__ import annotations

import asyncio
import unittest
from typing import Any
from unittest import mock

from relay import Relay
from support import PATIENCE, TERMS, until
from test_extension import Network, Request
from test_once import DONE, RAN, WAIT, OnceTest, after, fail, token

from ticketing_client import AsyncClient, InsufficientLease, LockLost, Loss, Unrecorded, UnsupportedDuration
from ticketing_client._base import BaseTicket
from ticketing_client._frames import GRANT
from ticketing_client._holds import Hold
from ticketing_client._requests import Acquire
from ticketing_client._runtime import now
from ticketing_client._scope import scoped_acquires

HALF: dict[str, Any] = {"wait": PATIENCE, "lease": 6, "grace": 3}


def start(lease: int = 10, budget: float = 0, grace: float | None = None, max_hold: float | None = None):
    """Returns a simulated network, and a hold whose work starts at time 0."""
    with mock.patch("ticketing_client._scope.now", return_value=0):
        acquire = next(scoped_acquires("k", budget, 60, lease, None, max_hold, None, False, grace))
    net = Network()
    net.broker.acquire(acquire, lambda outcome: (acquire.take(), net.outcomes.append(outcome)))
    net.reply(net.take("A"), "A", GRANT.pack(7, 0))
    hold = net.outcomes.pop()
    hold.budget_until = budget
    return net, hold


class Timing(unittest.TestCase):
    def test_signal_comes_a_grace_early_but_never_within_the_budget(self) -> None:
        for options, expected in (
            ({}, 8.99),
            ({"lease": 100}, 94.9),
            ({"grace": 0}, 9.99),
            ({"grace": 5}, 4.99),
            ({"grace": 5, "budget": 7}, 7),
        ):
            with self.subTest(options):
                self.assertAlmostEqual(start(**options)[1].time_to_signal(0), expected)

    def test_renewal_moves_the_signal(self) -> None:
        net, hold = start()
        net.reply(net.take("K", after=3.4), "K")
        self.assertAlmostEqual(hold.time_to_signal(net.now), hold.remaining(net.now) - 1)
        self.assertGreater(hold.remaining(net.now), 9)

    def test_signal_is_final_but_the_ticket_keeps_renewing(self) -> None:
        net, hold = start()
        net.advance(9.2)
        net.serve = lambda request: net.reply(request, "K")
        net.serve(net.requests[-1])
        net.advance(60)
        self.assertEqual(hold.time_to_signal(60), 0)
        self.assertGreater(hold.remaining(60), 0)

    def test_healthy_hold_is_signalled_exactly_at_its_maximum(self) -> None:
        for max_hold in (1, 6, 9.5, 10, 12, 25):
            for grace in (None, 5):
                with self.subTest(max_hold=max_hold, grace=grace):
                    net, hold = start(grace=grace, max_hold=max_hold)
                    net.serve = lambda request, net=net: net.reply(request, "K")
                    net.advance(max_hold - 0.001)
                    self.assertAlmostEqual(hold.time_to_signal(net.now), 0.001)
                    self.assertEqual(hold.time_to_signal(max_hold), 0)
                    self.assertIs(hold.work_error().reason, Loss.MAX_HOLD)

    def test_late_grant_waits_for_a_renewal_with_half_of_its_slack(self) -> None:
        _, hold = start(budget=4, grace=2)
        self.assertEqual(hold.refresh_time(3.9), 0)
        self.assertAlmostEqual(hold.refresh_time(4.99), 0.5)
        self.assertEqual(start(budget=8, grace=5)[1].refresh_time(0.5), 0)  # a renewal would gain too little
        self.assertEqual(start(grace=5, max_hold=1)[1].refresh_time(0), 0)

    def test_unanswered_refresh_ends_at_its_limit(self) -> None:
        net, hold = start()
        net.broker.renew(0, hold, 10, net.outcomes.append, 0.5)
        request: Request = net.take("K", after=0.49)
        self.assertEqual((request.op, net.outcomes), ("K", []))
        net.advance(0.5)
        self.assertEqual(len(net.outcomes), 1)


def late_grants(seconds: float):
    """Makes every grant look as if it had been in transit for `seconds`."""
    original = Acquire.hold

    def hold(acquire: Acquire, at: float, sent_at: float, *details: int) -> Hold:
        return original(acquire, at, sent_at - seconds, *details)

    return mock.patch.object(Acquire, "hold", hold)


def reach_grace(ticket: BaseTicket) -> None:
    """Moves a ticket with a lease of 100 s into its grace of 50 s."""
    ticket._hold.lease_until = now() + 40


class Calls(OnceTest):
    def setUp(self) -> None:
        super().setUp()
        self.relay = Relay(self.address)
        self.addCleanup(self.relay.close)
        self.jobs = self.client(self.relay.address)

    def run_async(self, test):
        async def main():
            async with AsyncClient(self.relay.address, secret_file=self.secret) as client:
                return await asyncio.wait_for(test(client), PATIENCE)

        return asyncio.run(main())

    def outlast_outage(self, ticket) -> None:
        """Checks that the signalled ticket is valid, and that it is renewed once the outage ends."""
        self.assertIsNone(ticket.loss)
        first_validity = now() + ticket.remaining()
        self.relay.thaw()
        until(lambda: now() > first_validity + 0.1)
        self.assertGreater(ticket.remaining(), 0)
        self.assert_held(self.other, "k")

    def check_loss(self, error: LockLost) -> None:
        self.assertIs(error.reason, Loss.EXPIRED)
        self.assertIn("no renewal was confirmed in time", str(error))
        self.assertIsInstance(error.__cause__, ZeroDivisionError)
        until(lambda: not self.other.holders("k"))

    def test_blocking_work_is_signalled_and_keeps_the_lock_while_it_stops(self) -> None:
        def work(ticket, stop):
            self.relay.freeze()
            self.assertTrue(stop.wait(PATIENCE))
            self.outlast_outage(ticket)
            self.assertTrue(stop.is_set())
            fail()

        with self.assertRaises(LockLost) as raised:
            self.jobs.with_lock("k", work, **HALF)
        self.check_loss(raised.exception)

    def test_async_work_is_cancelled_and_keeps_the_lock_while_it_stops(self) -> None:
        async def work(ticket):
            self.relay.freeze()
            with self.assertRaises(asyncio.CancelledError):
                await asyncio.Future()
            await asyncio.to_thread(self.outlast_outage, ticket)
            fail()

        with self.assertRaises(LockLost) as raised:
            self.run_async(lambda client: client.with_lock("k", work, **HALF))
        self.check_loss(raised.exception)

    def test_signalled_call_releases_before_it_raises(self) -> None:
        def work(ticket, stop=None):
            self.relay.freeze()
            self.relay.thaw_after(0.2)
            reach_grace(ticket)

        def outlast_max_hold(ticket, stop):
            stop.wait(PATIENCE)
            work(ticket)

        async def async_work(ticket):
            work(ticket)

        async def async_call(client):
            with self.assertRaises(LockLost):
                await client.with_lock("k", async_work, **options)
            self.assertFalse(self.other.holders("k"))

        options = {**WAIT, "lease": 100, "grace": 50}
        with mock.patch("ticketing_client._base.BRIEF_RELEASE", PATIENCE, create=True):
            for function, max_hold in ((work, None), (outlast_max_hold, 1)):
                self.assertRaises(LockLost, self.jobs.with_lock, "k", function, max_hold=max_hold, **options)
                self.assertFalse(self.other.holders("k"))
            self.run_async(async_call)

    def test_signalled_call_leaves_its_release_to_the_background_in_an_outage(self) -> None:
        def work(ticket, _=None):
            self.relay.freeze()
            reach_grace(ticket)
            tickets.append(ticket)

        async def async_work(ticket):
            work(ticket)

        def check():
            self.assertIsNone(tickets.pop()._outcome)  # the release has not timed out
            self.relay.thaw()
            until(lambda: not self.other.holders("k"))

        async def async_call(client):
            with self.assertRaises(LockLost):
                await client.with_lock("k", async_work, **options)
            check()

        tickets = []
        options = {**WAIT, "lease": 100, "grace": 50}
        self.assertRaises(LockLost, self.jobs.with_lock, "k", work, **options)
        check()
        self.run_async(async_call)

    def test_signalled_job_is_not_recorded(self) -> None:
        async def async_work(ticket):
            reach_grace(ticket)

        options = {**WAIT, "lease": 100, "grace": 50}
        hourly = self.jobs.once_per("k", 3600, **options)
        for call in (
            lambda: self.jobs.once("k", 1, lambda ticket, _: reach_grace(ticket), **options),
            hourly(lambda: reach_grace(hourly.ticket)),
            lambda: self.run_async(lambda client: client.once("k", 1, async_work, **options)),
        ):
            with self.assertRaises(Unrecorded) as raised:
                call()
            self.assertIs(raised.exception.__cause__.reason, Loss.EXPIRED)
        self.assertIs(self.next_status(), RAN)
        with self.assertRaises(LockLost):
            self.jobs.once("k", 2, lambda ticket, _: reach_grace(ticket), at_most_once=True, **options)

    def test_job_is_neither_claimed_nor_started_after_the_signal(self) -> None:
        with after("read", reach_grace), self.assertRaises(LockLost) as raised:
            self.jobs.once("k", 1, fail, at_most_once=True, lease=100, grace=50, **WAIT)
        self.assertIsNone(raised.exception.__cause__)
        self.assertIs(self.next_status(), RAN)

    def test_recording_may_use_the_grace(self) -> None:
        options = {**WAIT, "lease": 100, "grace": 50}
        with after("record", reach_grace):
            self.assertIs(self.jobs.once("k", 1, token, **options).status, RAN)
            self.run_async(lambda client: client.once("k", 2, lambda _: asyncio.sleep(0), **options))
        self.assertIs(self.next_status(2), DONE)

    def test_outage_after_the_work_is_blamed_on_the_record(self) -> None:
        with self.assertRaises(Unrecorded) as raised:
            self.jobs.once("k", 1, lambda *_: self.relay.freeze(), lease=2, **WAIT)
        self.relay.thaw()
        self.assertIs(raised.exception.__cause__.reason, Loss.EXPIRED)
        self.assertRegex(str(raised.exception), "expired or was revoked before the record was confirmed$")

    def test_late_grant_is_renewed_before_the_work_starts(self) -> None:
        async def remaining(ticket):
            return ticket.remaining()

        options = {**WAIT, "lease": 100, "grace": 50, "min_work_budget": 30}
        with late_grants(25):  # too early for an automatic renewal
            self.assertGreater(self.jobs.with_lock("k", lambda ticket, _: ticket.remaining(), **options), 80)
            self.assertGreater(self.run_async(lambda client: client.with_lock("k", remaining, **options)), 80)

    def test_late_grant_without_a_renewal_keeps_its_budget_or_is_not_started(self) -> None:
        def work(_, stop):
            return stop.is_set()

        options = {**WAIT, "lease": 100, "grace": 50}
        no_renewal = mock.patch("ticketing_client._renewals.Renewals.transmit")
        with late_grants(60), no_renewal, mock.patch("ticketing_client._renewals.RENEW_TIMEOUT", 0.05):
            self.assertFalse(self.jobs.with_lock("k", work, min_work_budget=20, **options))
            with self.assertRaises(LockLost) as raised:
                self.jobs.with_lock("k", fail, **options)
            self.assertIsNone(raised.exception.__cause__)
            self.assertRaises(InsufficientLease, self.jobs.with_lock, "k", fail, min_work_budget=50, **options)

    def test_invalid_grace_is_refused(self) -> None:
        for grace in (-1, 15.1, float("nan")):
            self.assertRaisesRegex(UnsupportedDuration, "grace", self.jobs.with_lock, "k", fail, grace=grace)
            self.assertRaisesRegex(UnsupportedDuration, "grace", self.jobs.once, "k", 1, grace=grace)
        for plain in (self.jobs.acquire, self.jobs.lock):
            self.assertRaisesRegex(TypeError, "grace", plain, "k", grace=1, **TERMS)

    def test_release_that_is_delayed_past_the_validity_is_no_loss(self) -> None:
        def delay_release(ticket, _=None) -> None:
            """Ends the hold on the server, but lets the client learn that only after the validity."""
            self.relay.freeze()
            self.revoke(ticket)
            validity = ticket.remaining()
            self.relay.thaw_after(validity + 0.1)
            self.assertGreater(validity, 0)

        async def async_work(ticket):
            delay_release(ticket)

        async def async_calls(client):
            await client.with_lock("k", async_work, **options)
            async with client.acquire("k", **options) as ticket:
                delay_release(ticket)

        options = {**TERMS, "lease": 2}
        # A second attempt would make the outcome `OVER`, which was never a loss.
        with mock.patch("ticketing_client._releases.SECOND_TRY", PATIENCE):
            with mock.patch("ticketing_client._requests.PING_DELAY", PATIENCE):
                self.jobs.with_lock("k", delay_release, **options)
                with self.jobs.acquire("k", **options) as ticket:
                    delay_release(ticket)
                self.run_async(async_calls)
            self.assertEqual(ticket.release().value, "not_held")
