"""The shutdown rule as one table: however a lock is held, it renews after a close until it is released (SC-4)."""

from __future__ import annotations

import asyncio
import sys
import threading
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from typing import Any, Callable
from unittest import mock

from holding import BARE, SCOPED
from support import LEASE, PATIENCE, TERMS, ServerTest, until

from ticketing_client import AsyncClient, Client, LockLost, Loss, Unrecorded
from ticketing_client._broker import CLOSE_TIMEOUT
from ticketing_client._runtime import now

RENEWAL = 100  # one automatic renewal is due in each such period
MAX_HOLD = 4 * RENEWAL
HELD = "the client has closed, but still holds {}; each lock renews until it is released, so release even a lost ticket"


def in_daemon_thread(function: Callable[[], object]) -> Future[object]:
    future: Future[object] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


class Holder:
    """A client with one lock, whose work ignores every signal. The work closes the client, or another thread does."""

    def __init__(self, name: str, closer: str, address: str, secret: object) -> None:
        self.name = name
        self.key = f"{name}/{closer}"
        self.closes_itself = closer == "itself"
        self.is_async = name.startswith("async")
        self.client: Any = (AsyncClient if self.is_async else Client)(address, secret_file=secret)
        self.broker = self.client._engine.broker
        self.driver = self.client._engine.driver
        self.ticket: Any = None
        self.has_closed = False
        self._may_end: Future[None] = Future()

    def start(self, **terms: Any) -> None:
        form = {**BARE, **SCOPED}[self.name]
        if self.is_async:
            self.call = in_daemon_thread(lambda: asyncio.run(form(self.client, self.key, self._work_async, **terms)))
        else:
            self.call = in_daemon_thread(lambda: form(self.client, self.key, self._work, **terms))

    def close(self) -> None:
        if self.is_async:
            asyncio.run(self.client.close())
        else:
            self.client.close()
        self.has_closed = True

    def end_work(self) -> None:
        if not self._may_end.done():
            self._may_end.set_result(None)

    def _work(self, ticket: object) -> None:
        self.ticket = ticket
        if self.closes_itself:
            self.close()
        self._may_end.result()

    async def _work_async(self, ticket: object) -> None:
        self.ticket = ticket
        if self.closes_itself:
            with suppress(asyncio.CancelledError):
                await self.client.close()
            self.has_closed = True
        may_end = asyncio.wrap_future(self._may_end)
        while not may_end.done():
            with suppress(asyncio.CancelledError):
                await asyncio.shield(may_end)


class Table:
    """Runs all holders concurrently, on a clock that can skip ahead. The server's leases outlast the test."""

    def __init__(self, stack: ExitStack, address: str, secret: object) -> None:
        self._skipped = 0.0
        for name, module in sys.modules.copy().items():
            if name.startswith("ticketing_client.") and getattr(module, "now", None) is now:
                stack.enter_context(mock.patch.object(module, "now", lambda: now() + self._skipped))
        closers = ("itself", "other")
        self.holders = [Holder(name, closer, address, secret) for name in (*BARE, *SCOPED) for closer in closers]

    def until_all(self, condition: Callable[[Holder], object]) -> None:
        try:
            until(lambda: all(map(condition, self.holders)))
        except AssertionError:
            raise AssertionError(f"timed out: {[each.key for each in self.holders if not condition(each)]}") from None

    def skip(self, seconds: float) -> None:
        self._skipped += seconds
        for holder in self.holders:
            holder.driver.wake()

    def hold_and_close(self, closes_after: float = 0, **terms: Any) -> None:
        """Starts the work. Another thread closes its client after `closes_after` seconds, unless the work does."""
        for holder in self.holders:
            holder.start(**TERMS, **terms)
        self.until_all(lambda holder: holder.ticket and (holder.broker.is_closing or not holder.closes_itself))
        self.skip(closes_after)
        for holder in self.holders:
            if not holder.closes_itself:
                in_daemon_thread(holder.close)
        self.until_all(lambda holder: holder.broker.is_closing)
        self.skip(CLOSE_TIMEOUT)
        self.until_all(lambda holder: holder.has_closed and holder.broker.is_closed)

    def renew(self, when_due: Callable[[], object] = lambda: None) -> None:
        """Makes an automatic renewal due, and waits for its confirmation."""
        before = {holder: holder.ticket._hold.lease_until for holder in self.holders}
        self.skip(RENEWAL)
        when_due()
        self.until_all(lambda holder: holder.ticket._hold.lease_until > before[holder])

    def end_work(self) -> None:
        for holder in self.holders:
            holder.end_work()
        self.until_all(lambda holder: holder.call.done())

    def await_threads(self) -> None:
        self.until_all(lambda holder: holder.driver._is_over and not holder.driver._jobs)


class Shutdown(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.dead_address()
        self.start_server()

    def start_server(self) -> None:
        self.serve("--state-dir", str(self.files / "state"), address=self.address)

    def hold_and_close(self, **terms: Any) -> Table:
        stack = ExitStack()
        self.addCleanup(stack.close)
        self.logs = stack.enter_context(self.assertLogs("ticketing_client", "WARNING"))
        self.table = Table(stack, self.address, self.secret)
        stack.callback(self.table.end_work)
        self.table.hold_and_close(**terms)
        return self.table

    def warnings(self, start: str) -> list[str]:
        messages = [record.getMessage() for record in self.logs.records]
        return sorted(message for message in messages if message.startswith(start))

    def assert_renewed_under_running_work(self) -> None:
        with Client(self.address, secret_file=self.secret) as observer:
            for holder in self.table.holders:
                ticket = holder.ticket
                with self.subTest(holder.key):
                    self.assertEqual((ticket.loss, ticket.remaining(), holder.call.done()), (Loss.CLOSED, 0, False))
                    for key in ticket.keys:
                        (held,) = observer.holders(key, timeout=PATIENCE).holders
                        self.assertEqual((held.token, held.renews), (ticket.token, True))

    def assert_close_was_reported(self) -> None:
        """Ends the work. Each close must have logged one warning, and each block or call must raise the loss."""
        self.table.end_work()
        self.table.await_threads()
        expected = [HELD.format(", ".join(map(repr, holder.ticket.keys))) for holder in self.table.holders]
        self.assertEqual(self.warnings("the client has closed, but"), sorted(expected))
        for holder in self.table.holders:
            error = holder.call.exception()
            lost = error.__cause__ if isinstance(error, Unrecorded) else error
            with self.subTest(holder.key):
                if holder.name in BARE:
                    self.assertIsNone(error)
                else:
                    self.assertIsInstance(lost, LockLost)
                    self.assertEqual((lost.reason, lost.__cause__), (Loss.CLOSED, None))

    def assert_held_until_released(self) -> None:
        self.assert_renewed_under_running_work()
        self.assert_close_was_reported()
        self.assertEqual(self.warnings("the closed client has lost"), [])
        self.assert_released()

    def assert_released(self) -> None:
        with Client(self.address, secret_file=self.secret) as observer:
            for holder in self.table.holders:
                with self.subTest(holder.key):
                    self.assertFalse(any(observer.holders(key, timeout=PATIENCE) for key in holder.ticket.keys))
                    self.assertEqual(holder.client.given_up, 0)

    def test_close(self) -> None:
        table = self.hold_and_close()
        for holder in table.holders:
            holder.close()  # a second close changes nothing
        table.renew()
        self.assert_held_until_released()

    def test_close_with_a_short_outage(self) -> None:
        def end_outage() -> None:
            table.until_all(lambda holder: holder.broker.renewals)
            self.start_server()

        table = self.hold_and_close()
        self.server.stop()
        table.renew(when_due=end_outage)
        self.assert_held_until_released()

    def test_late_release(self) -> None:
        table = self.hold_and_close()
        for _ in range(2 * LEASE // RENEWAL):
            table.renew()
        self.assert_held_until_released()

    def test_maximum_hold(self) -> None:
        table = self.hold_and_close(max_hold=MAX_HOLD)
        table.renew()
        table.renew()
        self.assert_renewed_under_running_work()
        table.skip(MAX_HOLD - 2 * RENEWAL)
        table.until_all(lambda holder: not holder.ticket._hold.is_kept)
        table.skip(LEASE)  # the last lease outlasts the maximum hold
        table.await_threads()
        expected = [f"the closed client has lost its lock on {holder.key!r}: max_hold" for holder in table.holders]
        self.assertEqual(self.warnings("the closed client has lost"), sorted(expected))
        self.assert_close_was_reported()

    def test_release_after_a_close_and_then_the_maximum_hold(self) -> None:
        table = self.hold_and_close(max_hold=RENEWAL)
        table.skip(RENEWAL)
        table.until_all(lambda holder: not holder.ticket._hold.is_kept)
        self.assert_close_was_reported()
        self.assert_released()

    def test_release_after_the_maximum_hold_and_then_a_close(self) -> None:
        table = self.hold_and_close(closes_after=RENEWAL, max_hold=RENEWAL)
        table.end_work()
        table.await_threads()
        self.assert_released()

    def test_exit_without_a_release(self) -> None:
        # The program would outlast the test if its exit waited for a release.
        program = """
            from contextlib import ExitStack
            from test_shutdown import Table
            from ticketing_client import _driver

            _driver.CLOSE_TIMEOUT = _driver.LATE_RELEASE_TIMEOUT = LEASE
            client.close()
            table = Table(ExitStack(), os.environ["TICKETING_SERVERS"], os.environ["TICKETING_SECRET_FILE"])
            table.hold_and_close()
            table.renew()
        """
        errors = self.run_program(self.address, program)
        self.assertNotIn("exiting with", errors)
        observer = self.client(self.address)
        for name in (*BARE, *SCOPED):
            for key in (f"{name}/itself", f"{name}/other"):
                with self.subTest(key):
                    self.assertEqual(errors.count(f"the client has closed, but still holds {key!r}"), 1)
                    self.assertTrue(observer.holders(key, timeout=PATIENCE))
