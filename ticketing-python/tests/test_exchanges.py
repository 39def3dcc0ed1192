"""The direct connection of the asyncio client, whose event loop may be blocked or stopped at any time."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import signal
import time
import weakref
from unittest import mock

from local_nodes import freeze
from support import PATIENCE, TERMS, ServerTest, until, warm_up_async

from ticketing_client import AsyncClient, Closed, Indeterminate, LockLost, Loss, Released, Timeout
from ticketing_client._runtime import now

PATIENT = (
    mock.patch("ticketing_client._direct.TIMEOUT", PATIENCE),
    mock.patch("ticketing_client._reader.TIMEOUT", PATIENCE),
)


class Exchanges(ServerTest):
    def check(self, test, is_patient: bool = False, **options) -> None:
        """Runs `test` with a warm client. If `is_patient`, no timer takes a request over."""

        async def main() -> None:
            async with AsyncClient(address, secret_file=self.secret, **options) as client:
                await asyncio.wait_for(test(await warm_up_async(client)), PATIENCE)
                await client.holders("k", timeout=PATIENCE)
                self.assertFalse(client._engine.broker.holds or client._engine.broker.direct)

        address = self.serve_tls() if options else self.serve()
        self.other = self.client(address, **options)
        with contextlib.ExitStack() as patches:
            for patch in PATIENT * is_patient:
                patches.enter_context(patch)
            patches.enter_context(mock.patch("ticketing_client._direct.OVERLAP_PAUSE", 0))
            # A handshake that outlasted the warm-up would add a second direct connection during the test.
            patches.enter_context(mock.patch("ticketing_client._direct.start_thread", lambda run, *args: run(*args)))
            asyncio.run(main())
        until(lambda: not self.other.holders("k"))

    async def start(self, call) -> asyncio.Task:
        """Runs `call` until it has sent its request."""
        task = asyncio.ensure_future(call)
        await asyncio.sleep(0)
        return task

    def test_loop_without_add_reader_leaves_replies_to_the_io_thread(self) -> None:
        async def test(client):
            ticket = await client.acquire("k", **TERMS)
            await warm_up_async(client)
            self.assertIs(await ticket.release(), Released.RELEASED)

        with mock.patch.object(asyncio.SelectorEventLoop, "add_reader", side_effect=NotImplementedError) as add_reader:
            self.check(test, is_patient=True)
        self.assertGreaterEqual(add_reader.call_count, 2)

    def test_uncontended_calls_do_not_involve_the_broker(self) -> None:
        async def test(client):
            broker = client._engine.broker
            with mock.patch.object(broker, "acquire") as acquire, mock.patch.object(broker, "release") as release:
                for _ in range(3):
                    until(client._engine.direct.admits_exchange)
                    ticket = await client.acquire("k", **TERMS)
                    until(client._engine.direct.admits_exchange)
                    self.assertIs(await ticket.release(), Released.RELEASED)
            self.assertEqual(acquire.mock_calls + release.mock_calls, [])

        self.check(test, is_patient=True)
        self.check(test, is_patient=True, tls_ca=self.files / "ca.pem", tls_name="locks.test")

    def test_grant_is_renewed_while_the_loop_is_blocked_before_or_after_it_arrives(self) -> None:
        async def test(client):
            for steps in (0, 1, None):
                await warm_up_async(client)
                task = await self.start(client.acquire("k", min_work_budget=0, lease=3, auto_renew=True))
                for _ in range(steps or 0):
                    until(lambda: self.other.holders("k"))
                    await asyncio.sleep(0)
                if steps is None:
                    await task
                state = until(lambda: (state := self.other.holders("k")) and state.holders[0].renews and state)
                async with await task as ticket:
                    self.assertEqual(ticket.token, state.holders[0].token)

        self.check(test)

    def test_grant_is_released_if_the_loop_never_claims_it(self) -> None:
        async def test(client):
            with mock.patch("ticketing_client._requests.CLAIM_TIMEOUT", 0):
                task = await self.start(client.acquire("k", **{**TERMS, "wait": 1}, auto_renew=True))
                time.sleep(1)
                until(lambda: not self.other.holders("k"))
                with self.assertRaises((Indeterminate, Timeout)):
                    await task

        self.check(test)

    def test_release_completes_while_the_loop_is_blocked(self) -> None:
        async def test(client):
            for expected in (Released.RELEASED, Released.NOT_HELD):
                ticket = await client.acquire("k", **TERMS)
                if expected is Released.NOT_HELD:
                    self.other.release("k", ticket.token)
                await warm_up_async(client)
                outcome = ticket.release()
                with PATIENT[0]:  # if the broker repeats the release, it waits for the reply to the first copy
                    until(lambda: not client._engine.broker.holds)
                    self.assertEqual([await outcome, await ticket.release()], [expected] * 2)

        self.check(test)

    def test_broker_takes_over_from_a_silent_server(self) -> None:
        async def resumed(client, call):
            await warm_up_async(client)
            freeze(self.server.process)
            try:
                task = await self.start(call())
                until(lambda: not client._engine.broker.is_idle)
            finally:
                self.server.process.send_signal(signal.SIGCONT)
            return await task

        async def test(client):
            ticket = await resumed(client, lambda: client.acquire("k", **TERMS))
            self.assertIn(await resumed(client, ticket.release), (Released.RELEASED, Released.OVER))

        self.check(test)

    def test_later_calls_do_not_overtake_an_exchange(self) -> None:
        async def test(client):
            for _ in range(20):
                await warm_up_async(client)
                first, second = (asyncio.ensure_future(client.acquire("k", min_work_budget=0)) for _ in range(2))
                ticket = await first
                with self.assertRaises(Timeout):
                    await second
                await warm_up_async(client)
                released = ticket.release()
                await (await client.acquire("k", min_work_budget=0)).release()
                self.assertIs(await released, Released.RELEASED)

        self.check(test, is_patient=True)

    def test_late_second_connection_does_not_overtake_an_exchange(self) -> None:
        async def test(client):
            direct, links = client._engine.direct, client._engine.broker.links
            task = await self.start(client.acquire("k", **TERMS))
            direct._open(links.serving.sibling(now()), links.epoch)
            self.assertTrue(direct._idle and direct._exchanges)
            self.assertFalse(direct.admits_exchange())
            await (await task).release()

        self.check(test, is_patient=True)

    def test_cancel_at_any_step_leaks_nothing(self) -> None:
        async def test(client):
            for steps in range(4):
                await warm_up_async(client)
                task = await self.start(client.acquire("k", **TERMS))
                until(lambda: self.other.holders("k"))
                for _ in range(steps):
                    await asyncio.sleep(0)
                task.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    (await task).drop()
                until(lambda: not self.other.holders("k"))

        self.check(test, is_patient=True)

    def test_waiter_moves_to_the_broker_and_keeps_its_place(self) -> None:
        async def test(client):
            with self.other.acquire("k", **TERMS):
                waiters = [await self.start(client.acquire("k", **TERMS)) for _ in range(2)]
                until(lambda: self.other.holders("k").waiting == 2)
            for waiter in waiters:
                await (await waiter).release()

        self.check(test, is_patient=True)

    def test_failed_try_does_not_keep_the_callers_objects_alive(self) -> None:
        async def attempt(client):
            local = asyncio.Event()
            with contextlib.suppress(Timeout):
                await client.acquire("k", min_work_budget=0)
            return weakref.ref(local)

        async def test(client):
            with self.other.acquire("k", **TERMS):
                self.assertIsNone((await attempt(client))())

        gc.disable()
        self.addCleanup(gc.enable)
        self.check(test, is_patient=True)

    def test_close_stops_scoped_work_and_an_acquire_in_flight(self) -> None:
        async def main() -> None:
            client, has_started = AsyncClient(address, secret_file=self.secret), asyncio.Event()
            await warm_up_async(client)
            scoped = await self.start(client.with_lock("a", lambda _: has_started.set() or asyncio.Future()))
            await has_started.wait()
            acquire = await self.start(client.with_lock("b", lambda _: asyncio.Future()))
            await client.close()
            errors = await asyncio.gather(scoped, acquire, return_exceptions=True)
            self.assertIs(errors[0].reason, Loss.CLOSED)
            self.assertIsInstance(errors[1], (Closed, Indeterminate, LockLost))

        address = self.serve()
        with PATIENT[0], PATIENT[1]:
            asyncio.run(main())
        other = self.client(address)
        self.assertTrue(self.is_free(other, "a") and self.is_free(other, "b"))

    def test_client_moves_between_event_loops(self) -> None:
        async def use() -> None:
            async with (await warm_up_async(client)).acquire("k", **TERMS) as ticket:
                tokens.append(ticket.token)

        client, tokens = AsyncClient(self.serve(), secret_file=self.secret), []
        with contextlib.closing(asyncio.new_event_loop()) as loop:
            for run in (loop.run_until_complete, asyncio.run) * 2:
                run(use())
        asyncio.run(client.close())
        self.assertEqual(tokens, sorted(set(tokens)))
