"""The parts of `with_lock` that need no ticket: its acquires and its stop signal."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterator
from contextlib import suppress

from ._frames import BASE
from ._holds import Hold
from ._requests import TRY_TIMEOUT, Acquire
from ._runtime import Mailbox, now
from ._terms import Duration, Keys, Terms, seconds


def scoped_acquires(
    key: Keys,
    min_work_budget: Duration,
    wait: Duration,
    lease: Duration,
    label: str | None,
    max_hold: Duration | None,
    limit: int | None,
    shared: bool,
    features: int = BASE,
) -> Iterator[Acquire]:
    """Yields the acquires to attempt until one does not time out.

    The protocol counts whole seconds, so the client cancels when a fractional wait ends. A wait that is shorter
    than the timeout of a try starts with one, and therefore never does worse than no wait.
    """
    terms = Terms.check(key, min_work_budget, wait, lease, 1, False, label, True, max_hold, False, limit, shared)
    terms, exact = terms._replace(is_scoped=True, features=terms.features | features), seconds("wait", wait)
    deadline = now() + exact
    tries_first = exact < TRY_TIMEOUT
    if tries_first:
        yield Acquire(terms._replace(wait=0), now())
    if now() < deadline:
        yield Acquire(terms, now(), deadline if tries_first or exact != terms.wait else None)


class Stop(threading.Event):
    """An event that is also set once a hold has ended.

    It uses no mutex, so an interrupted waiter cannot block the I/O thread, and greenlets can wait for it.
    """

    def __init__(self, hold: Hold) -> None:
        super().__init__()
        self._hold, self._is_set = hold, False
        self._waiters: set[Mailbox[None]] = set()

    def is_set(self) -> bool:
        return self._is_set or not self._hold.remaining(now())

    def set(self) -> None:
        self._is_set = True
        with suppress(KeyError):
            while True:
                self._waiters.pop().put(None)

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        waiter: Mailbox[None] = Mailbox()
        try:
            self._waiters.add(waiter)
            return self.is_set() or waiter.wait(math.inf if timeout is None else timeout) or self.is_set()
        finally:
            self._waiters.discard(waiter)
