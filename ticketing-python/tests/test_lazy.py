"""Scoped calls, jobs and decorators await or refuse work that returns before it has finished."""

from __future__ import annotations

import asyncio
import itertools
import multiprocessing
import sqlite3
import subprocess
import sys
import threading
import time
from concurrent.futures import CancelledError, Future, ProcessPoolExecutor, ThreadPoolExecutor, as_completed
from contextlib import closing
from contextvars import ContextVar
from datetime import date
from decimal import Decimal
from functools import partial
from multiprocessing.pool import ThreadPool
from types import SimpleNamespace
from unittest import mock

from support import PATIENCE, until
from test_once import RAN, WAIT, OnceTest, fail
from werkzeug.local import LocalProxy

from ticketing_client import AsyncClient

WRAP = "wrap it in an object"
LONG = {**WAIT, "lease": 250}


def generator():
    yield


async def async_generator():
    yield


LAZY = (generator, async_generator, lambda: asyncio.sleep(0), lambda: [asyncio.sleep(0)])


class Deferred:
    """An awaitable that is neither a coroutine nor a future."""

    def __init__(self, function) -> None:
        self.function = function

    def __await__(self):
        yield
        return self.function()


class LazyTest(OnceTest):
    def setUp(self) -> None:
        super().setUp()
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown)
        self.numbers = itertools.count(1)
        self.steps = []

    def locked_step(self, *_) -> int:
        time.sleep(0.1)
        self.assert_held(self.other, "k")
        return 7

    def late_failure(self) -> None:
        time.sleep(0.1)
        fail()

    def collections(self):
        """Returns functions that each start `locked_step` inside a collection."""

        def start():
            return self.threads.submit(self.noted_step)

        return (
            lambda: [1, start()],
            lambda: ([start()],),
            lambda: {start()},
            lambda: self.threads.submit(lambda: [start()]),
            lambda: self.threads.map(self.noted_step, "a"),
        )

    def failing_collections(self):
        """Like `collections`, but something else fails first."""
        return (
            lambda: [self.threads.submit(fail), self.threads.submit(self.noted_step)],
            lambda: self.threads.map(lambda step: step(), [fail, self.noted_step]),
        )

    def noted_step(self, *_) -> None:
        self.steps.append(self.locked_step())

    def assert_one_step(self) -> None:
        self.assertEqual(self.steps, [7])
        self.steps.clear()


class Blocking(LazyTest):
    def job(self, make):
        """Runs the next job, whose work returns `make()`."""
        return self.jobs.once("k", next(self.numbers), lambda *_: make(), **LONG).value

    def test_wrapped_work_is_returned_unfinished(self) -> None:
        for value in ({"future": Future()}, SimpleNamespace(rows=generator())):
            self.assertIs(self.job(lambda value=value: value), value)
            self.assertFalse(self.other.holders("k"))

    def test_unknown_calls_of_a_map_leave_the_lock_to_expire(self) -> None:
        with mock.patch("inspect.getgeneratorlocals", return_value={}), self.assertLogs("ticketing_client") as logs:
            self.assertRaisesRegex(TypeError, "return a list", self.job, lambda: self.threads.map(int, "1"))
            until(lambda: "to expire" in str(logs.output))
        self.assert_held(self.other, "k")

    def test_interrupted_wait_keeps_the_lock_until_the_future_has_ended(self) -> None:
        future = Future()
        with mock.patch("ticketing_client._lazy.wait", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, self.job, lambda: future)
        self.locked_step()
        future.set_result(None)
        until(lambda: not self.other.holders("k"))

    def test_future_finishes_under_the_lock(self) -> None:
        self.assertEqual(self.job(lambda: self.threads.submit(self.locked_step)).result(0), 7)

    def test_collected_futures_finish_under_the_lock(self) -> None:
        for make in self.collections():
            self.job(make)
            self.assert_one_step()

    def test_failure_waits_for_the_other_futures(self) -> None:
        for make in self.failing_collections():
            self.assertRaises(ZeroDivisionError, self.job, make)
            self.assert_one_step()
        self.assertIs(self.next_status(), RAN)

    def test_failure_waits_for_the_other_calls_of_a_process_pool(self) -> None:
        done = self.files / "done"
        commands = [["false"], ["sh", "-c", 'sleep 0.5; touch "$0"', done]]
        with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as processes:
            with self.assertRaises(subprocess.CalledProcessError):
                self.job(lambda: processes.map(subprocess.check_call, commands))
            self.assertTrue(done.exists())
        self.assertFalse(self.other.holders("k"))

    def test_failed_future_fails_the_call(self) -> None:
        failed = Future()
        failed.set_exception(ZeroDivisionError())
        for make in (
            lambda: self.threads.submit(self.late_failure),
            lambda: self.threads.submit(lambda: time.sleep(0.1) or self.threads.submit(self.late_failure)),
            lambda: failed,
        ):
            self.assertRaises(ZeroDivisionError, self.job, make)
        self.assertIs(self.next_status(), RAN)

    def test_async_generators_and_awaitables_are_refused(self) -> None:
        for make in (*LAZY, lambda: self.threads.submit(generator), lambda: Deferred(fail)):
            self.assertRaisesRegex(TypeError, WRAP, self.job, make)
        self.assertIs(self.next_status(), RAN)

    def test_task_of_the_blocked_loop_is_refused_and_never_runs(self) -> None:
        async def main():
            task = asyncio.create_task(asyncio.sleep(0))
            self.assertRaisesRegex(TypeError, WRAP, self.job, lambda: task)
            await asyncio.wait([task])
            self.assertTrue(task.cancelled())

        asyncio.run(main())
        self.assertIs(self.next_status(), RAN)

    def test_task_of_another_thread_finishes_under_the_lock(self) -> None:
        async def main():
            loop = asyncio.get_running_loop()

            async def start():
                return asyncio.create_task(asyncio.to_thread(self.locked_step))

            task = await asyncio.to_thread(self.job, lambda: asyncio.run_coroutine_threadsafe(start(), loop).result())
            self.assertEqual(task.result(), 7)

        asyncio.run(main())

    def start_call_on_task(self, loop, coroutine) -> Future:
        """Runs `loop` until a job on another thread waits for a new task of `coroutine`."""

        def work(*_):
            is_running.wait()
            return task

        def schedule(*arguments, **options):
            original(*arguments, **options)
            original(loop.call_later, 0.01, loop.stop)

        is_running = threading.Event()
        task = loop.create_task(coroutine)
        call = self.threads.submit(self.job, work)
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

    def test_lazy_iterator_is_refused_and_never_runs(self) -> None:
        for make in (
            lambda: (fail() for _ in "a"),
            lambda: map(fail, "a"),
            lambda: filter(fail, "a"),
            lambda: zip(iter(fail, None)),
            lambda: enumerate(iter(fail, None)),
            lambda: itertools.groupby("ab", fail),
        ):
            self.assertRaisesRegex(TypeError, "lazy.*return a list", self.job, make)
        self.assertIs(self.next_status(), RAN)

    def test_map_of_an_executor_keeps_its_results(self) -> None:
        with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as processes:
            for executor in (self.threads, processes):
                results = self.job(partial(executor.map, int, "123", chunksize=2))
                self.assertEqual(list(results), [1, 2, 3])

    def test_ordinary_iterator_is_returned_untouched(self) -> None:
        with closing(sqlite3.connect(":memory:")) as database:
            cursor = database.execute("select 1")
            self.assertIs(self.job(lambda: cursor), cursor)
            self.assertEqual(list(cursor), [(1,)])

    def test_flask_proxy_is_returned_with_or_without_a_target(self) -> None:
        for proxy in (LocalProxy(SimpleNamespace), LocalProxy(dict), LocalProxy(ContextVar("unset"))):
            self.assertIs(self.job(lambda proxy=proxy: proxy), proxy)

    def test_each_proxy_is_treated_as_its_target(self) -> None:
        proxies = [LocalProxy(SimpleNamespace), LocalProxy(ContextVar("unset")), LocalProxy(partial(Deferred, fail))]
        self.assertRaisesRegex(TypeError, "awaitable", self.job, lambda: proxies)

    def test_each_ordinary_class_is_examined_once(self) -> None:
        rows = [(number, date.fromordinal(number), Decimal(number)) for number in range(1, 1000)]
        with mock.patch("ticketing_client._lazy._may_be_unfinished", return_value=False) as examine:
            self.assertIs(self.job(lambda: rows), rows)
        self.assertEqual(examine.call_args_list, [mock.call(date), mock.call(Decimal)])

    def test_handle_that_stands_for_no_leftover_work_is_returned(self) -> None:
        closed = multiprocessing.Process()
        closed.close()
        with ThreadPool(1) as pool:
            finished = pool.imap(int, "12")
            pool.close()
            pool.join()
        values = [threading.current_thread(), multiprocessing.current_process(), closed, finished]
        self.assertIs(self.job(lambda: values), values)
        self.assertEqual(list(finished), [1, 2])

    def test_running_pool_iterator_with_chunks_leaves_the_lock_to_expire(self) -> None:
        may_end = threading.Event()
        with ThreadPool(1) as pool, self.assertLogs("ticketing_client") as logs:
            self.assertRaises(TypeError, self.job, lambda: pool.imap(may_end.wait, [PATIENCE] * 2, chunksize=2))
            until(lambda: "to expire" in str(logs.output))
            may_end.set()
        self.assert_held(self.other, "k")

    def test_futures_of_as_completed_are_waited_for(self) -> None:
        with ThreadPoolExecutor(1) as threads:
            for collect in (list, dict.fromkeys, lambda futures: dict(enumerate(futures)).values()):
                futures = collect([threads.submit(time.sleep, 0.1)])
                completed = self.job(partial(as_completed, futures))
                self.assertTrue(all(future.done() for future in futures))
                self.assertEqual(list(completed), list(futures))

    def test_iterator_of_asyncio_as_completed_is_not_returned_before_its_tasks_end(self) -> None:
        tasks = []

        async def work(*_):
            tasks.append(asyncio.ensure_future(asyncio.sleep(0.1)))
            return asyncio.as_completed(tasks)

        async def main() -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                if sys.version_info >= (3, 13):  # the iterator no longer shows its tasks
                    with self.assertRaises(TypeError):
                        await client.with_lock("k", work)
                else:
                    await client.with_lock("k", work)
                    self.assertTrue(tasks[0].done())

        asyncio.run(main())

    def test_interrupted_wait_does_not_release_the_lock_of_a_running_thread(self) -> None:
        future = Future()
        thread = threading.Timer(PATIENCE, fail)
        thread.start()
        self.addCleanup(thread.cancel)
        with mock.patch("ticketing_client._lazy.wait", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, self.job, lambda: [future, thread])
        with self.assertLogs("ticketing_client") as logs:
            future.set_result(None)
            until(lambda: "to expire" in str(logs.output))
        self.assert_held(self.other, "k")

    def test_collection_that_contains_itself_is_returned(self) -> None:
        cycle = []
        cycle.append(cycle)
        self.assertIs(self.job(lambda: cycle), cycle)

    def test_interrupted_wait_releases_only_after_the_futures(self) -> None:
        running = [Future(), Future()]
        stops = []

        def work(_, stop):
            stops.append(stop)
            return running

        with mock.patch("ticketing_client._lazy.wait", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, self.jobs.once, "k", 1, work, **LONG)
        self.assertTrue(stops[0].is_set())
        for future in running:
            self.locked_step()
            future.set_result(None)
        until(lambda: not self.other.holders("k"))


class BlockingWithLock(Blocking):
    def job(self, make):
        return self.jobs.with_lock("k", lambda *_: make(), **LONG)


class BlockingDecorator(Blocking):
    def job(self, make):
        return self.jobs.lock("k", min_work_budget=0, **LONG)(lambda: make())()


class Async(LazyTest):
    def check(self, test) -> None:
        async def main() -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as self.locks:
                await asyncio.wait_for(test(), PATIENCE)

        asyncio.run(main())

    async def job(self, make):
        async def work(_):
            return make()

        return (await self.locks.once("k", next(self.numbers), work, **LONG)).value

    def futures(self, function):
        return lambda: self.threads.submit(function), lambda: asyncio.create_task(asyncio.to_thread(function))

    def test_future_or_task_finishes_under_the_lock(self) -> None:
        async def test():
            for make in self.futures(self.locked_step):
                self.assertEqual((await self.job(make)).result(), 7)
            result = await self.locks.once("k", 9, lambda _: self.threads.submit(self.locked_step), **LONG)
            self.assertEqual(result.value, 7)

        self.check(test)

    def test_collected_futures_finish_under_the_lock(self) -> None:
        async def test():
            for make in (*self.collections(), lambda: [asyncio.create_task(asyncio.to_thread(self.noted_step))]):
                await self.job(make)
                self.assert_one_step()

        self.check(test)

    def test_failure_waits_for_the_other_futures(self) -> None:
        async def test():
            for make in self.failing_collections():
                with self.assertRaises(ZeroDivisionError):
                    await self.job(make)
                self.assert_one_step()

        self.check(test)
        self.assertIs(self.next_status(), RAN)

    def test_awaitable_is_awaited_under_the_lock(self) -> None:
        async def test():
            self.assertEqual(await self.job(lambda: Deferred(self.locked_step)), 7)
            await self.job(lambda: [Deferred(self.noted_step)])
            self.assert_one_step()
            model = Deferred(lambda: model)  # as some ORMs and connection pools are
            self.assertIs(await self.job(lambda: model), model)

        self.check(test)

    def test_failed_or_lazy_work_is_not_recorded(self) -> None:
        async def test():
            for kind, makers in ((ZeroDivisionError, self.futures(self.late_failure)), (TypeError, LAZY)):
                for make in makers:
                    with self.assertRaisesRegex(kind, WRAP if kind is TypeError else ""):
                        await self.job(make)

        self.check(test)
        self.assertIs(self.next_status(), RAN)

    def test_flask_proxy_is_not_awaited(self) -> None:
        async def test():
            for proxy in (LocalProxy(SimpleNamespace), LocalProxy(ContextVar("unset"))):
                self.assertIs(await self.job(lambda proxy=proxy: proxy), proxy)

        self.check(test)

    def test_running_process_leaves_the_lock_to_expire(self) -> None:
        async def test():
            process = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE)
            with self.assertLogs("ticketing_client") as logs:
                with self.assertRaisesRegex(TypeError, "Process is still running"):
                    await self.job(lambda: process)
                with self.assertRaisesRegex(TypeError, "Process is still running"):
                    await self.locks.with_lock("not-async", lambda _: process, **LONG)
                until(lambda: str(logs.output).count("to expire") == 2)
            process.stdin.close()
            await process.wait()
            self.assertIs(await self.locks.with_lock("ended", lambda _: asyncio.sleep(0, process), **LONG), process)

        self.check(test)
        for key in ("k", "not-async"):
            self.assert_held(self.other, key)

    def test_cancelled_task_in_the_result_is_an_error_and_does_not_cancel_the_caller(self) -> None:
        async def test():
            task = asyncio.create_task(asyncio.sleep(PATIENCE))
            task.cancel()
            with self.assertRaisesRegex(CancelledError, "wrap it in an object"):
                await self.job(lambda: [task])

        self.check(test)
        self.assertIs(self.next_status(), RAN)

    def test_cancelled_call_holds_the_lock_until_a_running_future_has_ended(self) -> None:
        has_started = threading.Event()
        may_end = threading.Event()
        self.addCleanup(may_end.set)

        async def test():
            job = self.job(lambda: self.threads.submit(lambda: has_started.set() or may_end.wait()))
            call = asyncio.create_task(job)
            await asyncio.to_thread(has_started.wait)
            call.cancel()
            await asyncio.to_thread(self.locked_step)
            may_end.set()
            await asyncio.wait([call])
            self.assertTrue(call.cancelled())

        self.check(test)
        self.assertIs(self.next_status(), RAN)


class AsyncWithLock(Async):
    async def job(self, make):
        async def work(_):
            return make()

        return await self.locks.with_lock("k", work, **LONG)


class AsyncDecorator(Async):
    async def job(self, make):
        @self.locks.lock("k", min_work_budget=0, **LONG)
        async def work():
            return make()

        return await work()
