"""A scoped call cancels its work once, releases after it, and never strands its lock."""

from __future__ import annotations

import asyncio
import gc
import itertools
import logging
import sys
import threading
import traceback
import unittest
import warnings
import weakref
from contextlib import suppress
from unittest import mock

import anyio
from support import PATIENCE, until
from test_once import RAN, WAIT, OnceTest

from ticketing_client import AsyncClient
from ticketing_client._runtime import blocked_signals, set_blocked_signals, start_thread

LONG = {**WAIT, "lease": 250}


class CallTest(OnceTest):
    def setUp(self) -> None:
        super().setUp()
        self.locks = AsyncClient(self.address, secret_file=self.secret)
        self.addCleanup(lambda: asyncio.run(self.locks.close()))
        self.has_started = False
        self.rollbacks = 0

    def calls(self, work, **options):
        options = {**LONG, **options}
        return lambda: self.locks.with_lock("k", work, **options), lambda: self.locks.once("k", 1, work, **options)

    async def started(self) -> None:
        while not self.has_started:
            await asyncio.sleep(0.001)
        self.has_started = False

    async def roll_back(self) -> None:
        for _ in range(5):
            await asyncio.sleep(0.002)
        self.assert_held(self.other, "k")
        self.rollbacks += 1

    async def work(self, _) -> None:
        self.has_started = True
        try:
            await asyncio.Future()
        finally:
            await self.roll_back()

    def await_release(self) -> None:
        until(lambda: not self.other.holders("k"))


class Cancellation(CallTest):
    def check(self, scenario, work=None, rounds: int = 1) -> None:
        """Runs `scenario(call)` for a scoped call and a job. Every rollback must finish under the lock."""
        for call in self.calls(work or self.work) * rounds:
            asyncio.run(scenario(call))
            self.await_release()
        self.assertEqual(self.rollbacks, 2 * rounds)
        self.assertIs(self.next_status(), RAN)

    def test_repeated_cancellation_reaches_the_work_once(self) -> None:
        async def scenario(call):
            task = asyncio.create_task(call())
            await self.started()
            while task.cancel("why"):
                await asyncio.sleep(0)
            self.assertTrue(task.cancelled())

        self.check(scenario)

    def test_cancellation_does_not_interrupt_the_rollback_after_a_loss(self) -> None:
        async def work(ticket):
            try:
                await self.locks.release("k", ticket.token)
                await asyncio.Future()
            finally:
                self.has_started = True
                await asyncio.sleep(0.05)
                self.rollbacks += 1

        async def scenario(call):
            task = asyncio.create_task(call())
            await self.started()
            task.cancel()
            await asyncio.wait([task])

        with self.assertLogs("ticketing_client"):
            self.check(scenario, work)

    def test_shutdown_of_asyncio_run(self) -> None:
        async def scenario(call):
            self.task = asyncio.create_task(call())
            await self.started()

        self.check(scenario, rounds=20)

    def test_shutdown_during_the_rollback(self) -> None:
        async def scenario(call):
            self.task = asyncio.create_task(call())
            await self.started()
            self.task.cancel()
            await asyncio.sleep(0)

        self.check(scenario)

    def test_repeated_cancellation_of_all_tasks(self) -> None:
        async def scenario(call):
            task = asyncio.create_task(call())
            await self.started()
            while not task.done():
                for each in asyncio.all_tasks() - {asyncio.current_task()}:
                    each.cancel()
                await asyncio.sleep(0)

        self.check(scenario)

    def test_work_is_a_listed_task_from_the_factory_of_the_loop(self) -> None:
        def factory(loop, coroutine, **options):
            made.append(asyncio.Task(coroutine, loop=loop, **options))
            return made[-1]

        async def work(_):
            self.assertIn(asyncio.current_task(), made)
            self.assertIn(asyncio.current_task(), asyncio.all_tasks())

        async def scenario(call):
            asyncio.get_running_loop().set_task_factory(factory)
            await call()

        made = []
        for call in self.calls(work):
            asyncio.run(scenario(call))

    def test_work_that_outlives_a_direct_cancellation_is_still_signalled(self) -> None:
        async def work(ticket):
            self.task = asyncio.current_task()
            self.has_started = True
            with suppress(asyncio.CancelledError):
                await asyncio.Future()
            await self.work(ticket)

        async def scenario(call):
            task = asyncio.create_task(call())
            await self.started()
            self.task.cancel()
            await self.started()
            task.cancel()
            await asyncio.wait([task])

        self.check(scenario, work)

    def test_result_is_freed_without_the_garbage_collector(self) -> None:
        async def work(_):
            return threading.Event()

        async def scenario(call):
            result = weakref.ref(await call())
            await asyncio.sleep(0)
            self.assertIsNone(result())

        gc.disable()
        self.addCleanup(gc.enable)
        asyncio.run(scenario(self.calls(work)[0]))

    @unittest.skipIf(sys.version_info < (3, 11), "needs `asyncio.timeout` and `TaskGroup`")
    def test_timeout_around_a_task_group(self) -> None:
        async def scenario(call):
            with self.assertRaises(TimeoutError):
                async with asyncio.timeout(None) as timeout, asyncio.TaskGroup() as group:
                    task = group.create_task(call())
                    await self.started()
                    timeout.reschedule(0)
                    await task

        self.check(scenario)

    @unittest.skipIf(sys.version_info < (3, 11), "needs `asyncio.timeout`")
    def test_rollback_can_use_its_own_timeout(self) -> None:
        async def work(_):
            timeouts[-1].reschedule(0)
            try:
                await asyncio.Future()
            finally:
                with suppress(TimeoutError):
                    async with asyncio.timeout(0):
                        await asyncio.Future()
                await self.roll_back()

        async def scenario(call):
            with self.assertRaises(TimeoutError):
                async with asyncio.timeout(None) as timeout:
                    timeouts.append(timeout)
                    await call()

        timeouts = []
        self.check(scenario, work)

    async def in_cancel_scope(self, call) -> None:
        with anyio.CancelScope() as self.scope:
            await call()
        self.assertTrue(self.scope.cancelled_caught)

    def test_anyio_scope_with_a_plain_rollback(self) -> None:
        async def work(ticket):
            self.scope.cancel()
            await self.work(ticket)

        self.check(self.in_cancel_scope, work)

    def test_anyio_scope_with_a_shielded_rollback(self) -> None:
        async def work(_):
            self.scope.cancel()
            try:
                await anyio.sleep_forever()
            finally:
                with anyio.CancelScope(shield=True):
                    await self.roll_back()

        self.check(self.in_cancel_scope, work)

    def test_anyio_scope_waits_for_a_shield_that_the_work_has_already_entered(self) -> None:
        async def work(_):
            with anyio.CancelScope(shield=True), anyio.CancelScope():
                self.scope.cancel()
                await self.roll_back()
            while True:
                await anyio.to_thread.run_sync(int)  # unshielded for only one iteration of the loop

        self.check(self.in_cancel_scope, work)

    def test_anyio_scope_of_the_rollback_can_be_cancelled_by_another_task(self) -> None:
        async def work(_):
            self.has_started = True
            try:
                await asyncio.Future()
            finally:
                with anyio.CancelScope() as self.scope:
                    self.has_started = True
                    await anyio.sleep_forever()
                await self.roll_back()

        async def scenario(call):
            task = asyncio.create_task(call())
            await self.started()
            task.cancel()
            await self.started()
            self.scope.cancel()
            await asyncio.wait([task])

        self.check(scenario, work)

    def test_anyio_scope_does_not_swallow_the_error_of_the_rollback(self) -> None:
        async def work(ticket):
            self.scope.cancel()
            with suppress(asyncio.CancelledError):
                await self.work(ticket)
            raise ZeroDivisionError

        async def scenario(call):
            with self.assertRaises(ZeroDivisionError):
                await self.in_cancel_scope(call)

        self.check(scenario, work)

    def test_anyio_scope_does_not_swallow_a_native_cancellation(self) -> None:
        async def work(ticket):
            self.scope.cancel()
            try:
                await asyncio.Future()
            finally:
                self.task.cancel()
                await self.roll_back()

        async def scenario(call):
            self.task = asyncio.create_task(self.in_cancel_scope(call))
            await asyncio.wait([self.task])
            self.assertTrue(self.task.cancelled())

        self.check(scenario, work)


class Abandonment(CallTest):
    def setUp(self) -> None:
        super().setUp()
        logging.disable()  # asyncio reports the pending tasks
        self.addCleanup(logging.disable, logging.NOTSET)
        self.addCleanup(gc.collect)

    async def idle(self, _) -> None:
        self.has_started = True
        await asyncio.Future()

    def start(self, call):
        loop = asyncio.new_event_loop()
        task = loop.create_task(call())
        loop.run_until_complete(self.started())
        return loop, task

    def test_lease_expires_after_the_loop_has_closed(self) -> None:
        for call in self.calls(self.idle, lease=2):
            loop, task = self.start(call)
            loop.close()
            self.await_release()
            self.assertFalse(task.done())

    def test_lease_of_a_waiter_expires_after_the_loop_has_closed(self) -> None:
        loop = asyncio.new_event_loop()
        with self.other.acquire("k", min_work_budget=0, **LONG):
            task = loop.create_task(self.locks.with_lock("k", self.idle, wait=3600, lease=1))
            loop.run_until_complete(asyncio.sleep(0))
            until(lambda: self.other.holders("k").waiting)
            loop.close()
        self.await_release()
        self.assertFalse(task.done())

    def test_lease_expires_after_the_thread_of_the_loop_has_ended(self) -> None:
        started = []
        thread = threading.Thread(target=lambda: started.extend(self.start(self.calls(self.idle, lease=2)[0])))
        thread.start()
        thread.join()
        self.addCleanup(started[0].close)
        self.await_release()

    def test_lease_expires_after_the_loop_is_discarded(self) -> None:
        drops = []
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", ResourceWarning)
            for call in self.calls(self.idle, lease=2):
                with mock.patch("ticketing_client._base.BaseTicket.drop", lambda _: drops.append(True)):
                    self.start(call)
                    until(lambda: gc.collect() >= 0 and not self.other.holders("k"))
        self.assertEqual(drops, [])

    def test_call_without_a_reference_keeps_its_lock_while_the_loop_can_resume(self) -> None:
        loop, _ = self.start(self.calls(self.idle, lease=3)[0])
        del _
        self.addCleanup(loop.close)
        gc.collect()
        until(lambda: self.other.holders("k").holders[0].age > 3.5)

    async def close_during_the_work(self, call) -> None:
        coroutine = call()
        while not self.has_started:
            waited = coroutine.send(None)
            while not (waited.done() or self.has_started):
                await asyncio.sleep(0.001)
        self.has_started = False
        coroutine.close()
        await asyncio.to_thread(self.await_release)

    def test_closed_coroutine_cancels_its_work_and_then_releases(self) -> None:
        asyncio.run(self.close_during_the_work(self.calls(self.work)[0]))
        self.assertEqual(self.rollbacks, 1)

    def test_closed_job_is_not_recorded_even_if_its_work_returns(self) -> None:
        async def work(ticket):
            with suppress(asyncio.CancelledError):
                await self.work(ticket)

        asyncio.run(self.close_during_the_work(self.calls(work)[1]))
        self.assertIs(self.next_status(), RAN)

    def test_interrupt_in_the_work_reaches_the_handler_of_the_caller(self) -> None:
        async def work(_):
            raise KeyboardInterrupt

        async def scenario(call):
            with self.assertRaises(KeyboardInterrupt):
                await call()

        for call in self.calls(work):
            try:
                asyncio.run(scenario(call))
            except KeyboardInterrupt:
                self.fail("the interrupt stopped the loop")
            self.await_release()


def is_finalizer(frame) -> bool:
    """Returns whether Python may discard an exception in `frame`, as in a finalizer or a weak reference's callback."""
    callers = [each.f_code for each, _ in traceback.walk_stack(frame)]
    if any(code.co_name == "__del__" or code.co_filename == weakref.__file__ for code in callers):
        return True
    return frame.f_code.co_name == "<lambda>"


class Interrupts(CallTest):
    """Raises `KeyboardInterrupt` at each line that a call runs in this thread, in turn."""

    def sweep(self, call) -> None:
        logging.disable()
        self.addCleanup(logging.disable, logging.NOTSET)
        filters = warnings.catch_warnings()
        filters.__enter__()
        self.addCleanup(filters.__exit__)
        warnings.filterwarnings("ignore", "coroutine .* was never awaited")
        for position in itertools.count():
            error = self.interrupt(call, position)
            if error is None:
                break
            # The error keeps the call's frames alive, so garbage collection cannot be what releases.
            with self.subTest(place=self.place):
                self.other.with_lock("k", lambda *_: None, wait=PATIENCE / 4)
        self.assertGreater(position, 100)

    def interrupt(self, call, position: int) -> BaseException | None:
        lines = itertools.count()
        self.place = None

        def trace(frame, event, _):
            code = frame.f_code
            if event == "call" and ("ticketing_client" not in code.co_filename or is_finalizer(frame)):
                return None
            if event == "line" and next(lines) == position:
                self.place = f"{code.co_filename}:{frame.f_lineno}"
                raise KeyboardInterrupt
            return trace

        try:
            sys.settrace(trace)
            call(position + 1)
        except KeyboardInterrupt as error:
            return error
        finally:
            sys.settrace(None)
        self.assertIsNone(self.place, "the interrupt was swallowed")
        return None

    def test_start_of_a_thread_restores_the_signal_mask(self) -> None:
        before = blocked_signals()
        self.addCleanup(set_blocked_signals, before)
        position = 0
        while self.interrupt(lambda _: start_thread(int), position):
            self.assertEqual(blocked_signals(), before, self.place)
            position += 1
        self.assertGreater(position, 5)

    def test_blocking_scoped_call(self) -> None:
        self.sweep(lambda _: self.jobs.with_lock("k", lambda *_: None, **LONG))

    def test_blocking_job(self) -> None:
        self.sweep(lambda number: self.jobs.once("k", number, lambda *_: None, **LONG))

    def test_async_scoped_call(self) -> None:
        self.sweep(lambda _: asyncio.run(self.locks.with_lock("k", lambda _: asyncio.sleep(0), **LONG)))

    def test_async_job_whose_record_reply_is_interrupted(self) -> None:
        def trace(frame, *_):
            if frame.f_code.co_name == "hear":
                raise KeyboardInterrupt

        async def work(_):
            sys.settrace(trace)

        self.addCleanup(sys.settrace, None)
        with self.assertRaises(KeyboardInterrupt):
            asyncio.run(self.locks.once("k", 1, work, **LONG))
        self.await_release()

    def test_async_job(self) -> None:
        self.sweep(lambda number: asyncio.run(self.locks.once("k", number, lambda _: asyncio.sleep(0), **LONG)))
