"""`once` and `once_per` against a real server."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from unittest import mock

from support import PATIENCE, TERMS, ServerTest, until

from ticketing_client import (
    AsyncClient,
    ClockAhead,
    InvalidJob,
    InvalidKey,
    LockLost,
    NoStateDir,
    NotRun,
    OnceStatus,
    Timeout,
    TooManyCheckpoints,
    Unavailable,
    Unrecorded,
    Unsupported,
)
from ticketing_client._once import Run

RAN, DONE, ELSEWHERE = OnceStatus
WAIT = {"wait": PATIENCE}
TEN = datetime(2026, 3, 2, 10, tzinfo=timezone.utc).timestamp()


def clock(at: float):
    return mock.patch("ticketing_client._periods.time", return_value=at)


def token(ticket, _=None):
    return ticket.token


def fail(*_):
    raise ZeroDivisionError


def after(step: str, action):
    """Calls `action(ticket)` after each call of one of the steps of a run."""
    original = getattr(Run, step)

    def patched(run, ticket, *arguments):
        result = original(run, ticket, *arguments)
        action(ticket)
        return result

    return mock.patch.object(Run, step, patched)


class OnceTest(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.options = ("--state-dir", str(self.files / "state"), "--max-checkpoints", "3")
        self.address = self.serve(*self.options, address=self.dead_address())
        self.jobs, self.other = self.client(self.address), self.client(self.address)

    def revoke(self, ticket) -> None:
        self.other.release(ticket.key, ticket.token)

    def next_status(self, number: int = 1) -> OnceStatus:
        return self.other.once("k", number, token, **WAIT).status


class Blocking(OnceTest):
    def test_number_runs_once_and_supersedes_lower_ones_across_a_restart(self) -> None:
        before = int(time.time())
        result = self.jobs.once("k", 42, token, **WAIT)
        checkpoint = result.checkpoint
        self.assertEqual((result.status, result.number, checkpoint.number), (RAN, 42, 42))
        self.assertEqual(
            (checkpoint.token, checkpoint.label), (result.value, f"{socket.gethostname()} pid {os.getpid()}")
        )
        self.assertTrue(before <= checkpoint.time <= time.time())
        self.assertEqual(json.loads(json.dumps(result.__json__()))["checkpoint"]["number"], 42)
        self.server.stop()
        self.serve(*self.options, address=self.address)
        for number in (42, 41):
            result = self.other.once("k", number, fail, **WAIT)
            self.assertEqual((result.status, result.number, result.checkpoint), (DONE, number, checkpoint))
        self.assertEqual(self.other.once("k", 43, token, label="named", **WAIT).checkpoint.label, "named")
        self.assertFalse(self.other.holders("k"))

    def test_failed_work_stays_due_unless_it_runs_at_most_once(self) -> None:
        for number, at_most_once, expected in ((1, False, RAN), (2, True, DONE)):
            with self.assertRaises(ZeroDivisionError):
                self.jobs.once("k", number, fail, at_most_once=at_most_once, **WAIT)
            self.assertIs(self.next_status(number), expected)

    def test_running_elsewhere_names_the_holder_and_a_waiter_sees_the_result(self) -> None:
        def work(*_):
            result = self.other.once("k", 1, fail)
            self.assertEqual((result.status, result.blocker.holder.label), (ELSEWHERE, "first"))
            waiter = threads.submit(self.next_status)
            until(lambda: self.other.holders("k").waiting)
            waiters.append(waiter)

        waiters = []
        with ThreadPoolExecutor() as threads:
            self.jobs.once("k", 1, work, label="first", **WAIT)
        self.assertIs(waiters[0].result(), DONE)

    def test_other_timeouts_are_not_running_elsewhere(self) -> None:
        with self.assertRaises(Timeout):
            self.jobs.once("k", 1, lambda *_: self.other.acquire("k", min_work_budget=0), **WAIT)
        full = self.client(self.address, max_in_flight=1)
        with mock.patch("ticketing_client._requests.TRY_TIMEOUT", 0.1):
            self.assertRaises(Unavailable, self.client(self.dead_address()).once, "k", 1, fail)
            with ThreadPoolExecutor() as threads, self.other.acquire("held", **TERMS):
                threads.submit(self.is_free, full, "held")
                until(lambda: self.other.holders("held").waiting)
                self.assertRaises(Timeout, full.once, "k", 1, fail)

    def test_work_that_returns_after_a_loss_is_not_recorded(self) -> None:
        for number, client in ((1, self.jobs), (2, self.other)):  # only the first notices before it advances
            with self.assertRaises(Unrecorded) as raised:
                self.jobs.once("k", number, lambda ticket, _, it=client: it.release("k", ticket.token), **WAIT)
            self.assertIsInstance(raised.exception.__cause__, LockLost)
            self.assertIs(self.next_status(number), RAN)

    def test_unanswered_advance_is_unrecorded(self) -> None:
        with self.assertRaises(Unrecorded):
            self.jobs.once("k", 1, lambda *_: self.server.stop(), lease=2, **WAIT)

    def test_advance_outlasts_a_restart(self) -> None:
        def restart(*_):
            self.server.stop()
            threads.submit(self.serve, *self.options, address=self.address)

        with ThreadPoolExecutor() as threads:
            self.assertIs(self.jobs.once("k", 1, restart, lease=PATIENCE, **WAIT).status, RAN)

    def test_loss_before_the_read_is_an_ordinary_error(self) -> None:
        with after("read", self.revoke), self.assertRaises(LockLost):
            self.jobs.once("k", 1, fail, at_most_once=True, **WAIT)

    def test_at_most_once_starts_only_with_a_confirmed_number_and_a_valid_ticket(self) -> None:
        with after("claim", self.revoke), self.assertRaises(NotRun):
            self.jobs.once("k", 1, fail, at_most_once=True, **WAIT)
        self.assertIs(self.next_status(), RAN)
        is_claimed = Run.is_claimed

        def late(run, ticket, reply):
            self.jobs.release("k", ticket.token)
            return is_claimed(run, ticket, reply)

        with mock.patch.object(Run, "is_claimed", late), self.assertRaises(NotRun):
            self.jobs.once("k", 2, fail, at_most_once=True, **WAIT)
        self.assertIs(self.next_status(2), DONE)

    def test_at_most_once_reports_a_loss_during_the_work(self) -> None:
        with self.assertRaises(LockLost):
            self.jobs.once("k", 1, lambda ticket, _: self.jobs.release("k", ticket.token), at_most_once=True, **WAIT)

    def test_loss_after_the_record_is_no_error(self) -> None:
        for number, at_most_once, step in ((1, False, "recorded"), (2, True, "record")):
            with after(step, self.revoke):
                self.assertIs(self.jobs.once("k", number, token, at_most_once=at_most_once, **WAIT).status, RAN)

    def test_five_hosts_that_start_an_hourly_job_up_to_ten_minutes_late_run_it_once(self) -> None:
        runs = []
        hosts = [self.client(self.address).once_per("k", timedelta(hours=1), **WAIT) for _ in range(5)]
        jobs = [hourly(lambda: runs.append(hour)) for hourly in hosts]
        for hour in (0, 1):
            for job, delay in zip(jobs, (-0.5, 0, 60, 300, 600)):
                with clock(TEN + hour * 3600 + delay):
                    self.assertEqual(job().number, TEN + hour * 3600)
        self.assertEqual(runs, [0, 1])

    def test_scheduled_time_numbers_a_late_call(self) -> None:
        with clock(TEN + 86400):
            for at in (TEN, datetime(2026, 3, 2, 23), datetime(2026, 3, 1, 15, tzinfo=timezone.utc)):
                result = self.jobs.once_per("k", 86400, token, at=at, zone="Asia/Tokyo", **WAIT)
                self.assertEqual(result.number, TEN - 10 * 3600)

    def test_checkpoint_from_a_wrong_clock_is_an_error(self) -> None:
        with clock(TEN + 7200):
            self.jobs.once_per("k", 3600, token, label="fast-host", **WAIT)
        with clock(TEN + 3540):
            self.assertIs(self.jobs.once_per("k", 3600, fail, **WAIT).status, DONE)
        with clock(TEN + 3539), self.assertRaisesRegex(ClockAhead, "'fast-host'.*`ticketing checkpoints forget k`"):
            self.jobs.once_per("k", 3600, fail, **WAIT)

    def test_decorator_provides_the_ticket(self) -> None:
        job = self.jobs.once("k", 1, **WAIT)
        result = job(lambda: job.ticket.token)()
        self.assertEqual(result.value, result.checkpoint.token)
        self.assertRaises(RuntimeError, getattr, job, "ticket")

    def test_refusals_come_before_the_work_and_leave_the_key_free(self) -> None:
        for key in "abc":
            self.jobs.once(key, 1, token, **WAIT)
        self.assertRaises(TooManyCheckpoints, self.jobs.once, "k", 1, fail, **WAIT)
        self.assertFalse(self.other.holders("k"))
        self.assertIs(self.jobs.once("a", 2, token, **WAIT).status, RAN)
        self.assertRaises(Unsupported, self.client(self.address, base_protocol=True).once, "k", 1, fail)
        self.assertRaises(NoStateDir, self.client(self.serve()).once, "k", 1, fail, **WAIT)


class Arguments(ServerTest):
    def test_invalid_jobs_are_refused_before_anything_is_sent(self) -> None:
        client = self.client(self.dead_address())
        for call, key, value, options, kind, text in (
            (client.once, "k", 0, {}, InvalidJob, "number is 0"),
            (client.once, "k", 2**53, {}, InvalidJob, "number is 9007199254740992"),
            (client.once, "k", True, {}, TypeError, "number must be an int"),
            (client.once, "a b", 1, {}, InvalidKey, "space"),
            (client.once, ["a", "b"], 1, {}, TypeError, "one key"),
            (client.once, "k", 1, {"limit": 2}, TypeError, "omit limit"),
            (client.once, "k", 1, {"shared": True}, TypeError, "exclusive"),
            (client.once, "k", 1, {"zone": "UTC"}, TypeError, "'zone'"),
            (client.once_per, "k", 0, {}, InvalidJob, "period is 0"),
            (client.once_per, "k", 1.5, {}, InvalidJob, "whole number"),
            (client.once_per, "k", float("nan"), {}, InvalidJob, "period is nan"),
            (client.once_per, "k", 60, {"zone": "Mars/Olympus"}, InvalidJob, "'Mars/Olympus'"),
            (client.once_per, "k", 60, {"zone": "Europe"}, InvalidJob, "unknown zone"),
        ):
            for work in ([], [fail]):
                with self.subTest(text), self.assertRaisesRegex(kind, text):
                    call(key, value, *work, **options)
        for at in (time.time() + 86400 * 3, time.time() * 1000, float("nan"), float("inf"), 0):
            self.assertRaises(InvalidJob, client.once_per, "k", 86400, fail, at=at, zone="UTC")
        self.assertRaisesRegex(TypeError, "at each call", client.once_per, "k", 60, at=TEN)
        for work in (None, asyncio.sleep):
            self.assertRaises(TypeError, client.once, "k", 1, work)
            self.assertRaises(TypeError, client.once("k", 1), work)


class Async(OnceTest):
    def check(self, test) -> None:
        async def main() -> None:
            self.has_started = asyncio.Event()
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                await asyncio.wait_for(test(client), PATIENCE)

        asyncio.run(main())

    async def return_when_cancelled(self, ticket) -> None:
        self.ticket = ticket
        self.task = asyncio.current_task()
        self.has_started.set()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Future()

    async def start(self, client, **options):
        call = asyncio.create_task(client.once("k", 1, self.return_when_cancelled, **WAIT, **options))
        await self.has_started.wait()
        return call

    def test_decorator_derives_the_period_at_each_call(self) -> None:
        async def test(client):
            hourly = client.once_per("k", 3600, **WAIT)

            @hourly
            async def job():
                self.assertIs((await client.once("k", 1, fail)).status, ELSEWHERE)
                return hourly.ticket.token

            results = []
            for at in (TEN, TEN + 600, TEN + 3600):
                with clock(at):
                    results.append(await job())
            self.assertEqual([result.status for result in results], [RAN, DONE, RAN])
            self.assertEqual(results[2].value, results[2].checkpoint.token)
            self.assertRaises(TypeError, hourly, token)

        self.check(test)

    def test_failed_work_stays_due_unless_it_runs_at_most_once(self) -> None:
        async def test(client):
            for number, at_most_once, expected in ((1, False, RAN), (2, True, DONE)):
                with self.assertRaises(ZeroDivisionError):
                    await client.once("k", number, fail, at_most_once=at_most_once, **WAIT)
                self.assertIs(self.next_status(number), expected)
            with after("claim", self.revoke), self.assertRaises(NotRun):
                await client.once("k", 3, fail, at_most_once=True, **WAIT)

        self.check(test)

    def test_work_that_returns_after_a_loss_is_not_recorded(self) -> None:
        async def test(client):
            call = await self.start(client)
            await client.release("k", self.ticket.token)
            with self.assertRaises(Unrecorded):
                await call
            self.assertIs(self.next_status(), RAN)

        self.check(test)

    def test_work_that_returns_after_a_cancellation_is_not_recorded(self) -> None:
        async def test(client):
            call = await self.start(client)
            for task in (self.task, call):  # as `asyncio.run` may do at exit
                task.cancel()
            await asyncio.wait([call])
            self.assertTrue(call.cancelled())
            self.assertIs(self.next_status(), RAN)

        self.check(test)

    def test_cancellation_after_the_work_lets_the_record_finish(self) -> None:
        async def test(client):
            with after("record", lambda _: call.cancel()):
                call = asyncio.create_task(client.once("k", 1, lambda _: asyncio.sleep(0), **WAIT))
                await asyncio.wait([call])
            self.assertTrue(call.cancelled())
            self.assertIs(self.next_status(), DONE)

        self.check(test)
