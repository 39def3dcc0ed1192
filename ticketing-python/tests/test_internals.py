"""When a private interface stops working, the library says so and releases no hold that may be in use."""

from __future__ import annotations

import ast
import asyncio
import contextlib
import contextvars
import dis
import subprocess
import sys
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import anyio
import test_callbacks
import test_cancellation
import test_lazy
from support import PATIENCE, TERMS, ServerTest, until
from test_shared_locks import in_exit_stack, in_generator, in_wrapped_generator

import ticketing_client
from ticketing_client import Client
from ticketing_client._statements import WatchedExit


class Confinement(unittest.TestCase):
    def test_only_one_module_reads_frames_or_private_attributes_of_other_packages(self) -> None:
        paths = [path for path in Path(ticketing_client.__file__).parent.glob("*.py") if path.stem != "_internals"]
        nodes = [node for path in paths for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))]
        attributes = [node for node in nodes if isinstance(node, ast.Attribute)]
        own = {node.attr for node in attributes if isinstance(node.ctx, ast.Store)}
        own |= {node.name for node in nodes if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))}
        own |= {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
        used = {node.attr for node in attributes if node.attr.startswith(("_", "f_")) and not node.attr.endswith("__")}
        self.assertEqual(used - own, {"_replace", "_exit"} - own)  # of `NamedTuple` and `os`, which document them


class Statements(unittest.TestCase):
    def test_a_block_of_any_length_is_recognized(self) -> None:
        class Manager:
            def __enter__(self):
                return self._statement

            __exit__ = WatchedExit(lambda *_: None)

        for length in (1, 300, 40_000):  # a jump over the block needs no, one or two prefixes
            names = {"manager": Manager()}
            exec("with manager as statement:\n" + "    x = 1\n" * length, names)
            self.assertIsNotNone(names["statement"], length)


class Runtime(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve()
        self.other = self.client(self.address)
        patch = mock.patch("ticketing_client._internals._warned", set())
        patch.start()
        self.addCleanup(patch.stop)

    def test_without_frames_each_block_still_releases_only_its_own_hold(self) -> None:
        lock = self.client(self.address).lock("k", limit=2, **TERMS)
        no_frames = mock.Mock(wraps=sys, modules=sys.modules, version_info=sys.version_info)
        del no_frames._getframe
        with mock.patch("ticketing_client._internals.sys", no_frames), self.assertLogs("ticketing_client") as logs:
            for enter in (in_generator, in_exit_stack, in_wrapped_generator):
                contexts = [contextvars.Context(), contextvars.Context()]
                first, leave_first = contexts[0].run(enter, lock)
                second, leave_second = contexts[1].run(enter, lock)
                contexts[1].run(leave_second)
                self.assertTrue(first.remaining())
                self.assertEqual(bool(second.remaining()), enter is in_wrapped_generator)
                contexts[0].run(leave_first)
                until(lambda: not self.other.holders("k"))
            with lock:
                self.assertRaises(RuntimeError, contextvars.Context().run, lambda: lock.ticket)
        self.assertEqual(sum("cannot use stack frames" in line for line in logs.output), 1)

    def test_without_bytecode_a_block_still_releases_its_hold(self) -> None:
        class Code:
            co_flags = 0

        client = self.client(self.address)
        for bytecode, offset in ((b"", -1), (b"", 0), (bytes([dis.EXTENDED_ARG, 0]), 0), (None, 0)):
            frame = SimpleNamespace(f_code=Code(), f_lasti=offset, f_globals={}, f_back=None)
            if bytecode is not None:
                frame.f_code.co_code = bytecode
            with mock.patch("ticketing_client._internals._frame", return_value=frame):
                for enter in (client.acquire, client.lock):
                    with enter("k", **TERMS):
                        self.assert_held(self.other, "k")
                    self.assertFalse(self.other.holders("k"))

    def test_without_work_items_a_pool_job_does_not_release_the_hold_of_another(self) -> None:
        lock = self.client(self.address).lock("k", **TERMS)
        with ThreadPoolExecutor(1) as threads, self.assertLogs("ticketing_client") as logs:
            changed = {"concurrent.futures.thread": SimpleNamespace(ThreadPoolExecutor=ThreadPoolExecutor)}
            with mock.patch.dict(sys.modules, changed):
                _, leave = threads.submit(in_exit_stack, lock).result()
                self.assertRaisesRegex(RuntimeError, "not reentrant", threads.submit(in_exit_stack, lock).result)
            self.assert_held(self.other, "k")
            leave()
        self.assertIn("ThreadPoolExecutor", logs.output[0])
        self.assertTrue(self.is_free(self.other, "k"))

    def test_without_a_list_of_threads_closing_releases_no_hold_of_another_thread(self) -> None:
        tickets = []
        with contextlib.ExitStack() as stack:
            logs = stack.enter_context(self.assertLogs("ticketing_client"))
            stack.enter_context(mock.patch("sys._current_frames", side_effect=RuntimeError))
            stack.enter_context(mock.patch("ticketing_client._broker.CLOSE_TIMEOUT", 0.1))
            client = stack.enter_context(Client(self.address, secret_file=self.secret))
            thread = threading.Thread(target=lambda: tickets.append(client.acquire("k", **TERMS)))
            thread.start()
            thread.join()
        self.assertIn("sys._current_frames", logs.output[0])
        self.assert_held(self.other, "k")
        tickets[0].drop()

    def test_without_finalizers_a_worker_leaves_its_locks_to_expire(self) -> None:
        program = """
            import multiprocessing

            def work():
                global ticket
                del multiprocessing.util.Finalize
                ticket = client.acquire("k", **TERMS)

            worker = multiprocessing.get_context("fork").Process(target=work)
            worker.start()
            worker.join()
            assert worker.exitcode == 0
        """
        self.assertIn("cannot use multiprocessing.util.Finalize", self.run_program(self.address, program))
        self.assert_held(self.other, "k")

    def test_without_the_registry_of_threading_a_client_thread_still_ends(self) -> None:
        program = """
            from ticketing_client import _internals
            _internals.threading = object()
            client.with_lock("k", lambda *_: None, wait=PATIENCE)
            client.close()
            until(lambda: len(sys._current_frames()) == 1)
        """
        self.assertEqual(self.run_program(self.address, program), "")

    def test_without_ctypes_an_exit_from_a_callback_ends_the_process_and_releases_nothing(self) -> None:
        program = """
sys.modules["ctypes"] = None
with client.acquire("other", **TERMS):
    work()
"""
        process = self.spawn(
            self.address, "-c", test_callbacks.ExitFromCallback.PRELUDE + program, stderr=subprocess.PIPE
        )
        self.assertIn("cannot raise SystemExit in another thread", process.communicate(timeout=PATIENCE)[1])
        self.assertEqual(process.returncode, 3)
        self.assert_held(self.other, "other")


class ExecutorMap(test_lazy.LazyTest):
    def check_map_with_unknown_calls(self, start_map) -> None:
        may_end = threading.Event()
        self.addCleanup(may_end.set)
        with self.assertLogs("ticketing_client") as logs:
            with self.assertRaisesRegex(TypeError, "cannot wait for the calls"):
                self.jobs.with_lock("k", lambda *_: start_map(may_end.wait, [PATIENCE]), **test_lazy.LONG)
            until(lambda: "to expire" in str(logs.output))
        self.assert_held(self.other, "k")

    def test_unknown_variables_leave_the_lock_to_expire(self) -> None:
        with mock.patch("inspect.getgeneratorlocals", return_value={}):
            self.check_map_with_unknown_calls(self.threads.map)

    def test_iterator_that_is_no_generator_leaves_the_lock_to_expire(self) -> None:
        class Results:
            __module__ = "concurrent.futures._base"

            def __init__(inner, *arguments) -> None:
                inner.results = self.threads.map(*arguments)

            def __iter__(inner):
                return inner

            def __next__(inner):
                return next(inner.results)

        self.check_map_with_unknown_calls(Results)


class FixedTask(asyncio.Task):
    def __setattr__(self, name: str, value: object) -> None:
        if name == "cancel":
            raise AttributeError(name)
        super().__setattr__(name, value)


class Tasks(test_cancellation.CallTest):
    def check_expiry(self, scenario, work, cause: str) -> None:
        for call in self.calls(work):
            with self.assertLogs("ticketing_client") as logs:
                asyncio.run(scenario(call))
                until(
                    lambda logs=logs: f"to expire, because its work may still be running: {cause}" in str(logs.output)
                )
            self.assert_held(self.other, "k")
            self.other.release("k", self.other.holders("k").holders[0].token)
        self.assertEqual(self.rollbacks, 2)

    async def cancelled_work(self, ticket) -> None:
        self.scope.cancel()
        await self.work(ticket)

    def test_unknown_state_of_anyio_cancels_once_and_leaves_the_lock_to_expire(self) -> None:
        async def scenario(call):
            changed = {"anyio._backends._asyncio": SimpleNamespace(_task_states=object())}
            with anyio.CancelScope() as self.scope, mock.patch.dict(sys.modules, changed):
                await call()

        self.check_expiry(scenario, self.cancelled_work, "this version of anyio")

    def test_unknown_message_of_anyio_cancels_once_and_releases_after_the_rollback(self) -> None:
        async def scenario(call):
            with anyio.CancelScope() as self.scope:
                await call()

        with mock.patch("ticketing_client._supervisor.is_from_anyio", return_value=False):
            for call in self.calls(self.cancelled_work):
                asyncio.run(scenario(call))
                self.await_release()
        self.assertEqual(self.rollbacks, 2)

    def test_unknown_message_of_anyio_in_a_shield_leaves_the_lock_to_expire(self) -> None:
        async def work(ticket):
            with anyio.CancelScope(shield=True):
                await self.cancelled_work(ticket)

        async def scenario(call):
            with anyio.CancelScope() as self.scope:
                await call()

        with mock.patch("ticketing_client._supervisor.is_from_anyio", return_value=False):
            self.check_expiry(scenario, work, "a cancellation interrupted a shielded anyio scope")

    def test_task_whose_cancel_cannot_be_replaced_leaves_the_lock_to_expire(self) -> None:
        async def scenario(call):
            loop = asyncio.get_running_loop()
            loop.set_task_factory(lambda _, coroutine, **options: FixedTask(coroutine, loop=loop, **options))
            task = asyncio.create_task(call())
            await self.started()
            task.cancel()
            await asyncio.wait([task])

        self.check_expiry(scenario, self.work, "this event loop's tasks")
