"""Each block of a shared lock leaves with its own ticket, whichever thread, task or greenlet runs it."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import copy
import itertools
import pickle
from concurrent.futures import ThreadPoolExecutor

from support import TERMS, ServerTest, until
from test_processes import PATCH

from ticketing_client import AsyncClient, LockLost, Released, Timeout


class Wrapper:
    def __init__(self, lock):
        self.lock = lock

    def __enter__(self):
        return self.lock.__enter__()

    def __exit__(self, *error):
        return self.lock.__exit__(*error)

    async def __aenter__(self):
        return await self.lock.__aenter__()

    async def __aexit__(self, *error):
        return await self.lock.__aexit__(*error)


def in_generator(lock):
    def block():
        with lock as ticket:
            yield ticket
            assert getattr(lock, "lock", lock).ticket is ticket

    generator = block()
    return next(generator), lambda: next(generator, None)


def in_wrapped_generator(lock):
    return in_generator(Wrapper(lock))


def in_exit_stack(lock):
    stack = contextlib.ExitStack()
    return stack.enter_context(lock), stack.pop_all().close


def pushed_after_entry(lock):
    ticket, stack = lock.__enter__(), contextlib.ExitStack()
    stack.callback(lock.__exit__, None, None, None)
    return ticket, stack.close


def pushed_as_a_context_manager(lock):
    ticket = lock.__enter__()
    stack = contextlib.ExitStack()
    stack.push(lock)
    return ticket, stack.close


def in_wrapped_exit_stack(lock):
    return in_exit_stack(Wrapper(lock))


class SharedLocks(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve()
        self.shared, self.other = self.client(self.address), self.client(self.address)
        self.lock = self.shared.lock("k", **TERMS)
        self.threads = [ThreadPoolExecutor(1) for _ in range(2)]
        for thread in self.threads:
            self.addCleanup(thread.shutdown)

    def test_overrunning_block_does_not_release_its_successor(self) -> None:
        a, b = (lambda *call, thread=thread: thread.submit(*call).result() for thread in self.threads)

        def here(function, *arguments):
            return function(*arguments)

        for enter in (in_generator, in_wrapped_generator, in_exit_stack, pushed_after_entry):
            for places in ((here, here, here), (a, a, a), (a, b, b), (a, b, a), (a, a, b)):
                with self.subTest(enter.__name__):
                    first, leave_first = places[0](enter, self.lock)
                    self.shared.release("k", first.token)
                    second, leave_second = places[1](enter, self.lock)
                    self.assertRaisesRegex(LockLost, str(first.token), places[2], leave_first)
                    self.assertTrue(second.remaining())
                    self.assert_held(self.other, "k")
                    places[0](leave_second)
                    self.assertFalse(second.remaining())

    def test_successor_may_leave_first_on_the_overrunning_blocks_thread(self) -> None:
        for enter in (in_generator, in_wrapped_generator, in_exit_stack):
            first, leave_first = enter(self.lock)
            self.shared.release("k", first.token)
            self.threads[0].submit(enter, self.lock).result()[1]()
            self.assertTrue(self.is_free(self.other, "k"))
            self.assertRaises(LockLost, leave_first)

    def test_wrapped_blocks_release_their_holds_while_another_stays_open(self) -> None:
        lock = self.shared.lock("k", limit=2, **TERMS)
        slow, leave_slow = self.threads[0].submit(in_wrapped_exit_stack, lock).result()
        for _ in range(3):
            with Wrapper(lock):
                pass
            self.assertEqual([holder.token for holder in self.other.holders("k").holders], [slow.token])
        leave_slow()
        self.assertFalse(self.other.holders("k"))

    def test_wrapped_blocks_of_tasks_release_their_holds_while_another_stays_open(self) -> None:
        async def request(lock) -> None:
            async with Wrapper(lock):
                pass

        async def main() -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                lock = client.lock("k", limit=2, **TERMS)
                async with Wrapper(lock) as slow:
                    await asyncio.create_task(request(lock))
                    self.assertEqual([holder.token for holder in self.other.holders("k").holders], [slow.token])

        asyncio.run(main())

    def test_stuck_wrapped_block_that_lost_the_lock_does_not_keep_its_successors_hold(self) -> None:
        stuck, leave_stuck = self.threads[0].submit(in_wrapped_exit_stack, self.lock).result()
        self.shared.release("k", stuck.token)
        with Wrapper(self.lock):
            pass
        self.assertTrue(self.is_free(self.other, "k"))
        self.assertRaises(LockLost, leave_stuck)

    def test_blocks_of_a_semaphore_release_their_own_holds_in_any_order(self) -> None:
        lock = self.shared.lock("k", limit=4, **TERMS)
        direct, leave_direct = contextvars.Context().run(pushed_as_a_context_manager, lock)
        for enter in (in_generator, in_exit_stack):
            for order in itertools.permutations(range(3)):
                contexts = [contextvars.Context() for _ in order]
                blocks = [context.run(enter, lock) for context in contexts]
                for count, index in enumerate(order, 1):
                    contexts[index - 1].run(blocks[index][1])  # in the context of another block
                    ended = {index for index, (ticket, _) in enumerate(blocks) if not ticket.remaining()}
                    self.assertEqual(ended, set(order[:count]))
        self.assertTrue(direct.remaining())
        leave_direct()
        self.assertFalse(self.other.holders("k"))

    def test_exit_stack_that_closes_inside_another_does_not_release_its_hold(self) -> None:
        lock = self.shared.lock("k", limit=2, **TERMS)
        passed, close = self.threads[0].submit(in_exit_stack, lock).result()
        with contextlib.ExitStack() as stack:
            own = stack.enter_context(lock)
            close()
            self.assertEqual([holder.token for holder in self.other.holders("k").holders], [own.token])
            self.assertFalse(passed.remaining())

    def test_async_exit_stack_that_closes_inside_another_does_not_release_its_hold(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                lock = client.lock("k", limit=2, **TERMS)
                passed = contextlib.AsyncExitStack()
                await asyncio.create_task(passed.enter_async_context(lock))
                async with contextlib.AsyncExitStack() as stack:
                    own = await stack.enter_async_context(lock)
                    await passed.aclose()
                    self.assertEqual([holder.token for holder in self.other.holders("k").holders], [own.token])

        asyncio.run(main())

    def test_direct_exits_from_elsewhere_release_no_hold_until_all_of_their_blocks_have_left(self) -> None:
        def with_saved_methods(lock):
            if not methods:
                methods.extend([lock.__enter__, lock.__exit__])
            return methods[0](), lambda: methods[1](None, None, None)

        methods = []
        for enter in (in_wrapped_exit_stack, pushed_after_entry, pushed_as_a_context_manager, with_saved_methods):
            lock = self.shared.lock("k", limit=3, **TERMS)
            with self.subTest(enter.__name__), self.assertLogs("ticketing_client") as logs:
                contexts = [contextvars.Context() for _ in range(3)]
                blocks = [context.run(enter, lock) for context in contexts]
                for index in (2, 1, 0):
                    self.assertEqual(self.other.holders("k").holder_count, 3)
                    contextvars.Context().run(blocks[index][1])
                until(lambda: not self.other.holders("k"))
                self.assertEqual(["direct call" in line for line in logs.output], [True])

    def test_decorated_call_keeps_its_ticket_while_a_generator_holds_the_lock(self) -> None:
        successor = []

        @self.lock
        def work() -> None:
            self.shared.release("k", self.lock.ticket.token)
            successor.extend(in_generator(self.lock))

        self.assertRaises(LockLost, work)
        self.assert_held(self.other, "k")
        successor[1]()

    def test_next_job_on_the_holders_thread_waits_its_turn(self) -> None:
        lock = self.shared.lock("k", min_work_budget=0, lease=250)
        for run in (lambda *call: self.threads[0].submit(*call).result(), lambda *c: contextvars.Context().run(*c)):
            _, leave = run(in_generator, lock)
            self.assertRaises(Timeout, run, in_generator, lock)
            leave()

    def test_next_job_on_the_holders_thread_does_not_get_its_ticket(self) -> None:
        for run in (lambda *call: self.threads[0].submit(*call).result(), lambda *c: contextvars.Context().run(*c)):
            for enter in (in_generator, in_wrapped_generator, in_exit_stack):
                _, leave = run(enter, self.lock)
                self.assertRaisesRegex(RuntimeError, "as ticket", run, lambda: self.lock.ticket)
                run(leave)

    def test_function_called_in_another_context_gets_the_blocks_ticket(self) -> None:
        def read():
            return contextvars.Context().run(lambda: self.lock.ticket)

        with self.lock as ticket:
            self.assertIs(read(), ticket)
        self.assertGreater(self.lock(read)().token, ticket.token)

    def test_later_call_of_the_entering_coroutine_does_not_get_the_ticket(self) -> None:
        async def call(function):
            return function()

        def run(function):
            try:
                contextvars.Context().run(call(function).send, None)
            except StopIteration as stop:
                return stop.value

        with contextlib.ExitStack() as stack:
            run(lambda: stack.enter_context(self.lock))
            for _ in range(100):  # a frame may reuse the address of the one that entered
                with self.assertRaisesRegex(RuntimeError, "as ticket"):
                    run(lambda: self.lock.ticket)

    def test_reentry_that_would_deadlock_is_refused(self) -> None:
        async def enter():
            return in_generator(self.lock)

        async def two_tasks() -> None:
            _, leave = await asyncio.create_task(enter())
            with self.assertRaisesRegex(RuntimeError, "not reentrant"):
                await asyncio.create_task(enter())
            leave()

        asyncio.run(two_tasks())
        for enter_outer in (in_generator, in_exit_stack):
            _, leave = enter_outer(self.lock)
            self.assertRaisesRegex(RuntimeError, "not reentrant", in_generator, self.lock)
            leave()

    def test_explicit_early_exit_does_not_leave_twice(self) -> None:
        with self.lock:
            self.lock.__exit__(None, None, None)
            self.threads[0].submit(self.lock.__enter__).result()
        self.assert_held(self.other, "k")
        self.lock.__exit__(None, None, None)
        self.assertTrue(self.is_free(self.other, "k"))

    def test_tasks(self) -> None:
        async def in_async_generator(lock):
            async def block():
                async with lock as ticket:
                    yield ticket

            async def leave():
                async for _ in generator:
                    pass

            generator = block()
            return await generator.__anext__(), leave

        async def in_async_stack(lock):
            stack = contextlib.AsyncExitStack()
            return await stack.enter_async_context(lock), stack.aclose

        async def main() -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                lock = client.lock("k", **TERMS)
                for enter in (in_async_generator, in_async_stack, lambda lock: in_async_generator(Wrapper(lock))):
                    first, leave_first = await asyncio.create_task(enter(lock))
                    await client.release("k", first.token)
                    second, leave_second = await enter(lock)
                    with self.assertRaises(LockLost):
                        await leave_first()
                    self.assertIs(lock.ticket, second)
                    self.assert_held(self.other, "k")
                    await asyncio.create_task(leave_second())

        asyncio.run(main())

    def test_task_does_not_get_the_ticket_of_another_when_a_generator_runs_the_loop(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                lock = client.lock("k", **TERMS)

                async def outsider() -> None:
                    self.assertRaisesRegex(RuntimeError, "does not hold", lambda: lock.ticket)

                async with lock:
                    await asyncio.create_task(outsider())

        next(asyncio.run(main()) for _ in range(1))

    def test_greenlets(self) -> None:
        program = """
            import gevent
            from test_shared_locks import in_generator
            lock = client.lock("k", **TERMS)
            first, leave_first = gevent.spawn(in_generator, lock).get()
            client.release("k", first.token)
            second, leave_second = in_generator(lock)
            unittest.TestCase().assertRaises(LockLost, leave_first)
            assert second.renew()
            gevent.spawn(leave_second).get()
        """
        self.run_program(self.address, program, PATCH)

    def test_copies_share_the_hold_and_pickling_is_refused(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                ticket = await client.acquire("other", **TERMS)
                check(client, client.lock("k", **TERMS), ticket)
                self.assertIs(await ticket.release(), Released.RELEASED)

        def check(*handles) -> None:
            for handle in handles:
                self.assertIs(copy.copy(handle), handle)
                self.assertIs(copy.deepcopy([handle])[0], handle)
                self.assertRaisesRegex(TypeError, f"cannot pickle {type(handle).__name__}; ", pickle.dumps, handle)

        with self.lock as ticket:
            check(self.shared, self.lock, ticket)
            self.assert_held(self.other, "k")
        asyncio.run(main())
