"""An interrupt that skips a release, because its handler runs only when the next function starts."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import textwrap
import time
import unittest

from support import ServerTest
from test_blocks import OVER_A_LEASE, SHORT

from ticketing_client import Released

NEEDS_LATE_HANDLER = unittest.skipIf(sys.version_info < (3, 10), "the handler runs inside the block")

SETUP = f"""
import asyncio, signal, sys, warnings
from ticketing_client import *

warnings.simplefilter("ignore", UnreleasedTicketWarning)
terms = {SHORT!r}
client = Client.from_env()
asynchronous = AsyncClient.from_env()
kept = []


class Interrupt(BaseException):
    pass


def interrupt(*_):
    raise Interrupt


class Matrix:
    __matmul__ = sum  # like NumPy's operator, it runs in C and does not look for signals


def rows():
    # The operand keeps `Matrix` busy until long after the alarm.
    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, 0.02)
    return range(10_000_000)


def survive(key, work):
    # This keeps the exception and its frames, as a notebook does.
    try:
        result = work()
        if asyncio.iscoroutine(result):
            asyncio.new_event_loop().run_until_complete(result)
    except Interrupt as error:
        kept.append(error)
    else:
        raise AssertionError("the work was not interrupted")
    assert client.holders(key).holders, "the interrupt did not skip the release"
"""


class Interrupts(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve()
        self.other = self.client(self.address)

    def start(self, program) -> None:
        """Runs a program to its last line, after which it idles until the test ends."""
        source = f"{SETUP}{textwrap.dedent(program)}\nprint('done', flush=True)\nsys.stdin.read()"
        pipe = subprocess.PIPE
        process = self.spawn(self.address, "-c", source, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL)
        self.assertEqual(process.stdout.readline(), "done\n")

    @NEEDS_LATE_HANDLER
    def test_each_kind_of_statement_stops_renewing(self) -> None:
        self.start("""
            def block(manager):
                with manager as ticket:
                    kept.append(ticket)
                    Matrix() @ rows()

            async def async_block(manager):
                async with manager as ticket:
                    kept.append(ticket)
                    Matrix() @ rows()

            async def awaited():
                await async_block(await asynchronous.acquire("awaited", **terms))

            lock = client.lock("lock", **terms)
            survive("lock", lambda: block(lock))
            survive("acquire", lambda: block(client.acquire("acquire", **terms)))
            survive("async-lock", lambda: async_block(asynchronous.lock("async-lock", **terms)))
            survive("async-acquire", lambda: async_block(asynchronous.acquire("async-acquire", **terms)))
            survive("awaited", awaited)
            with lock:  # waits for the lease, instead of calling this a reentry
                pass
        """)
        for key in ("acquire", "async-lock", "async-acquire", "awaited"):
            self.assertTrue(self.is_free(self.other, key))

    @NEEDS_LATE_HANDLER
    def test_a_skipped_finally_renews_until_the_ticket_is_discarded_or_reaches_its_maximum_hold(self) -> None:
        self.start("""
            def work(key, **options):
                ticket = client.acquire(key, **terms, **options)
                try:
                    Matrix() @ rows()
                finally:
                    ticket.release()

            survive("discarded", lambda: work("discarded"))
            kept.clear()
            survive("limited", lambda: work("limited", max_hold=4))
            survive("kept", lambda: work("kept"))
        """)
        time.sleep(OVER_A_LEASE)
        self.assert_held(self.other, "kept")
        for key in ("discarded", "limited"):
            self.assertTrue(self.is_free(self.other, key))

    def test_work_that_has_discarded_its_exit_method_keeps_renewing(self) -> None:
        def enter(manager):
            leave, ticket = manager.__exit__, manager.__enter__()
            del leave
            return ticket

        client = self.client(self.address)
        tickets = (
            enter(client.acquire("wrapped-ticket", **SHORT)),
            enter(client.lock("wrapped-lock", **SHORT)),
            contextlib.ExitStack().enter_context(client.acquire("stacked-ticket", **SHORT)),
            contextlib.ExitStack().enter_context(client.lock("stacked-lock", **SHORT)),
        )
        time.sleep(OVER_A_LEASE)
        for ticket in tickets:
            self.assertIs(ticket.release(), Released.RELEASED, ticket.key)
