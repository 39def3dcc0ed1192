"""The table of returned values that the Python, Java and Node clients share."""

from __future__ import annotations

import ast
import asyncio
import itertools
import multiprocessing
import subprocess
import sys
import threading
import time
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from support import PATIENCE, ServerTest, until
from test_lazy import LONG, Deferred, async_generator
from test_once import DONE, RAN, fail, token
from test_vectors import VECTORS
from werkzeug.local import LocalProxy

from ticketing_client import AsyncClient, Client, _lazy

ERRORS = {
    "returned": (type(None),),
    "waited": (type(None),),
    "failed": (ZeroDivisionError, CancelledError),
    "refused": (TypeError,),
    "expires": (TypeError, ZeroDivisionError),
}
SPAWN = multiprocessing.get_context("spawn")


def rows(column: int) -> list[tuple[str, str]]:
    """Returns each shape with its outcome in one column."""
    lines = [line.partition("#")[0].split() for line in (VECTORS / "returned.txt").read_text().splitlines()]
    found = [(fields[0], fields[column]) for fields in lines if fields and fields[column] != "-"]
    assert found
    return [row for row in found if "buffered_map" not in row[0] or sys.version_info >= (3, 14)]


class Shapes(ExitStack):
    """Builds the value of one row. Each `make_` method is a wrapper or an atom of the table."""

    def __init__(self, is_held) -> None:
        super().__init__()
        self.is_held = is_held
        self.threads = self.enter_context(ThreadPoolExecutor(8))
        self.may_finish = threading.Event()  # for pending parts
        self.may_exit = threading.Event()  # for running parts
        self.pending = 0
        self.endings = []  # whether the lock was held as each pending part ended
        self.untouched = []  # iterators, each with its first item

    def __exit__(self, *error):
        self.may_finish.set()
        self.may_exit.set()
        return super().__exit__(*error)

    def build(self, node):
        if isinstance(node, ast.Name):
            return getattr(self, f"make_{node.id}")()
        return getattr(self, f"make_{node.func.id}")(*map(self.build, node.args))

    def later(self, function):
        """Returns the body of a pending part."""

        def finish(*_):
            self.may_finish.wait(PATIENCE)
            time.sleep(0.01)  # lets a call that does not wait return first
            self.endings.append(self.is_held())
            return function()

        self.pending += 1
        return finish

    def watched(self, iterator, first):
        self.untouched.append((iterator, first))
        return iterator

    def run_on(self, *_) -> None:
        self.may_exit.wait(PATIENCE)

    def pool(self):
        return self.enter_context(ThreadPool(1))

    def make_list(self, *items):
        return list(items)

    def make_set(self, *items):
        return set(items)

    def make_tuple(self, *items):
        return items

    def make_cycle(self, item):
        cycle = [item]
        cycle.append(cycle)
        return cycle

    def make_map(self, item):
        return {"item": item}

    def make_object(self, item):
        return SimpleNamespace(item=item)

    def make_future(self, item):
        return self.threads.submit(self.later(lambda: item))

    def make_done(self, item):
        future = Future()
        future.set_result(item)
        return future

    def make_executor_map(self, item):
        return self.threads.map(self.later(lambda: item), [1])

    def make_value(self):
        return "value"

    def make_null(self):
        return None

    def make_iterator(self):
        return self.watched(iter([1]), 1)

    def make_file(self):
        return self.watched(self.enter_context(Path(__file__).open()), f'"""{__doc__}"""\n')

    def make_proxy(self):
        return LocalProxy(SimpleNamespace)

    def make_failure(self):
        return self.threads.submit(self.later(fail))

    def make_cancelled(self):
        future = Future()
        future.cancel()
        return future

    def make_awaitable(self):
        def resume():
            self.may_finish.set()  # the call is waiting, and `finish` would block its loop
            return finish()

        finish = self.later(str)
        return Deferred(resume)

    def make_coroutine(self):
        return asyncio.sleep(0)

    def make_lazy(self):
        return self.watched((item for item in [1]), 1)

    def make_endless(self):
        return self.watched(itertools.count(), 0)

    def make_adapter(self):
        return self.watched(map(str, [1]), "1")

    def make_async_lazy(self):
        return async_generator()

    def make_buffered_map(self):
        return self.threads.map(self.run_on, [1, 2], buffersize=1)

    def make_process(self):
        return self.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE))

    def make_ended_process(self):
        process = self.make_process()
        process.communicate()
        return process

    def make_process_and_exit(self):
        process = self.make_process()
        return [process, self.threads.submit(self.later(process.communicate))]

    def make_new_thread(self):
        return threading.Thread(target=self.run_on)

    def make_thread(self):
        thread = self.make_new_thread()
        thread.start()
        self.callback(thread.join)
        return thread

    def make_ended_thread(self):
        thread = threading.Thread()
        thread.start()
        thread.join()
        return thread

    def make_forked(self):
        process = SPAWN.Process(target=time.sleep, args=[PATIENCE])
        process.start()
        self.callback(process.join)
        self.callback(process.kill)
        return process

    def make_ended_forked(self):
        process = self.make_forked()
        process.kill()
        process.join()
        return process

    def make_pool_result(self):
        return self.pool().apply_async(self.run_on)

    def make_ended_pool_result(self):
        result = self.pool().apply_async(str)
        result.wait()
        return result

    def make_pool_iterator(self):
        return self.pool().imap(self.run_on, [1])


class Table(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve("--state-dir", str(self.files / "state"))
        self.other = self.client(self.address)

    def check_rows(self, column: int, call, is_job: bool = False) -> None:
        for shape, outcome in rows(column):
            with self.subTest(shape), Shapes(lambda shape=shape: bool(self.other.holders(shape))) as shapes:
                self.check_row(shapes, shape, outcome, call)
                if is_job:
                    status = self.other.once(shape, 1, token, **LONG).status
                    self.assertIs(status, DONE if outcome in ("returned", "waited") else RAN)

    def check_row(self, shapes: Shapes, shape: str, outcome: str, call) -> None:
        def take(parts):
            found = original_take(parts)
            if found:  # the call is about to wait
                shapes.may_finish.set()
            return found

        def work():
            built.append(shapes.build(ast.parse(shape, mode="eval").body))
            return built[0]

        original_take = _lazy._Parts.take
        built = []
        error = None
        with mock.patch.object(_lazy._Parts, "take", take), mock.patch("ticketing_client._driver.log") as log:
            try:
                result = call(shape, work)
            except Exception as raised:
                error = raised
            endings = list(shapes.endings)
            if outcome == "expires":
                until(lambda: "to expire" in str(log.mock_calls))
        self.assertTrue(built, error)
        self.assertIsInstance(error, ERRORS[outcome])
        if isinstance(error, TypeError):
            self.assertIn("wrap it in an object", str(error))
        if error is None and shape != "awaitable":
            self.assertIs(result, built[0])
        is_never_awaited = outcome == "refused" and "awaitable" in shape
        self.assertEqual(endings, [] if outcome == "returned" else [True] * (shapes.pending - is_never_awaited))
        for iterator, first in shapes.untouched:
            self.assertEqual(next(iterator), first)
        if outcome == "expires":
            self.other.release(shape, self.other.holders(shape).holders[0].token)
        until(lambda: not self.other.holders(shape))

    def blocking(self, call):
        def run(key, work):
            with Client(self.address, secret_file=self.secret) as client:
                return call(client, key, work)

        return run

    def in_loop(self, call):
        async def main(key, work):
            async def async_work(*_):
                return work()

            async with AsyncClient(self.address, secret_file=self.secret) as client:
                return await call(client, key, async_work)

        return lambda key, work: asyncio.run(main(key, work))

    def test_with_lock(self) -> None:
        self.check_rows(1, self.blocking(lambda client, key, work: client.with_lock(key, lambda *_: work(), **LONG)))

    def test_decorator(self) -> None:
        self.check_rows(1, self.blocking(decorated))

    def test_job(self) -> None:
        call = self.blocking(lambda client, key, work: client.once(key, 1, **LONG)(work)().value)
        self.check_rows(1, call, is_job=True)

    def test_async_with_lock(self) -> None:
        self.check_rows(2, self.in_loop(partial(AsyncClient.with_lock, **LONG)))

    def test_async_decorator(self) -> None:
        self.check_rows(2, self.in_loop(decorated))

    def test_async_job(self) -> None:
        async def call(client, key, work):
            return (await client.once(key, 1, work, **LONG)).value

        self.check_rows(2, self.in_loop(call), is_job=True)


def decorated(client, key, work):
    return client.lock(key, min_work_budget=0, **LONG)(work)()
