"""Failed loss callbacks and abandoned renewing tickets are reported."""

from __future__ import annotations

import asyncio
import queue
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from support import PATIENCE, TERMS, ServerTest, until
from test_processes import PATCH

from ticketing_client import AsyncClient, Loss, Released


def fail(error: BaseException) -> None:
    raise error


def abandoned(lines: list[str]) -> list[str]:
    return [line.split("'")[1] for line in lines if "still being renewed" in line]


class LossCallbacks(ServerTest):
    def test_failure_in_a_thread_is_logged(self) -> None:
        client = self.client(self.serve())

        async def rows():
            yield 1

        for callback, text in (
            (lambda _: sys.exit(3), "SystemExit(3); this ends only the callback's thread"),
            (lambda _: fail(KeyboardInterrupt()), "KeyboardInterrupt"),
            (lambda _: 1 / 0, "ZeroDivisionError"),
            (lambda _: (yield), "generator"),
            (lambda _: rows(), "async_generator"),
        ):
            with self.subTest(text), self.assertLogs("ticketing_client") as logs, mock.patch("threading.excepthook"):
                ticket = client.acquire("k", **TERMS)
                ticket.on_lost(callback)
                client.release("k", ticket.token)
                until(lambda logs=logs, text=text: text in "".join(logs.output))
                until(lambda: all(thread.name != "ticketing-callback" for thread in threading.enumerate()))

    def test_blocked_callback_delays_no_other_and_signals_are_not_blocked(self) -> None:
        client, masks, unblock = self.client(self.serve()), queue.SimpleQueue(), threading.Event()
        self.addCleanup(unblock.set)
        ticket = client.acquire("k", **TERMS)
        ticket.on_lost(lambda _: unblock.wait())
        ticket.on_lost(lambda _: masks.put(signal.pthread_sigmask(signal.SIG_BLOCK, ())))
        client.release("k", ticket.token)
        self.assertEqual(masks.get(timeout=PATIENCE), signal.pthread_sigmask(signal.SIG_BLOCK, ()))

    def test_coroutines_run_and_their_failures_are_logged(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.serve(), secret_file=self.secret) as client:
                ticket, losses = await client.acquire("k", **TERMS), asyncio.Queue()

                async def failing(loss: Loss) -> None:
                    await losses.put(loss)
                    raise ZeroDivisionError

                for callback in (failing, lambda loss: losses.put(loss), lambda _: asyncio.sleep(250)):
                    ticket.on_lost(callback)
                await client.release("k", ticket.token)
                self.assertEqual([await losses.get(), await losses.get()], [Loss.NOT_HELD] * 2)

        with self.assertLogs("ticketing_client") as logs:
            asyncio.run(asyncio.wait_for(main(), PATIENCE))
        self.assertRegex("".join(logs.output), "(?s)raised ZeroDivisionError.*was cancelled")

    def test_loop_that_does_not_run_the_callback_is_logged(self) -> None:
        client = AsyncClient(self.serve(), secret_file=self.secret)

        async def acquire():
            ticket = await client.acquire("k", **TERMS)
            ticket.on_lost(repr)
            return ticket

        async def release(token: int) -> None:
            await client.release("k", token)

        for is_closed, text in ((True, "cannot run"), (False, "has not started")):
            loop = asyncio.new_event_loop()
            ticket = loop.run_until_complete(acquire())
            if is_closed:
                loop.close()
            with self.assertLogs("ticketing_client") as logs:
                asyncio.run(release(ticket.token))
                until(lambda logs=logs, text=text: text in "".join(logs.output))
            if not is_closed:
                loop.run_until_complete(asyncio.sleep(0))
                loop.close()
        asyncio.run(client.close())

    def test_exit_waits_for_callbacks_and_reports_the_unfinished(self) -> None:
        program = """
            ticket = client.acquire("k", **TERMS)
            ticket.on_lost(lambda loss: (time.sleep(0.2), print("finished with", loss, file=sys.stderr)))
            ticket.on_lost(lambda _: time.sleep(LEASE))
        """
        self.assertRegex(self.run_program(self.serve(), program), r"(?s)with Loss.CLOSED.*exiting before .* finished")
        self.assertRegex(self.run_program(self.serve(), program, PATCH), "exiting before .* has started")


class AbandonedTickets(ServerTest):
    def test_failed_or_cancelled_task_warns_and_keeps_the_lock(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.serve(), secret_file=self.secret) as client:
                tickets = {}

                async def work(key: str) -> None:
                    tickets[key] = await client.acquire(key, auto_renew=True, **TERMS)
                    if key == "released":
                        await tickets[key].release()
                    if key == "cancelled":
                        asyncio.current_task().cancel()
                        await asyncio.sleep(PATIENCE)
                    if key != "returned":
                        raise ZeroDivisionError

                for key in ("returned", "released", "failed", "cancelled"):
                    await asyncio.gather(work(key), return_exceptions=True)
                for ticket in tickets.values():
                    self.assertIs(await ticket.release(), Released.RELEASED)

        with self.assertLogs("ticketing_client") as logs:
            asyncio.run(main())
        self.assertEqual(abandoned(logs.output), ["failed", "cancelled"])

    def test_failed_pool_job_warns(self) -> None:
        client, tickets = self.client(self.serve()), []

        def work(key: str, divisor: int) -> float:
            tickets.append(client.acquire(key, auto_renew=True, **TERMS))
            return 1 / divisor

        with self.assertLogs("ticketing_client") as logs, ThreadPoolExecutor(1) as thread:
            thread.submit(work, "returned", 1)
            thread.submit(work, "failed", 0)
        self.assertEqual(abandoned(logs.output), ["failed"])
        self.assertEqual([ticket.release() for ticket in tickets], [Released.RELEASED] * 2)

    def test_killed_greenlet_warns(self) -> None:
        program = """
            import gevent
            tickets = []
            job = gevent.spawn(lambda: (tickets.append(client.acquire("k", auto_renew=True, **TERMS)), time.sleep(250)))
            until(lambda: tickets)
            with unittest.TestCase().assertLogs("ticketing_client") as logs:
                job.kill()
                print(until(lambda: logs.output), file=sys.stderr)
            assert tickets[0].release() is Released.RELEASED
        """
        self.assertIn("still being renewed", self.run_program(self.serve(), program, PATCH))
