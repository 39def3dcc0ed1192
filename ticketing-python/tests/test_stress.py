"""Trouble inside the client's own process is not blamed on the server, and leaks nothing."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import inspect
import logging
import pickle
import queue
import textwrap
import threading
import time
import tracemalloc
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from support import LEASE, PATIENCE, TERMS, ServerTest, until
from test_extension import Network
from test_sharing_protocol import SharingNetwork

import ticketing_client
from ticketing_client import AsyncClient, Client, LockLost, Loss, Released, Ticket, TicketingError
from ticketing_client._frames import GRANT
from ticketing_client._holds import Hold


@contextlib.contextmanager
def no_new_threads():
    before = threading.stack_size(1 << 60)  # the OS cannot allocate such a stack
    try:
        yield
    finally:
        threading.stack_size(before)


class ThreadLimit(ServerTest):
    def test_loss_is_reported_and_the_client_reconnects(self) -> None:
        address = self.serve(address=self.dead_address())
        client, losses = self.client(address.replace("127.0.0.1", "localhost")), queue.SimpleQueue()
        ticket = client.acquire("k", **{**TERMS, "lease": 3}, auto_renew=True)
        with no_new_threads():
            self.assertRaises(RuntimeError, threading.Thread().start)
            ticket.on_lost(losses.put)
            self.server.stop()
            self.assertIs(losses.get(timeout=PATIENCE), Loss.EXPIRED)
            self.serve(address=address)
            self.assertTrue(self.is_free(client, "other"))
        ticket.release()

    def test_blocked_callback_delays_another_only_until_a_thread_is_free(self) -> None:
        client, has_run = self.client(self.serve()), threading.Event()
        self.addCleanup(has_run.set)
        ticket = client.acquire("k", **TERMS)
        ticket.on_lost(lambda _: has_run.wait())
        ticket.on_lost(lambda _: has_run.set())
        with no_new_threads():
            client.release("k", ticket.token)
        self.assertTrue(has_run.wait(PATIENCE))


class Pauses(ServerTest):
    def test_blocked_loop_gets_the_replies_that_arrived_in_time(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.serve(), secret_file=self.secret) as client:
                renewed, released = [await client.acquire(key, **TERMS) for key in "ab"]
                acquire = client.acquire("k", min_work_budget=0, wait=3, lease=LEASE, response_grace=0)
                calls = asyncio.gather(acquire, renewed.renew(), released.release(), client.holders("a", timeout=3))
                await asyncio.sleep(0)
                time.sleep(3.5)
                ticket, remaining, outcome, state = await calls
                self.assertTrue(ticket.remaining() and remaining and state and outcome is Released.RELEASED)
                await asyncio.gather(ticket.release(), renewed.release())

        asyncio.run(main())

    def test_busy_default_executor_delays_no_lookup(self) -> None:
        async def main() -> None:
            loop, done = asyncio.get_running_loop(), threading.Event()
            loop.set_default_executor(ThreadPoolExecutor(1))
            busy = loop.run_in_executor(None, done.wait, 2 * PATIENCE)
            async with AsyncClient(self.serve().replace("127.0.0.1", "localhost"), secret_file=self.secret) as client:
                await client.with_lock("k", lambda ticket: ticket.renew(), wait=PATIENCE)
            done.set()
            self.assertTrue(await busy)

        asyncio.run(main())

    def test_paused_process_takes_a_grant_that_it_reads_late(self) -> None:
        net = Network()
        net.acquire(wait=1)
        request = net.take("A")
        net.now = 4
        net.reply(request, "A", GRANT.pack(7, 0))
        self.assertEqual(net.kinds, [Hold])

    def test_paused_process_sends_what_it_could_not_send_in_time(self) -> None:
        for op, start in (("A", lambda net: net.acquire(wait=1)), ("O", lambda net: net.query(timeout=1))):
            net = SharingNetwork()
            with mock.patch.object(net, "flush"):
                start(net)
            net.now = 4
            net.broker.handle_timeout(4)
            net.take(op)
            self.assertEqual(net.outcomes, [])


class Endings(ServerTest):
    def test_resent_release_does_not_hide_a_known_loss(self) -> None:
        for is_lost, expected in ((False, Released.OVER), (True, Released.NOT_HELD)):
            net = SharingNetwork()
            ticket = Ticket(mock.Mock(), net.share(7, 0), None)
            ticket._hold.loss, ticket._hold.is_released = Loss.EXPIRED if is_lost else None, True
            ticket._give_back(net.broker, 0, net.outcomes.append)
            net.reply(net.take("R"), "I")
            net.reply(net.take("R", after=0.1), "N")
            self.assertEqual(net.outcomes, [expected])

    def test_lock_expires_once_its_thread_and_its_exit_method_are_gone(self) -> None:
        client, stack, tickets = self.client(self.serve()), contextlib.ExitStack(), []
        locks = [client.lock(key, min_work_budget=0, wait=PATIENCE, lease=2, auto_renew=True) for key in "ab"]

        def enter() -> None:
            tickets.extend([stack.enter_context(locks[0]), contextlib.ExitStack().enter_context(locks[1])])

        with self.assertLogs("ticketing_client") as logs, stack:
            threading.Thread(target=enter).start()
            self.assertIs(until(lambda: tickets)[1].wait_lost(PATIENCE), Loss.EXPIRED)
            until(lambda: logs.output)  # another thread logs the warning
        self.assertIn("ended without leaving the lock", logs.output[0])

    def test_try_does_not_race_the_cancel_of_the_one_before(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.serve(), secret_file=self.secret) as client:
                await client.holders("k", timeout=PATIENCE)
                for round in range(200):
                    cancelled = asyncio.create_task(client.acquire("k", min_work_budget=0))
                    await asyncio.sleep(round % 4 / 10_000)
                    cancelled.cancel()
                    with contextlib.suppress(asyncio.CancelledError):
                        (await cancelled).drop()
                    (await client.acquire("k", min_work_budget=0)).drop()

        asyncio.run(main())


class Leaks(ServerTest):
    def test_waiting_for_a_loss_retains_no_memory(self) -> None:
        client = self.client(self.serve())
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        with client.acquire("k", **TERMS) as ticket:
            sizes = []
            for _ in range(2):
                for _ in range(2000):
                    ticket.wait_lost(0)
                ticket.renew()
                gc.collect()
                sizes.append(tracemalloc.get_traced_memory()[0])
        self.assertLess(sizes[1] - sizes[0], 2000 * 16)

    def test_closed_clients_keep_no_thread_or_socket(self) -> None:
        # The baseline precedes the first client, whose threads may not have started yet when it closes.
        prelude = """
            import os, sys, threading
            def usage():
                return len(sys._current_frames()), threading.active_count(), len(os.listdir("/dev/fd"))
            before = usage()
        """
        program = """
            client.close()
            clients = [Client.from_env() for _ in range(10)]
            for client in clients:
                warm_up(client).with_lock("k", lambda ticket, _: ticket.on_lost(print), wait=PATIENCE)
                client._engine.driver.check_later(0, lambda: "logged by a client thread")
                client.close()
            until(lambda: usage() == before)

            for _ in range(1000):
                client = Client.from_env()
                ticket = client.acquire("k", **TERMS)
                client.close()
                assert ticket.release() is Released.RELEASED
                clients.append(client)  # so that no finalizer cleans up
            until(lambda: usage() == before)
        """
        self.run_program(self.serve(), program, textwrap.dedent(prelude))

    def test_closed_client_is_collected(self) -> None:
        client = Client(self.serve(), secret_file=self.secret)
        client.with_lock("k", lambda *_: None, wait=PATIENCE)
        client.close()
        engine, client = weakref.ref(client._engine), None
        until(lambda: gc.collect() >= 0 and not engine())

    def test_every_error_can_be_pickled_and_logged(self) -> None:
        kinds = [kind for kind in vars(ticketing_client).values() if inspect.isclass(kind)]
        values = {"rule": "space", "key": "k", "why": "why", "reason": "why", "field": "wait"}
        values["checkpoint"] = ticketing_client.Checkpoint(1, 1, "", 0)
        for kind in (kind for kind in kinds if issubclass(kind, TicketingError)):
            parameters = list(inspect.signature(kind.__init__).parameters.values())[1:]
            needed = [each for each in parameters if each.default is each.empty and each.name not in ("args", "kwargs")]
            error = kind(*(values.get(each.name, 1) for each in needed))
            error.__cause__ = OSError(threading.Lock()) if kind is LockLost else None
            again = pickle.loads(pickle.dumps(error))
            self.assertEqual((type(again), str(again), vars(again)), (kind, str(error), vars(error)))
            self.assertIn(str(error), logging.Formatter().formatException((kind, error, None)))
