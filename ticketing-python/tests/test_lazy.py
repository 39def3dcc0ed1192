"""Work that returns before it has finished is awaited or refused. It is never recorded early."""

from __future__ import annotations

import asyncio
import itertools
import sqlite3
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from unittest import mock

from support import PATIENCE, until
from test_once import RAN, WAIT, OnceTest, fail

from ticketing_client import AsyncClient, LockLost

LONG = {**WAIT, "lease": 250}


def generator():
    yield


async def async_generator():
    yield


LAZY = (async_generator, lambda: asyncio.sleep(0))


class LazyTest(OnceTest):
    def setUp(self) -> None:
        super().setUp()
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)

    def locked_step(self, *_) -> int:
        time.sleep(0.1)
        self.assert_held(self.other, "k")
        return 7

    def late_failure(self) -> None:
        time.sleep(0.1)
        fail()


class Blocking(LazyTest):
    def calls(self, make):
        """Returns a scoped call and a job whose work returns `make()`."""
        return (
            lambda: self.jobs.with_lock("k", lambda *_: make(), **LONG),
            lambda: self.jobs.once("k", 1, lambda *_: make(), **LONG).value,
        )

    def test_future_finishes_under_the_lock(self) -> None:
        for call in self.calls(lambda: self.threads.submit(self.locked_step)):
            self.assertEqual(call().result(0), 7)

    def test_failed_future_fails_the_call(self) -> None:
        for make in (
            lambda: self.threads.submit(self.late_failure),
            lambda: self.threads.submit(lambda: time.sleep(0.1) or self.threads.submit(self.late_failure)),
        ):
            for call in self.calls(make):
                self.assertRaises(ZeroDivisionError, call)
        failed = Future()
        failed.set_exception(ZeroDivisionError())
        scoped, job = self.calls(lambda: failed)
        self.assertIs(scoped(), failed)
        self.assertRaises(ZeroDivisionError, job)
        self.assertIs(self.next_status(), RAN)

    def test_async_generators_and_coroutines_are_refused(self) -> None:
        for make in (*LAZY, lambda: self.threads.submit(lambda: time.sleep(0.1) or generator())):
            for call in self.calls(make):
                self.assertRaises(TypeError, call)
        self.assertIs(self.next_status(), RAN)

    def test_task_of_the_blocked_loop_is_refused_and_never_runs(self) -> None:
        async def main():
            for call in self.calls(lambda: tasks.append(asyncio.create_task(asyncio.sleep(0))) or tasks[-1]):
                self.assertRaises(TypeError, call)
            await asyncio.wait(tasks)

        tasks = []
        asyncio.run(main())
        self.assertEqual([task.cancelled() for task in tasks], [True, True])
        self.assertIs(self.next_status(), RAN)

    def test_task_of_another_thread_finishes_under_the_lock(self) -> None:
        async def main():
            loop = asyncio.get_running_loop()

            async def start():
                return asyncio.create_task(asyncio.to_thread(self.locked_step))

            for call in self.calls(lambda: asyncio.run_coroutine_threadsafe(start(), loop).result()):
                self.assertEqual((await asyncio.to_thread(call)).result(), 7)

        asyncio.run(main())

    def start_call_on_task(self, loop, coroutine) -> Future:
        """Runs `loop` until a scoped call on another thread waits for a new task of `coroutine`."""

        def work(*_):
            is_running.wait()
            return task

        def schedule(*arguments, **options):
            original(*arguments, **options)
            original(loop.call_later, 0.01, loop.stop)

        is_running = threading.Event()
        task = loop.create_task(coroutine)
        call = self.threads.submit(self.jobs.with_lock, "k", work, **LONG)
        original = loop.call_soon_threadsafe
        loop.call_soon(is_running.set)
        with mock.patch.object(loop, "call_soon_threadsafe", schedule):
            loop.run_forever()
        return call

    def test_task_of_another_thread_rolls_back_under_the_lock_at_shutdown(self) -> None:
        async def work():
            try:
                await asyncio.Future()
            except asyncio.CancelledError:
                return await asyncio.to_thread(self.locked_step)

        with closing(asyncio.new_event_loop()) as loop:
            call = self.start_call_on_task(loop, work())
            tasks = asyncio.all_tasks(loop)
            for task in tasks:
                task.cancel()
            loop.run_until_complete(asyncio.wait(tasks))
        self.assertEqual(call.result(PATIENCE).result(), 7)

    def test_task_of_a_loop_that_closes_fails_the_call(self) -> None:
        with closing(asyncio.new_event_loop()) as loop:
            loop.set_exception_handler(lambda *_: None)  # it would report the pending task
            call = self.start_call_on_task(loop, asyncio.sleep(3600))
        self.assertRaisesRegex(RuntimeError, "closed", call.result, PATIENCE)
        until(lambda: not self.other.holders("k"))

    def test_lazy_iterator_runs_under_the_lock(self) -> None:
        for call in self.calls(lambda: (self.locked_step() for _ in "a")):
            self.assertEqual(list(call()), [7])
        self.assertEqual(list(self.jobs.once("k", 2, lambda *_: map(self.locked_step, "a"), **LONG).value), [7])
        with mock.patch("ticketing_client._lazy.MAX_ITEMS", 10), self.assertRaises(TypeError):
            self.jobs.once("k", 3, lambda *_: (number for number in itertools.count()), **LONG)

    def test_generator_is_not_resumed_after_a_loss(self) -> None:
        def rows(ticket, stop):
            self.other.release("k", ticket.token)
            stop.wait(PATIENCE)
            yield
            resumed.append(True)

        resumed = []
        with self.assertRaises(LockLost):
            self.jobs.with_lock("k", lambda *arguments: rows(*arguments), **WAIT, lease=2)
        self.assertEqual(resumed, [])

    def test_ordinary_iterator_is_returned_untouched(self) -> None:
        with closing(sqlite3.connect(":memory:")) as database:
            cursor = database.execute("select 1")
            for call in self.calls(lambda: cursor):
                self.assertIs(call(), cursor)
            self.assertEqual(list(cursor), [(1,)])

    def test_interrupted_wait_releases_only_after_the_future(self) -> None:
        running = Future()
        stops = []

        def work(_, stop):
            stops.append(stop)
            return running

        with mock.patch.object(running, "result", side_effect=KeyboardInterrupt), self.assertRaises(KeyboardInterrupt):
            self.jobs.with_lock("k", work, **LONG)
        self.assertTrue(stops[0].is_set())
        self.locked_step()
        running.set_result(None)
        until(lambda: not self.other.holders("k"))


class Async(LazyTest):
    def check(self, test) -> None:
        async def main() -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as self.locks:
                await asyncio.wait_for(test(), PATIENCE)

        asyncio.run(main())

    def calls(self, make, number: int = 1):
        async def work(_):
            return make()

        async def job():
            return (await self.locks.once("k", number, work, **LONG)).value

        return lambda: self.locks.with_lock("k", work, **LONG), job

    def futures(self, function):
        return lambda: self.threads.submit(function), lambda: asyncio.create_task(asyncio.to_thread(function))

    def test_future_or_task_finishes_under_the_lock(self) -> None:
        async def test():
            for number, make in enumerate(self.futures(self.locked_step), 1):
                for call in self.calls(make, number):
                    self.assertEqual((await call()).result(), 7)
            self.assertEqual(await self.locks.with_lock("k", lambda _: self.threads.submit(self.locked_step)), 7)

        self.check(test)

    def test_failed_or_lazy_work_is_not_recorded(self) -> None:
        async def test():
            for kind, makers in ((ZeroDivisionError, self.futures(self.late_failure)), (TypeError, LAZY)):
                for make in makers:
                    for call in self.calls(make):
                        with self.assertRaises(kind):
                            await call()

        self.check(test)
        self.assertIs(self.next_status(), RAN)

    def test_iterator_over_loaded_data_is_returned(self) -> None:
        async def test():
            for number, make in enumerate((lambda: iter("ab"), lambda: (letter for letter in "ab")), 1):
                for call in self.calls(make, number):
                    self.assertEqual(list(await call()), ["a", "b"])

        self.check(test)

    def test_generator_runs_under_the_lock(self) -> None:
        def rows():
            yield self.locked_step()

        async def test():
            for call in self.calls(rows):
                self.assertEqual(list(await call()), [7])

        self.check(test)

    def test_cancelled_call_holds_the_lock_until_a_running_future_has_ended(self) -> None:
        has_started = threading.Event()
        may_end = threading.Event()
        self.addCleanup(may_end.set)

        async def test():
            _, job = self.calls(lambda: self.threads.submit(lambda: has_started.set() or may_end.wait()))
            call = asyncio.create_task(job())
            await asyncio.to_thread(has_started.wait)
            call.cancel()
            await asyncio.to_thread(self.locked_step)
            may_end.set()
            await asyncio.wait([call])
            self.assertTrue(call.cancelled())

        self.check(test)
        self.assertIs(self.next_status(), RAN)
