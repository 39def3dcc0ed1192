"""Semaphores, read-write locks, watches and explained timeouts against a real server."""

from __future__ import annotations

import asyncio
import contextvars
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

from support import PATIENCE, TERMS, ServerTest, until, warm_up
from test_processes import PATCH

from ticketing_client import (
    AsyncClient,
    Blocker,
    Client,
    Closed,
    InvalidKey,
    InvalidLimit,
    Timeout,
    Unavailable,
    Unsupported,
    UnsupportedDuration,
)


def is_watching(client: Any) -> bool:
    return any(query.latest for query in client._engine.broker.queries.active.copy())


class Arguments(ServerTest):
    def test_bad_limits_fail_before_anything_is_sent(self) -> None:
        address = self.dead_address()
        client, async_client = self.client(address), AsyncClient(address)
        self.addCleanup(lambda: asyncio.run(async_client.close()))

        def acquire_async(*arguments: Any, **options: Any) -> None:
            asyncio.run(async_client.acquire(*arguments, **options))

        for key, options, error, text in (
            ("k", {"limit": 0}, InvalidLimit, "0 is not between 1 and 65535"),
            ("k", {"limit": -1}, InvalidLimit, "-1 is not between"),
            ("k", {"limit": 65536}, InvalidLimit, "65536 is not between"),
            ("k", {"limit": True}, TypeError, "limit must be an int, not bool"),
            ("k", {"limit": 2.0}, TypeError, "limit must be an int, not float"),
            ("k", {"limit": "2"}, TypeError, "limit must be an int, not str"),
            ("k", {"shared": 1}, TypeError, "shared must be a bool"),
            ("k", {"limit": 1, "shared": True}, InvalidLimit, "pass only one"),
            (("a", "b"), {"limit": 2}, InvalidLimit, "key set"),
            (("a", "b"), {"shared": True}, InvalidLimit, "key set"),
        ):
            for call in (client.acquire, client.lock, acquire_async, async_client.lock):
                self.assertRaisesRegex(error, text, call, key, min_work_budget=0, **options)

    def test_bad_queries_fail_before_anything_is_sent(self) -> None:
        client = self.client(self.dead_address())
        for call in (client.holders, client.watch):
            self.assertRaises(InvalidKey, call, "a b")
            self.assertRaises(TypeError, call, ["a", "b"])
        for timeout in (0, -1, float("nan")):
            self.assertRaises(UnsupportedDuration, client.holders, "k", timeout=timeout)
        self.assertRaises(Unavailable, client.holders, "k", timeout=0.1)
        client.close()
        self.assertRaises(Closed, client.holders, "k")
        self.assertRaises(Closed, client.watch, "k")

    def test_base_protocol_is_unsupported(self) -> None:
        client = self.client(self.dead_address(), base_protocol=True)
        self.assertRaisesRegex(Unsupported, "sharing", client.acquire, "k", limit=2, **TERMS)
        self.assertRaisesRegex(Unsupported, "sharing", client.holders, "k")
        self.assertRaisesRegex(Unsupported, "sharing", next, client.watch("k"))


class Sharing(ServerTest):
    def test_semaphore_reuses_the_lowest_slot(self) -> None:
        address = self.serve()
        for client in (self.client(address), warm_up(self.client(address))):
            tickets = [client.acquire("k", limit=3, **TERMS) for _ in range(3)]
            self.assertEqual([ticket.slot for ticket in tickets], [0, 1, 2])
            self.assertRaises(Timeout, client.acquire, "k", limit=5, min_work_budget=0)
            tickets.pop(1).release()
            with tickets[0], tickets[1], client.acquire("k", limit=3, **TERMS) as ticket:
                self.assertEqual(ticket.slot, 1)
                self.assertGreater(min(each.renew() for each in (*tickets, ticket)), 0)

    def test_waiting_writer_holds_back_new_readers(self) -> None:
        client = self.client(self.serve())
        with ThreadPoolExecutor() as threads:
            with client.acquire("k", shared=True, **TERMS), client.acquire("k", shared=True, **TERMS):
                writer = threads.submit(client.acquire, "k", **TERMS)
                until(lambda: client.holders("k").waiting)
                self.assertRaisesRegex(Timeout, "1 waiting", client.acquire, "k", shared=True, min_work_budget=0)
            with writer.result() as ticket:
                self.assertEqual(ticket.slot, 0)

    def test_decorated_calls_each_see_their_own_slot(self) -> None:
        lock, together = self.client(self.serve()).lock("k", limit=3, **TERMS), threading.Barrier(3)

        @lock
        def work(_: int) -> int:
            together.wait(PATIENCE)
            self.assertRaisesRegex(RuntimeError, "not reentrant", lock.__enter__)
            return lock.ticket.slot

        with ThreadPoolExecutor(3) as threads:
            self.assertEqual(sorted(threads.map(work, range(3))), [0, 1, 2])

    def test_async_decorated_calls_each_see_their_own_slot(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.serve(), secret_file=self.secret) as client:
                lock, together = client.lock("k", shared=True, **TERMS), asyncio.Event()

                @lock
                async def work() -> int:
                    if lock.ticket.slot == 2:
                        together.set()
                    await together.wait()
                    return lock.ticket.slot

                self.assertEqual(sorted(await asyncio.gather(work(), work(), work())), [0, 1, 2])
                async with client.acquire("k", limit=2, **TERMS), client.acquire("k", limit=2, **TERMS) as second:
                    self.assertEqual((second.slot, (await client.holders("k")).holder_count), (1, 2))

        asyncio.run(main())

    def test_ambiguous_exit_releases_no_ticket_that_may_be_in_use(self) -> None:
        client = self.client(self.serve())
        lock = client.lock("k", limit=3, **TERMS)
        tickets = [contextvars.Context().run(lock.__enter__) for _ in range(3)]
        for _ in range(2):
            contextvars.Context().run(lock.__exit__, None, None, None)
            self.assertTrue(all(ticket.remaining() for ticket in tickets))
        contextvars.Context().run(lock.__exit__, None, None, None)
        self.assertFalse(any(ticket.remaining() for ticket in tickets))
        self.assertTrue(self.is_free(client, "k"))


class Timeouts(ServerTest):
    def blocker(self, client: Client, key: Any, **options: Any) -> Blocker:
        with self.assertRaises(Timeout) as raised:
            client.acquire(key, min_work_budget=0, **options)
        return raised.exception.blocker

    @mock.patch("ticketing_client._resuming.EXPLAIN_LEAD", 1.5)
    def test_set_names_the_held_key_on_every_path(self) -> None:
        address = self.serve()
        with self.client(address).acquire("users", label="worker-3", **TERMS) as ticket:
            for client in (self.client(address), warm_up(self.client(address))):
                for wait in (0, 2):
                    blocker = self.blocker(client, ("orders", "users"), wait=wait, response_grace=10)
                    self.assertEqual(blocker, Blocker("users", 1, 0, blocker.holder, False, False))
                    self.assertEqual((blocker.holder.label, blocker.holder.token), ("worker-3", ticket.token))

    def test_upgrade_waits_for_its_own_lock(self) -> None:
        address = self.serve()
        with self.client(address).acquire("k", shared=True, **TERMS):
            for client in (self.client(address), warm_up(self.client(address))):
                with client.acquire("k", shared=True, **TERMS):
                    self.assertTrue(self.blocker(client, "k").is_own)
                self.assertFalse(self.blocker(client, "k").is_own)

    @mock.patch("ticketing_client._resuming.EXPLAIN_LEAD", 3)
    def test_restart_keeps_slots_and_the_explanation_of_a_resumed_waiter(self) -> None:
        options, address = ("--state-dir", str(self.files / "state")), self.dead_address()
        holder, waiter = self.client(self.serve(*options, address=address)), self.client(address)
        first, second = (holder.acquire("k", limit=2, label=label, **TERMS) for label in "ab")
        first.release()
        with ThreadPoolExecutor() as threads, second:
            blocker = threads.submit(self.blocker, waiter, "k", wait=8, response_grace=10)
            until(lambda: holder.holders("k").waiting)
            self.server.stop()
            self.serve(*options, address=address)
            blocking = blocker.result().holder
            self.assertEqual((blocking.token, blocking.slot, blocking.limit, blocking.label), (second.token, 1, 2, "b"))
            self.assertGreater(second.renew(), 0)

    def test_reserved_key(self) -> None:
        client = self.client(self.serve())
        with ThreadPoolExecutor() as threads, client.acquire("b", **TERMS):
            threads.submit(self.is_free, client, ("a", "b"))
            self.assertEqual(until(lambda: client.holders("a").needs), ("b",))
            self.assertEqual(self.blocker(client, "a"), Blocker("a", 0, 1, None, True))


class Watching(ServerTest):
    def test_long_list_is_truncated(self) -> None:
        client = self.client(self.serve())
        tickets = [client.acquire("k", shared=True, label="x" * 128, **TERMS) for _ in range(20)]
        state = client.holders("k")
        self.assertEqual((state.holder_count, state.truncated, state.holders[0].token), (20, True, tickets[0].token))
        for ticket in tickets:
            ticket.release()

    @mock.patch("ticketing_client._requests.WATCH_WAIT", 1)
    def test_only_changes_of_the_holders_are_yielded(self) -> None:
        client = self.client(self.serve())
        with ThreadPoolExecutor() as threads, client.watch("k") as watch:
            self.assertFalse(next(watch))
            change = threads.submit(next, watch)
            until(lambda: is_watching(client))
            with client.acquire("k", label="me", **TERMS) as ticket:
                self.assertEqual([(it.token, it.label) for it in change.result().holders], [(ticket.token, "me")])
                change, queries = threads.submit(next, watch), set()
                ticket.renew()
                until(lambda: queries.update(client._engine.broker.queries.active.copy()) or len(queries) > 1)
            self.assertEqual(change.result().holders, ())

    def test_slow_reader_gets_the_latest_state(self) -> None:
        client = self.client(self.serve())
        watch = client.watch("k")
        next(watch)
        client.acquire("k", **TERMS).release()
        with client.acquire("k", **TERMS) as latest:
            self.assertFalse(client._engine.broker.queries)
            self.assertEqual(next(watch).holders[0].token, latest.token)

    def test_closing_the_watch_or_the_client_ends_the_iteration(self) -> None:
        client = self.client(self.serve())
        for close in (lambda watch: watch.close(), lambda _: client.close()):
            with ThreadPoolExecutor() as threads, client.watch("k") as watch:
                next(watch)
                rest = threads.submit(list, watch)
                until(lambda: is_watching(client))
                self.assertRaisesRegex(RuntimeError, "another thread", next, watch)
                close(watch)
                self.assertEqual((rest.result(PATIENCE), list(watch)), ([], []))
                self.assertFalse(client._engine.broker.queries)

    def test_interrupt_stops_the_query_and_loses_nothing(self) -> None:
        client = self.client(self.serve())
        watch = client.watch("k")
        next(watch)
        self.addCleanup(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, signal.default_int_handler))
        with self.assertRaises(KeyboardInterrupt):
            signal.setitimer(signal.ITIMER_REAL, 0.2)
            next(watch)
        until(lambda: not client._engine.broker.queries)
        with client.acquire("k", **TERMS):
            self.assertTrue(next(watch))

    def test_async_watch(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.serve(), secret_file=self.secret) as client, client.watch("k") as watch:
                self.assertFalse(await watch.__anext__())
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(watch.__anext__(), 0.2)
                until(lambda: not client._engine.broker.queries)
                ticket, counts = await client.acquire("k", **TERMS), []
                async for state in watch:
                    counts.append(state.holder_count)
                    if state:
                        ticket.drop()
                    else:
                        asyncio.get_running_loop().call_later(0.05, watch.close)
                self.assertEqual(counts, [1, 0])

        asyncio.run(main())

    def test_forked_child_continues_without_disturbing_its_parent(self) -> None:
        program = """
            from concurrent.futures import ThreadPoolExecutor
            watch = client.watch("k")
            assert not next(watch)
            with ThreadPoolExecutor() as threads:
                change = threads.submit(next, watch)
                until(lambda: client._engine.broker.queries)
                if (child := os.fork()) == 0:
                    ticket = client.acquire("k", label="child", **TERMS)
                    label = next(watch).holders[0].label
                    watch.close()
                    os._exit(label != "child")
                assert os.waitpid(child, 0)[1] == 0
                assert change.result().holders[0].label == "child"
        """
        self.run_program(self.serve(), program)

    def test_blocked_watcher_does_not_disturb_the_exit(self) -> None:
        program = """
            import threading
            threading.Thread(target=list, args=[client.watch("k")], daemon=True).start()
            until(lambda: client._engine.broker.queries)
        """
        self.assertEqual(self.run_program(self.serve(), program), "")

    def test_watch_yields_to_other_greenlets(self) -> None:
        program = """
            import gevent
            watch = client.watch("k")
            next(watch)
            change = gevent.spawn(next, watch)
            until(lambda: client._engine.broker.queries)
            with client.acquire("k", **TERMS):
                assert change.get()
            assert not next(watch)
            killed = gevent.spawn(next, watch)
            until(lambda: client._engine.broker.queries)
            killed.kill()
            until(lambda: not client._engine.broker.queries)
        """
        self.run_program(self.serve(), program, prelude=PATCH)
