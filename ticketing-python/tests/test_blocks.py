"""A ticket renews from its grant, until it is released or its block can no longer end."""

from __future__ import annotations

import asyncio
import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from support import PATIENCE, TERMS, ServerTest, until, warm_up, warm_up_async

from ticketing_client import AsyncClient, LockLost, Loss, Released, Unsupported, UnsupportedDuration

SHORT = {**TERMS, "lease": 3}
OVER_A_LEASE = 3.5


class Blocks(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve()
        self.other = self.client(self.address)

    def outlast_lease(self, *tickets) -> None:
        """Blocks the thread without calling the client of `tickets`."""
        time.sleep(OVER_A_LEASE)
        for ticket in tickets:
            self.assertIsNone(ticket.loss, ticket.key)
            self.assert_held(self.other, ticket.key)

    def test_each_kind_of_block_renews(self) -> None:
        def run(prefix, client) -> None:
            lock = client.lock(f"{prefix}/decorator", **SHORT)
            with client.acquire(f"{prefix}/acquire", **SHORT) as first, client.lock(prefix, **SHORT) as second:
                lock(lambda: self.outlast_lease(first, second, lock.ticket))()
            self.assertFalse(self.other.holders(prefix))

        with ThreadPoolExecutor() as threads:
            list(threads.map(run, ("new", "busy"), (self.client(self.address), warm_up(self.client(self.address)))))

    def test_each_kind_of_async_block_renews_while_its_loop_is_blocked(self) -> None:
        async def main(prefix) -> None:
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                if prefix == "busy":
                    await warm_up_async(client)
                lock = client.lock(f"{prefix}/decorator", **SHORT)

                @lock
                async def work(*tickets) -> None:
                    self.outlast_lease(*tickets, lock.ticket)

                async with client.acquire(f"{prefix}/acquire", **SHORT) as one, client.lock(prefix, **SHORT) as two:
                    await work(one, two)

        with ThreadPoolExecutor() as threads:
            list(threads.map(asyncio.run, map(main, ("new", "busy"))))

    def test_ticket_renews_outside_a_block(self) -> None:
        async def acquire():
            return await asynchronous.acquire("async", **SHORT)

        asynchronous = AsyncClient(self.address, secret_file=self.secret)
        self.addCleanup(lambda: asyncio.run(asynchronous.close()))
        new = self.client(self.address).acquire("new", **SHORT)
        busy = warm_up(self.client(self.address)).acquire("busy", **SHORT)
        tickets = (new, busy, asyncio.run(acquire()))
        self.outlast_lease(*tickets)
        for ticket in tickets:
            ticket.drop()

    def test_lease_is_fixed_on_request_and_without_the_extension(self) -> None:
        client = self.client(self.address)
        bare = client.acquire("bare", auto_renew=False, **SHORT)
        with self.assertLogs("ticketing_client"), contextlib.suppress(LockLost), contextlib.ExitStack() as stack:
            blocks = (
                client.acquire("acquire", auto_renew=False, **SHORT),
                client.lock("lock", auto_renew=False, **SHORT),
                self.client(self.address, base_protocol=True).lock("base-client", **SHORT),
                self.client(self.serve("--base-protocol")).lock("base-server", **SHORT),
            )
            for ticket in (bare, *map(stack.enter_context, blocks)):
                self.assertIs(ticket.wait_lost(PATIENCE), Loss.EXPIRED, ticket.key)
                self.assertIsNone(ticket.renewal_error)

    def test_maximum_hold_ends_a_block_that_hangs(self) -> None:
        with self.assertRaises(LockLost), self.client(self.address).lock("k", max_hold=4, **SHORT) as ticket:
            loss = ticket.wait_lost(PATIENCE)
        self.assertIs(loss, Loss.MAX_HOLD)

    def test_long_wait_needs_renewal(self) -> None:
        terms = {"min_work_budget": 0, "wait": 255.5}
        self.assertIs(self.other.acquire("k", **terms).release(), Released.RELEASED)
        self.assertRaises(UnsupportedDuration, self.other.lock, "k", auto_renew=False, **terms)
        for client in (self.client(self.address, base_protocol=True), self.client(self.serve("--base-protocol"))):
            self.assertRaisesRegex(Unsupported, "waits above 255 s", client.acquire, "k", **terms)
            self.assertIs(client.acquire("k", min_work_budget=0, wait=255).release(), Released.RELEASED)

    def test_block_of_a_closed_loop_stops_renewing(self) -> None:
        client = AsyncClient(self.address, secret_file=self.secret)
        self.addCleanup(lambda: asyncio.run(client.close()))

        async def work(block, entered) -> None:
            async with block("k", **SHORT):
                entered.set_result(None)
                await asyncio.Future()

        for block in (client.acquire, client.lock):
            with self.assertLogs("ticketing_client") as logs:
                with contextlib.closing(asyncio.new_event_loop()) as loop:
                    loop.set_exception_handler(lambda *_: None)  # it would report the pending task
                    entered = loop.create_future()
                    task = loop.create_task(work(block, entered))
                    loop.run_until_complete(entered)
                self.assertTrue(self.is_free(self.other, "k"))
                until(lambda logs=logs: "without leaving" in str(logs.output))
            task.get_coro().close()

    def test_block_stops_renewing_when_the_thread_of_its_loop_has_ended(self) -> None:
        client = AsyncClient(self.address, secret_file=self.secret)
        self.addCleanup(lambda: asyncio.run(client.close()))

        async def work() -> None:
            async with client.lock("k", **SHORT):
                entered.set_result(None)
                await asyncio.Future()

        with contextlib.closing(asyncio.new_event_loop()) as loop, self.assertLogs("ticketing_client") as logs:
            loop.set_exception_handler(lambda *_: None)  # it would report the pending task
            entered = loop.create_future()
            task = loop.create_task(work())
            with ThreadPoolExecutor(1) as thread:
                thread.submit(loop.run_until_complete, entered).result()
            self.assertTrue(self.is_free(self.other, "k"))
            until(lambda: "without leaving" in str(logs.output))
        task.get_coro().close()

    def test_short_blocks_do_not_each_wake_the_io_thread(self) -> None:
        client = warm_up(self.client(self.address))
        driver = client._engine.driver
        with mock.patch("ticketing_client._direct.TIMEOUT", PATIENCE), contextlib.ExitStack() as stack:
            stack.enter_context(client.acquire("first", **TERMS))
            until(lambda: driver._is_parked and driver.is_idle)
            with mock.patch.object(driver, "wake") as wake:
                for number in range(10):
                    stack.enter_context(client.acquire(f"k{number}", **TERMS))
            wake.assert_not_called()

    def test_locks_survive_a_blocked_gevent_scheduler(self) -> None:
        program = f"""
            import gevent
            terms = {SHORT!r}

            def block_the_scheduler():
                gevent.monkey.get_original("time", "sleep")({OVER_A_LEASE})  # as a C library's system call does
                deadline = time.monotonic() + {OVER_A_LEASE}
                while time.monotonic() < deadline:
                    pass

            def work(*_):
                with client.lock("block", **terms):
                    gevent.spawn(block_the_scheduler).get()

            gevent.spawn(client.with_lock, "scoped", work, **terms).get()
        """
        self.assertEqual(self.run_program(self.address, program, "import gevent.monkey; gevent.monkey.patch_all()"), "")
