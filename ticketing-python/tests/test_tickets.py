"""Tickets and reusable locks against a real server: code never runs unlocked in silence."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import queue
import subprocess
import threading
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

from support import PACKAGE, PATIENCE, TERMS, ServerTest, until, warm_up

from ticketing_client import (
    AsyncClient,
    Client,
    Forbidden,
    LockLost,
    Loss,
    Released,
    Timeout,
    UnreleasedTicketWarning,
    Unsupported,
)


class Tickets(ServerTest):
    def test_ended_ticket_cannot_be_entered(self) -> None:
        address = self.serve()
        for client in (self.client(address, base_protocol=True), warm_up(self.client(address))):
            for end in (lambda t, _: t.release(), lambda t, _: t.drop(), lambda t, c: c.release(t.key, t.token)):
                ticket = client.acquire("k", **TERMS)
                end(ticket, client)
                self.assertEqual(ticket.remaining(), 0)
                self.assertIs(ticket.wait_lost(), Loss.NOT_HELD)
                with self.assertRaises(LockLost), ticket:
                    self.fail("ran unlocked")

    def test_nested_block_cannot_release_the_outer_one(self) -> None:
        client = self.client(self.serve())
        lock = client.lock("k", **TERMS)
        with lock as ticket:
            for nested in (ticket, lock):
                with self.assertRaisesRegex(RuntimeError, "not reentrant"), nested:
                    pass
            self.assert_held(client, "k")

    def test_collected_ticket_warns_under_default_filters(self) -> None:
        errors = self.run_program(self.serve(), "if client.acquire('k', **TERMS): pass")
        self.assertIn("<string>:5: UnreleasedTicketWarning", errors)

    def test_collected_ticket_is_not_released(self) -> None:
        address = self.serve()
        other = self.client(address)

        async def main() -> None:
            async with AsyncClient(address, secret_file=self.secret) as client:
                with self.assertWarns(UnreleasedTicketWarning):
                    await client.acquire("async", **TERMS)
                    await asyncio.sleep(0)

        with self.client(address) as client, self.assertWarns(UnreleasedTicketWarning):
            client.acquire("blocking", **TERMS)
        asyncio.run(main())
        for key in ("blocking", "async"):  # closing has finished every release
            self.assert_held(other, key)

    def test_collected_ticket_stops_renewing_and_reports_its_loss(self) -> None:
        client = self.client(self.serve())
        losses = queue.SimpleQueue()
        with self.assertWarns(UnreleasedTicketWarning):
            client.acquire("k", auto_renew=True, **{**TERMS, "lease": 3}).on_lost(losses.put)
        self.assertIs(losses.get(timeout=PATIENCE), Loss.EXPIRED)
        self.assertTrue(self.is_free(client, "k"))

    def test_collected_lock_releases_no_block_that_may_be_open(self) -> None:
        address = self.serve()
        client = self.client(address)
        lock = client.lock("k", limit=2, **TERMS)
        for _ in range(2):
            with ThreadPoolExecutor(1) as thread:
                thread.submit(lock.__enter__).result()
        with self.assertLogs("ticketing_client"):
            lock.__exit__(None, None, None)
        with self.assertWarns(UnreleasedTicketWarning):
            del lock
            gc.collect()
        client.close()
        self.assertEqual(self.client(address).holders("k").holder_count, 2)

    @mock.patch("ticketing_client._broker.CLOSE_TIMEOUT", PATIENCE)
    def test_leaving_the_client_releases_only_the_callers_tickets(self) -> None:
        address = self.serve()
        observer, entered = self.client(address), threading.Event()

        def work() -> None:
            with client.acquire("theirs", **TERMS):
                entered.set()
                self.assertTrue(self.is_free(observer, "own"))
                self.assert_held(observer, "theirs")

        with ThreadPoolExecutor() as threads, self.assertLogs("ticketing_client"), self.client(address) as client:
            ticket = client.acquire("own", **TERMS)
            working = threads.submit(work)
            entered.wait(PATIENCE)
        working.result()
        self.assertEqual((ticket.remaining(), ticket.loss), (0, Loss.CLOSED))
        with self.client(address) as client, client.acquire("theirs", **TERMS):
            client.close()
            self.assert_held(observer, "theirs")
        self.assertTrue(self.is_free(observer, "theirs"))

    def test_decorator_excludes_threads(self) -> None:
        lock = warm_up(self.client(self.serve())).lock("k", **TERMS)
        tokens = []

        @lock
        def work(value: int) -> int:
            tokens.append(lock.ticket.token)
            time.sleep(0.001)
            tokens.append(lock.ticket.token)
            return value

        with ThreadPoolExecutor(4) as threads:
            self.assertEqual(list(threads.map(work, range(40))), list(range(40)))
            threads.submit(lock.__enter__).result()
        lock.__exit__(None, None, None)
        work(0)
        self.assertEqual((tokens, len(set(tokens))), (sorted(tokens), 41))

    def test_lock_refuses_code_that_would_run_after_the_release(self) -> None:
        lock = self.client(self.serve()).lock("k", **TERMS)
        for function in (lambda: (yield), contextlib.contextmanager(lambda: (yield)), asyncio.sleep):
            self.assertRaises(TypeError, lock, function)

        async def rows() -> AsyncIterator[int]:
            yield 1

        for wrapper in (lambda: asyncio.sleep(0), lambda: rows()):
            self.assertRaises(TypeError, lock(wrapper))
        self.assertRaises(TypeError, bool, lock)

    def test_key_set_renewal_and_loss(self) -> None:
        address = self.serve()
        client, other, losses = self.client(address), self.client(address), queue.SimpleQueue()
        ticket = client.acquire(["b", "a", "b"], min_work_budget=0, wait=PATIENCE, lease=60, label="हिन्दी")
        self.assertEqual(ticket.keys, ("a", "b"))
        self.assert_held(other, "b")
        self.assertGreater(ticket.renew(timedelta(minutes=4)), 60)
        self.assertGreater(ticket.renew(1), 60)
        self.assertIsNone(ticket.wait_lost(0.01))
        ticket.on_lost(losses.put)
        self.assertIs(other.release("b", ticket.token), Released.RELEASED)
        self.assertTrue(self.is_free(other, "a"))
        self.assertRaises(LockLost, ticket.renew)
        self.assertIs(losses.get(timeout=PATIENCE), Loss.NOT_HELD)

    def test_contended_timeout_is_definite(self) -> None:
        client = warm_up(self.client(self.serve()))
        with client.acquire("k", **TERMS), self.assertRaises(Timeout) as raised:
            client.acquire("k", min_work_budget=0, wait=1, response_grace=10)
        self.assertIsNone(raised.exception.unreached)
        self.assertEqual([link.session for link in client._engine.broker.links], [1, 1])

    def test_extension_is_required_before_a_lock_is_taken(self) -> None:
        for client in (self.client(self.serve("--base-protocol")), self.client(self.serve(), base_protocol=True)):
            for options in ({"auto_renew": True}, {"label": "x"}, {"renewable": True}, {"key": ["k", "l"]}):
                self.assertRaises(Unsupported, client.acquire, **{"key": "k", **TERMS, **options})
            with client.acquire("k", min_work_budget=0) as ticket:
                self.assertRaises(Unsupported, ticket.renew)

    def test_key_outside_the_credential_is_forbidden(self) -> None:
        credentials = self.files / "credentials"
        credentials.write_text("team 0123456789abcdef0123 team/\n")
        with Client(self.serve("--credentials-file", str(credentials)), secret="0123456789abcdef0123") as client:
            self.assertRaises(Forbidden, client.acquire, "other/k", **TERMS)
            self.assertRaises(Forbidden, client.release, "other/k", 1)
            self.assertTrue(self.is_free(client, "team/k"))

    def test_asyncio(self) -> None:
        address = self.serve()
        other = self.client(address)

        async def main() -> None:
            async with AsyncClient(address, secret_file=self.secret) as client:
                lock = client.lock("k", auto_renew=True, **TERMS)
                self.assertRaises(TypeError, lock, print)

                @lock
                async def work() -> int:
                    await lock.ticket.renew()
                    return lock.ticket.token

                self.assertEqual(len(set(await asyncio.gather(*(work() for _ in range(5))))), 5)
                told = asyncio.get_running_loop().create_future()
                with self.assertRaises(LockLost):
                    async with lock as ticket:
                        ticket.on_lost(told.set_result)
                        self.assertIsNone(await ticket.wait_lost(0.01))
                        await client.release("k", ticket.token)
                        self.assertEqual([await ticket.wait_lost(), await told], [Loss.NOT_HELD] * 2)
                with self.assertRaises(LockLost):
                    async with ticket:
                        self.fail("ran unlocked")
                left = await asyncio.wait_for(client.acquire("k", **TERMS), PATIENCE)
            self.assertIs(left.loss, Loss.CLOSED)

        with self.assertLogs("ticketing_client"):
            asyncio.run(main())
        self.assertTrue(self.is_free(other, "k"))

    def test_leader_election_example(self) -> None:
        address, example = self.serve(), str(PACKAGE / "examples/leader_election.py")

        def expect(process: subprocess.Popen[str], text: str) -> str:
            return next(line for line in process.stdout if text in line)

        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        first = self.spawn(address, example, "first:80", **pipes)
        token = int(expect(first, "is the leader").split()[-1])
        second = self.spawn(address, example, "second:80", **pipes)
        self.assertEqual(second.stdout.readline(), "second:80 follows first:80\n")
        client = self.client(address)
        until(lambda: client.holders("leader").waiting)
        client.release("leader", token)
        self.assertGreater(int(expect(second, "is the leader").split()[-1]), token)
        expect(first, "first:80 follows second:80")
        second.terminate()
        expect(first, "is the leader")
        first.terminate()
        for process in (first, second):  # each may still report a resignation, so its stdout must stay open
            self.assertNotIn("Traceback", process.communicate(timeout=PATIENCE)[1])
