"""The part of a reusable lock that the blocking and asyncio clients share."""

from __future__ import annotations

from typing import Callable, Generic, TypeVar

from ._base import BaseTicket
from ._terms import Terms

K = TypeVar("K", bound=BaseTicket)


class BaseLock(Generic[K]):
    """Remembers the ticket of each thread or task that is inside the lock.

    There can be several, because a lease may expire before its holder leaves the block.
    """

    def __init__(self, terms: Terms, current_owner: Callable[[], object]) -> None:
        self._terms, self._current_owner = terms, current_owner
        self._tickets: dict[K, object] = {}

    @property
    def ticket(self) -> K:
        """The ticket of the current thread or task. A decorated function reads its fencing token here."""
        ticket = self._own_ticket()
        if ticket is None:
            raise RuntimeError(f"this thread or task does not hold the lock {self._terms.key.decode()!r}")
        return ticket

    def _own_ticket(self) -> K | None:
        caller = self._current_owner()
        return next((ticket for ticket, owner in reversed(self._tickets.copy().items()) if owner == caller), None)

    def _check_not_held(self) -> None:
        ticket = self._own_ticket()
        if ticket and ticket.remaining():
            raise RuntimeError(
                f"this thread or task already holds {self._terms.key.decode()!r}; locks are not reentrant"
            )

    def _take_ticket(self) -> K | None:
        # Frameworks may enter and leave a generator-based context on different threads or tasks. The oldest
        # ticket is the safe choice: if there is a newer one, the oldest has already lost the lock.
        local = (ticket for ticket in self._tickets.copy() if not ticket._engine.driver.is_inherited)
        if ticket := self._own_ticket() or next(local, None):
            self._tickets.pop(ticket, None)
        return ticket

    def __bool__(self) -> bool:
        raise TypeError("client.lock() does not acquire the lock; use it in a `with` statement or as a decorator")
