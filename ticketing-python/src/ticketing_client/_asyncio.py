"""The client for asyncio."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Generator
from contextlib import suppress
from types import TracebackType
from typing import Any, TypeVar

from ._base import BaseClient, BaseTicket, acquiring, claim
from ._broker import Broker
from ._client import Client
from ._driver import Driver, Question, now
from ._requests import Acquire, Terms
from ._results import Released

T = TypeVar("T")


def _ask(driver: Driver, question: Question[T]) -> asyncio.Future[T]:
    loop = asyncio.get_running_loop()
    future: asyncio.Future[T] = loop.create_future()

    def hear(outcome: T) -> None:
        if not future.done():
            future.set_result(outcome)

    def tell(outcome: T) -> None:
        with suppress(RuntimeError):  # the loop is closed, and nobody waits
            loop.call_soon_threadsafe(hear, outcome)

    driver.ask(question, tell)
    return future


class AsyncClient(BaseClient):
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
    ) -> Acquiring:
        return Acquiring(self._acquire(key, min_work_budget, wait, lease, response_grace, unless_full))

    acquire.__doc__ = Client.acquire.__doc__

    async def _acquire(self, key: str, *terms: Any) -> AsyncTicket:
        acquire = Acquire(Terms.check(key, *terms), now())
        try:
            return AsyncTicket(self, claim(acquire, await _ask(self._driver, acquiring(acquire))))
        except BaseException:
            self._cancel(acquire)
            raise

    def release(self, key: str, token: int) -> asyncio.Future[Released]:
        """Releases a lock by key and token, even if another client acquired it."""
        return _ask(self._driver, self._release(key, token))

    async def close(self) -> None:
        """Closes the client, waiting up to 5 s for outstanding locks to be released."""
        await _ask(self._driver, Broker.close)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is GeneratorExit:
            self._driver.order(Broker.close)  # as a ticket does
        else:
            await self.close()


class AsyncTicket(BaseTicket):
    """A held lock.

    As a context manager, it releases the lock on exit and raises `LockLost` if the hold had already ended.
    A garbage-collected ticket is released in the background.
    """

    def release(self) -> asyncio.Future[Released]:
        """Starts releasing the lock immediately. The returned future resolves to the outcome within 5 s."""
        return _ask(self._client._driver, self._give_back)

    async def __aenter__(self) -> AsyncTicket:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if kind is GeneratorExit:
            self.drop()  # perhaps by the garbage collector, where nothing can be awaited
        elif not self._is_given_back:
            self._judge(await self.release(), error is not None)


class Acquiring(Coroutine[Any, Any, AsyncTicket]):
    """A pending acquire, for use with `await` or `async with`. If it is cancelled, any late grant is released."""

    def __init__(self, acquiring: Coroutine[Any, Any, AsyncTicket]) -> None:
        self._acquiring = acquiring
        self._ticket: AsyncTicket | None = None

    def __await__(self) -> Generator[Any, Any, AsyncTicket]:
        return self._acquiring.__await__()

    def send(self, value: Any) -> Any:
        return self._acquiring.send(value)

    def throw(self, *error: Any) -> Any:
        return self._acquiring.throw(*error)

    def close(self) -> None:
        self._acquiring.close()

    async def __aenter__(self) -> AsyncTicket:
        self._ticket = await self._acquiring
        return self._ticket

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._ticket:
            await self._ticket.__aexit__(kind, error, traceback)
