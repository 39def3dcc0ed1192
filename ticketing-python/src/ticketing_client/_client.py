"""The blocking client."""

from __future__ import annotations

from types import TracebackType

from ._base import BaseClient, BaseTicket, acquiring, claim
from ._broker import Broker
from ._driver import now
from ._requests import Acquire, Terms
from ._results import Indeterminate, Released


class Client(BaseClient):
    __doc__ = BaseClient.__doc__

    def acquire(
        self,
        key: str,
        *,
        min_work_budget: float,
        wait: float = 0,
        lease: float = 30,
        response_grace: float = 1,
        unless_full: bool = False,
    ) -> Ticket:
        """Acquires a lock and returns its ticket. All durations are in seconds.

        Args:
            key: The lock's name: 1 to 128 bytes of UTF-8 without space, LF or CR.
            min_work_budget: The minimum lease that must remain when the ticket is returned. It should cover the
                work, expected pauses and the commit.
            wait: The time limit for the whole acquire, 0 to 255. 0 makes a single attempt without queueing.
            lease: How long the lock is held unless released, 1 to 250. It cannot be renewed. The server does not
                report when it granted the lock, so time spent waiting counts against the ticket's validity.
                To use the full wait, choose `lease > wait + min_work_budget`.
            response_grace: How long to wait for the server's reply after `wait` expires, up to 10. This lets an
                ordinary timeout raise `Timeout` instead of `Indeterminate`.
            unless_full: Raise `ClientCapacity` instead of waiting if `max_in_flight` is reached.

        Raises:
            AcquireError: No ticket was obtained. The subclass gives the reason.
        """
        acquire = Acquire(Terms.check(key, min_work_budget, wait, lease, response_grace, unless_full), now())
        try:
            return Ticket(self, claim(acquire, self._driver.wait(acquiring(acquire), Indeterminate())))
        except BaseException:
            self._cancel(acquire)
            raise

    def release(self, key: str, token: int) -> Released:
        """Releases a lock by key and token, even if another client acquired it."""
        return self._driver.wait(self._release(key, token), Released.UNCONFIRMED)

    def close(self) -> None:
        """Closes the client, waiting up to 5 s for outstanding locks to be released."""
        self._driver.wait(Broker.close, None)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Ticket(BaseTicket):
    """A held lock.

    As a context manager, it releases the lock on exit and raises `LockLost` if the hold had already ended.
    A garbage-collected ticket is released in the background.
    """

    def release(self) -> Released:
        """Releases the lock and returns the outcome within 5 s."""
        try:
            return self._client._driver.wait(self._give_back, Released.UNCONFIRMED)
        except BaseException:  # an interrupt, perhaps before the release was on its way
            self.drop()
            raise

    def __enter__(self) -> Ticket:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if kind is GeneratorExit:
            self.drop()  # perhaps by the garbage collector, which is not to wait
        elif not self._is_given_back:
            self._judge(self.release(), error is not None)
