"""The exit of the interpreter or of a worker finishes pending releases and cancels, and releases no live ticket."""

from __future__ import annotations

import textwrap

from support import TERMS, ServerTest
from test_processes import PATCH

# Registered before the client's own handler, so these run after it.
LATE = "import atexit; late = []; atexit.register(lambda: [hook() for hook in late])"
# The I/O thread is still behind when the main thread returns.
DELAY = "client._engine.driver.order(lambda *_: time.sleep(0.5))"


class Exit(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve()
        self.other = self.client(self.address)

    def test_live_tickets_stay_held_with_one_warning(self) -> None:
        program = """
            async def acquire():
                return await AsyncClient.from_env().acquire("async", **TERMS)

            tickets = [client.acquire("blocking", **TERMS), asyncio.run(acquire())]
        """
        self.assertRegex(self.run_program(self.address, program), r"\Aexiting with 2 lock\(s\) held.*use `with`.*\n\Z")
        for key in ("blocking", "async"):
            self.assert_held(self.other, key)

    def test_ticket_renews_until_a_later_handler_releases_it(self) -> None:
        for ending in ("ticket.release()", f"({DELAY}, ticket.drop())"):
            program = f"""
                ticket = client.acquire("k", auto_renew=True, **{{**TERMS, "lease": 3}})
                late.append(lambda: print("loss:", ticket.wait_lost(3.5), file=sys.stderr))
                late.append(lambda: ticket.renew(LEASE))
                late.append(lambda: {ending})
            """
            with self.subTest(ending):
                self.assertIn("loss: None", self.run_program(self.address, program, LATE))
                self.assertFalse(self.other.holders("k"))

    def test_closing_releases_no_ticket_whose_work_may_be_running(self) -> None:
        programs = {
            "signal": """
                signal.signal(signal.SIGTERM, lambda *_: client.close())
                ticket = client.acquire("signal", **TERMS)
                signal.raise_signal(signal.SIGTERM)
                assert ticket.loss is Loss.CLOSED and not ticket.remaining()
            """,
            "atexit": """
                atexit.register(client.close)
                ticket = client.acquire("atexit", auto_renew=True, **TERMS)
            """,
            "async": """
                async def main():
                    client = AsyncClient.from_env()
                    ticket = await client.acquire("async", **TERMS)
                    await client.close()
                    assert ticket.loss is Loss.CLOSED
                    return ticket

                ticket = asyncio.run(main())
            """,
        }
        for key, program in programs.items():
            with self.subTest(key):
                errors = self.run_program(self.address, program, "import atexit")
                self.assertRegex(errors, rf"\Athe client has closed, but still holds '{key}'.*\n\Z")
                self.assert_held(self.other, key)

    def test_close_logs_its_warning_before_it_returns(self) -> None:
        # The filter drops what other threads log, because `os._exit` does not wait for them.
        program = """
            import logging, threading

            logger = logging.getLogger("ticketing_client")
            logger.addFilter(lambda _: threading.current_thread() is threading.main_thread())

            async def main():
                other = AsyncClient.from_env()
                async with await other.acquire("async", **TERMS):
                    await other.close()
                    os._exit(0)

            ticket = client.acquire("blocking", **TERMS)
            client.close()
            asyncio.run(main())
        """
        errors = self.run_program(self.address, program)
        self.assertRegex(errors, r"\A.*still holds 'blocking'.*\n.*still holds 'async'.*\n\Z")

    def test_closing_leaves_a_fixed_lease_to_expire(self) -> None:
        program = """
            ticket = client.acquire("k", auto_renew=False, **TERMS)
            client.close()
            until(lambda: len(sys._current_frames()) == 1)
            assert ticket.release() is Released.UNCONFIRMED
        """
        errors = self.run_program(self.address, program)
        self.assertRegex(errors, r"\Aclosing the client with 1 lock\(s\) held.*expire.*\n\Z")
        self.assert_held(self.other, "k")

    def test_pending_releases_and_cancels_finish(self) -> None:
        program = f"""
            import contextlib, threading

            def wait():
                with contextlib.suppress(AcquireError):
                    client.acquire("busy", **TERMS)

            threading.Thread(target=wait, daemon=True).start()
            until(lambda: client.holders("busy").waiting)
            dropped = client.acquire("dropped", **TERMS)
            {DELAY}
            dropped.drop()
        """
        with self.other.acquire("busy", **TERMS):
            for start in ("", "kept = client.acquire('kept', **TERMS)"):
                errors = self.run_program(self.address, start + textwrap.dedent(program))
                self.assertEqual("exiting with" in errors, bool(start))
                self.assertFalse(self.other.holders("dropped"))
                self.assertEqual(self.other.holders("busy").waiting, 0)
        self.assert_held(self.other, "kept")

    def test_greenlet_leaves_its_block_and_no_other_takes_the_lock(self) -> None:
        program = """
            import contextlib, gevent

            def work(ticket, _=None):
                try:
                    gevent.sleep(LEASE)
                finally:
                    print(ticket.key, "held during cleanup:", ticket.remaining() > 0, file=sys.stderr)

            def block():
                with contextlib.suppress(AcquireError), client.acquire("block", **TERMS) as ticket:
                    work(ticket)

            kept = client.acquire("kept", **TERMS).__enter__()
            for job in (block, block, lambda: client.with_lock("scoped", work, wait=PATIENCE, lease=LEASE)):
                gevent.spawn(job)
            until(lambda: client.holders("block").waiting)
            until(lambda: sum(hold.is_entered for hold in client._engine.broker.holds.snapshot()) == 3)
        """
        errors = self.run_program(self.address, program, PATCH)
        for key in ("block", "scoped"):
            self.assertEqual(errors.count(f"{key} held during cleanup: True"), 1, errors)
            self.assertFalse(self.other.holders(key))
        self.assert_held(self.other, "kept")

    def test_worker_finishes_its_releases_and_keeps_its_live_tickets(self) -> None:
        program = f"""
            import multiprocessing, threading

            def keep_working():
                threading.main_thread().join()
                os._exit(0 if kept.renew() and client.acquire("late", **TERMS).release() else 1)

            def work(key):
                global kept
                kept = client.acquire(key, **TERMS)
                if key == "at-work":
                    threading.Thread(target=keep_working).start()
                else:
                    dropped = client.acquire("dropped", **TERMS)
                    {DELAY}
                    dropped.drop()

            for key in ("kept", "at-work"):
                worker = multiprocessing.get_context("fork").Process(target=work, args=[key])
                worker.start()
                worker.join()
                assert worker.exitcode == 0
        """
        self.run_program(self.address, program)
        self.assertFalse(self.other.holders("dropped"))
        for key in ("kept", "at-work"):
            self.assert_held(self.other, key)
