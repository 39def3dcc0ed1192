"""The direct connection, on which blocking callers do their own I/O."""

from __future__ import annotations

import itertools
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Callable
from unittest import mock

from support import PATIENCE, TERMS, ServerTest, until, warm_up

from ticketing_client import Client, Closed, Indeterminate, Released, Unavailable


def interrupt(client: Client, line: int, handler: Callable[[], object]) -> bool:
    """Calls `handler` at the given line of the fast path, as a signal would. Returns whether it got that far."""
    count = 0

    def trace(frame: Any, event: str, _: object) -> Any:
        nonlocal count
        if event == "line" and frame.f_code.co_filename.endswith("_direct.py") and frame.f_code.co_name != "__del__":
            count += 1
            if count == line:
                handler()
        return trace

    sys.settrace(trace)
    try:
        client.acquire("k", **TERMS).release()
    except (KeyboardInterrupt, Closed, Indeterminate):
        pass
    finally:
        sys.settrace(None)
    return count >= line


class Direct(ServerTest):
    @mock.patch("ticketing_client._direct.TIMEOUT", PATIENCE)
    def test_uncontended_calls_do_not_involve_the_io_thread(self) -> None:
        tls = {"tls_ca": self.files / "ca.pem", "tls_name": "locks.test"}
        for client in (self.client(self.serve()), self.client(self.serve_tls(), **tls)):
            with mock.patch.object(warm_up(client)._engine.driver, "order", side_effect=AssertionError):
                self.assertIs(client.acquire("k", auto_renew=False, **TERMS).release(), Released.RELEASED)

    def test_interrupt_or_reentry_at_any_line_leaks_nothing(self) -> None:
        client = self.client(self.serve())

        def handler() -> None:
            self.assertTrue(self.is_free(client, "other"))
            raise KeyboardInterrupt

        with mock.patch("ticketing_client._direct.TIMEOUT", PATIENCE):
            for line in itertools.count(1):
                client._engine.direct._used_at = 0
                if not interrupt(warm_up(client), line, handler):
                    break
                self.assertTrue(self.is_free(client, "k"))
                until(lambda: client._engine.broker.is_idle)
        self.assertGreater(line, 50)
        self.assertFalse(client._engine.broker.holds or client._engine.broker.direct)

    @mock.patch("ticketing_client._direct.TIMEOUT", PATIENCE)
    def test_close_cancels_a_direct_waiter(self) -> None:
        address = self.serve()
        holder, client = self.client(address), warm_up(self.client(address))
        with holder.acquire("k", **TERMS), ThreadPoolExecutor() as threads:
            waiting = threads.submit(client.acquire, "k", **TERMS)
            until(lambda: client._engine.broker.direct)
            client.close()
            self.assertIsInstance(waiting.exception(), (Closed, Indeterminate))
        self.assertTrue(self.is_free(holder, "k"))

    def test_broker_takes_over_a_long_wait(self) -> None:
        client = warm_up(self.client(self.serve()))
        with ThreadPoolExecutor() as threads, client.acquire("k", **TERMS):
            waiting = threads.submit(self.is_free, client, "k")
            until(lambda: not client._engine.broker.is_idle)
        self.assertTrue(waiting.result())

    def test_slow_reply_to_a_release_still_decides_its_outcome(self) -> None:
        address = self.serve()
        for expected in (Released.NOT_HELD, Released.RELEASED):
            client = self.client(address)
            ticket = client.acquire("k", **TERMS)
            if expected is Released.NOT_HELD:
                self.client(address).release("k", ticket.token)
            connection = warm_up(client)._engine.direct._idle[0]

            def time_out_once(_: float, connection: Any = connection) -> bool:
                del connection._wait
                return not connection._wait(PATIENCE)

            connection._wait = time_out_once
            self.assertIs(ticket.release(), expected)

    def test_stopped_server_is_a_definite_failure(self) -> None:
        client = warm_up(self.client(self.serve(address=self.dead_address())))
        self.server.stop()
        self.assertRaises(Unavailable, client.acquire, "k", min_work_budget=0, wait=1)
