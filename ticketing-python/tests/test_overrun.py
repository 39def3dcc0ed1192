"""Async work that outlives its lock is reported, and cancelled until it ends."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from unittest import mock

import anyio
from support import PATIENCE
from test_cancellation import LONG, CallTest

from ticketing_client import AsyncClient, LockLost
from ticketing_client._runtime import now


class Overrun(CallTest):
    """The supervisor's clock moves only in `advance`. The grace is 5 s."""

    def check(self, scenario, work=None, kinds=(0, 1), **options) -> None:
        async def main(call):
            self.time = now()
            self.cancellations = 0
            self.may_end = asyncio.Event()
            task = asyncio.create_task(call())
            await self.started()
            try:
                await asyncio.wait_for(scenario(task), PATIENCE)
            finally:
                self.may_end.set()
                await asyncio.gather(task, return_exceptions=True)

        self.readings = 0
        for kind in kinds:
            self.log = mock.Mock()
            patch = mock.patch.multiple("ticketing_client._supervisor", now=self.now, log=self.log, LONGEST_SLEEP=0.001)
            with patch, mock.patch("ticketing_client._base.log"), mock.patch("ticketing_client._once.log"):
                asyncio.run(main(self.calls(work or self.stubborn, **options)[kind]))

    def now(self) -> float:
        self.readings += 1
        return self.time

    async def advance(self, seconds: float) -> tuple[int, int]:
        """Returns the numbers of cancellations and warnings, once the supervisor has seen the new time."""
        self.time += seconds
        enough = self.readings + 10
        while self.readings < enough:
            await asyncio.sleep(0.001)
        return self.cancellations, self.log.warning.call_count

    async def stubborn(self, ticket) -> None:
        self.ticket = ticket
        self.task = asyncio.current_task()
        self.has_started = True
        while not self.may_end.is_set():
            with suppress(asyncio.CancelledError):
                await self.may_end.wait()
            self.cancellations += 1

    async def lose(self) -> None:
        await self.locks.release("k", self.ticket.token)
        self.assertEqual(await self.advance(0), (1, 0))

    async def expect_escalation(self, _) -> None:
        await self.lose()
        for seconds, expected in ((4.9, (1, 0)), (0.2, (1, 1)), (4.8, (1, 1)), (0.2, (2, 1)), (0.9, (2, 1))):
            self.assertEqual(await self.advance(seconds), expected)
        self.assertEqual(await self.advance(0.2), (3, 1))

    def test_one_warning_after_the_grace_and_a_cancellation_every_second_after_ten(self) -> None:
        self.check(self.expect_escalation)

    def test_repeated_cancellation_reaches_the_work_of_a_nested_call(self) -> None:
        async def work(ticket):
            await self.locks.with_lock("inner", lambda _: self.stubborn(ticket), **LONG)

        self.check(self.expect_escalation, work)

    def test_call_reports_the_loss_after_a_swallowed_cancellation(self) -> None:
        async def work(ticket):
            await self.stubborn(ticket)
            await asyncio.sleep(PATIENCE)

        async def scenario(call):
            await self.lose()
            self.may_end.set()
            await self.advance(0)
            self.time += 10.1
            with self.assertRaises(LockLost):
                await call
            self.assertTrue(self.task.cancelled())

        self.check(scenario, work)

    def test_application_can_cancel_again_only_after_the_grace(self) -> None:
        async def scenario(call):
            await self.lose()
            call.cancel()
            self.task.cancel()
            self.assertEqual(await self.advance(5.1), (1, 1))
            call.cancel()
            self.assertEqual(await self.advance(0), (2, 1))
            self.task.cancel()
            self.assertEqual(await self.advance(0), (3, 1))

        self.check(scenario)

    def test_brief_rollback_is_not_reported_even_without_a_grace(self) -> None:
        async def scenario(_):
            await self.lose()
            self.assertEqual(await self.advance(0.9), (1, 0))

        self.check(scenario, grace=0)

    def test_shielded_scope_is_left_alone(self) -> None:
        async def work(ticket):
            with anyio.CancelScope() as self.scope:
                await self.stubborn(ticket)

        async def scenario(_):
            await self.lose()
            self.scope.shield = True
            self.assertEqual(await self.advance(60), (1, 1))
            self.scope.shield = False
            self.assertEqual(await self.advance(1.1), (2, 1))

        self.check(scenario, work)

    def test_rollback_under_a_valid_lock_is_left_alone(self) -> None:
        async def scenario(call):
            for _ in range(3):
                call.cancel()
                self.assertEqual(await self.advance(30), (1, 0))

        self.check(scenario)

    def test_closing_leaves_the_rest_of_the_lease_to_the_rollback(self) -> None:
        async def scenario(_):
            with mock.patch("ticketing_client._broker.CLOSE_TIMEOUT", 0):
                await self.locks.close()
            await self.advance(0)
            self.assertEqual(await self.advance(200), (1, 0))
            self.assert_held(self.other, "k")
            self.assertEqual(await self.advance(200), (1, 1))
            self.assertEqual(await self.advance(10.1), (2, 1))
            warning = self.log.warning.call_args.args[0]
            self.assertRegex(warning, "the client has closed.*cancelled every second")
            self.assertNotIn("lost", warning)

        for kind in (0, 1):
            self.check(scenario, kinds=[kind])
            self.locks = AsyncClient(self.address, secret_file=self.secret)

    def test_expiry_and_maximum_hold_count_from_when_the_loop_notices_them(self) -> None:
        async def scenario(_):
            self.assertEqual(await self.advance(1000), (1, 0))
            self.assertEqual(await self.advance(10.1), (2, 1))

        self.check(scenario)
        self.check(scenario, max_hold=100)
