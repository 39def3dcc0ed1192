"""Failed loss callbacks and abandoned renewing tickets are reported."""

from __future__ import annotations

import asyncio
import queue
import signal
import subprocess
import textwrap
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
            (lambda _: fail(KeyboardInterrupt()), "KeyboardInterrupt"),
            (lambda _: 1 / 0, "ZeroDivisionError"),
            (lambda _: (row for row in "a"), "generator"),
            (lambda _: rows(), "async_generator"),
        ):
            with self.subTest(text), self.assertLogs("ticketing_client") as logs, mock.patch("threading.excepthook"):
                ticket = client.acquire("k", **TERMS)
                ticket.on_lost(callback)
                client.release("k", ticket.token)
                until(lambda logs=logs, text=text: text in "".join(logs.output))
                until(lambda: all(thread.name != "ticketing-callback" for thread in threading.enumerate()))

    def test_generator_function_is_refused(self) -> None:
        async def rows(_):
            yield 1

        with self.client(self.serve()).acquire("k", **TERMS) as ticket:
            for callback in (lambda _: (yield), rows):
                self.assertRaisesRegex(TypeError, "generator function", ticket.on_lost, callback)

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
            import atexit  # the loss comes just before the client's handler, so no greenlet can run in between
            atexit.register(client._engine.driver.order, lambda broker, at: broker.end_tickets(at, [ticket._hold]))
        """
        self.assertRegex(self.run_program(self.serve(), program), r"(?s)with Loss.CLOSED.*exiting before .* finished")
        self.assertRegex(self.run_program(self.serve(), program, PATCH), "exiting before .* has started")


class ExitFromCallback(ServerTest):
    PRELUDE = f"""if True:
        import threading
        from support import *
        from ticketing_client import _exit
        _exit.DELIVERY_TIMEOUT = _exit.THREAD_TIMEOUT = {PATIENCE}
        client = Client.from_env()

        def acquire(key="k", status=3):
            ticket = client.acquire(key, **TERMS)
            ticket.on_lost(lambda _: sys.exit(status))
            return ticket

        def lose(ticket):
            client.release(ticket.key, ticket.token)

        def work():
            try:
                with acquire() as ticket:
                    lose(ticket)
                    until(lambda: False)
            finally:
                print("cleaned up")
    """

    def check(self, program: str, status: int, output: str) -> None:
        source = f"{self.PRELUDE}\n{textwrap.dedent(program)}"
        process = self.spawn(self.serve(), "-c", source, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        printed, errors = process.communicate(timeout=2 * PATIENCE)
        self.assertEqual((process.returncode, printed), (status, output), errors)
        self.assertIn("raised SystemExit", errors)
        self.assertNotIn("Traceback", errors)

    def test_work_in_the_main_thread_stops(self) -> None:
        self.check("work()", 3, "cleaned up\n")
        self.check("ticket = acquire(status='lost')\nlose(ticket)\nuntil(lambda: False)", 1, "")

    def test_work_in_another_thread_stops(self) -> None:
        self.check("threading.Thread(target=work).start()\nuntil(lambda: False)", 3, "cleaned up\n")

    def test_process_exits_if_the_main_thread_is_blocked_or_has_returned(self) -> None:
        program = """
            _exit.DELIVERY_TIMEOUT = 0.1
            ticket, main = acquire(), threading.main_thread()
            print("flushed")
        """
        blocked = """
            threading.Timer(0.1, lose, [ticket]).start()
            time.sleep(LEASE)
        """
        returned = """
            threading.Thread(target=lambda: (main.join(), lose(ticket), time.sleep(LEASE))).start()
        """
        for ending in (blocked, returned):
            self.check(program + ending, 3, "flushed\n")

    def test_process_exits_if_other_threads_keep_working(self) -> None:
        program = """
            import asyncio
            from concurrent.futures import ThreadPoolExecutor
            from ticketing_client import AsyncClient
            _exit.THREAD_TIMEOUT = 0.1

            async def stop(_):
                sys.exit(3)

            async def main(callback):
                client, has_started = AsyncClient.from_env(), threading.Event()
                ticket = await client.acquire("k", **TERMS)
                ticket.on_lost(callback)
                job = asyncio.create_task(asyncio.to_thread(lambda: (has_started.set(), time.sleep(LEASE))))
                await asyncio.to_thread(has_started.wait)
                await client.release("k", ticket.token)
                await job
        """
        for ending in (
            "threading.Thread(target=time.sleep, args=[LEASE]).start(); lose(acquire()); until(lambda: False)",
            "with ThreadPoolExecutor() as pool: pool.submit(time.sleep, LEASE); lose(acquire()); until(lambda: False)",
            "asyncio.run(main(lambda _: sys.exit(3)))",
            "asyncio.new_event_loop().run_until_complete(main(stop))",
        ):
            with self.subTest(ending):
                self.check(textwrap.dedent(program) + ending, 3, "")

    def test_atexit_runs_if_other_threads_finish_in_time(self) -> None:
        program = """
            import atexit
            atexit.register(print, "atexit")
            threading.Thread(target=threading.main_thread().join).start()
            work()
        """
        self.check(program, 3, "cleaned up\natexit\n")

    def test_finalizer_does_not_swallow_the_exit(self) -> None:
        program = """
            class Finalizer:
                def __del__(self):
                    work()

            Finalizer()
            print("continued")
        """
        self.check(program, 3, "cleaned up\n")

    def test_second_loss_does_not_interrupt_the_cleanup(self) -> None:
        program = """
            other, has_run = client.acquire("other", **TERMS), []
            other.on_lost(lambda _: (has_run.append(threading.current_thread()), sys.exit(4)))
            try:
                work()
            finally:
                lose(other)
                until(lambda: has_run and not has_run[0].is_alive())
                print("finished")
        """
        self.check(program, 3, "cleaned up\nfinished\n")

    def test_closing_the_client_does_not_change_the_exit_status(self) -> None:
        self.check("ticket = acquire()\nclient.close()", 0, "")
        self.check("ticket = acquire()\nclient.close()\nprint('continued')", 0, "continued\n")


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
