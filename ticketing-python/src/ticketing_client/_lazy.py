"""Work that returns before it has finished. A scoped call or decorator waits for the rest of it, or refuses it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future, wait
from contextlib import suppress
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Callable, TypeVar, cast

from ._base import BaseTicket
from ._internals import executor_futures, is_executor_iterator, pool_iterators
from ._running import running_check
from ._runtime import LONGEST_SLEEP, running_loop
from ._scope import Scope
from ._terms import wrong_type

T = TypeVar("T")

_WRAP = "to return unfinished work on purpose, wrap it in an object, such as a dict"
_COLLECTIONS = (list, tuple, set, frozenset)
_FUTURES = (Future, asyncio.Future)
_LAZY = (GeneratorType, AsyncGeneratorType, map, filter, zip, enumerate)
_PLAIN = {str, bytes, int, float, dict, type(None)}


def check_eager(name: str, function: object) -> None:
    """Refuses a function whose call would not run its body."""
    if not callable(function):
        raise wrong_type(name, "callable", function)
    inner = inspect.unwrap(function)
    if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner) or inspect.iscoroutinefunction(function):
        raise _refusal("a generator or coroutine would run without the lock; use `with` inside it, or AsyncClient")


def _refusal(reason: str) -> TypeError:
    return TypeError(f"{reason}; {_WRAP}")


def finish(value: T, scope: Scope) -> T:
    """Returns the result of blocking work once nothing in it is left to run."""
    if type(value) not in _PLAIN:
        _wait_for_parts(value, scope)
    return value


async def finish_async(started: Any, scope: Scope) -> Any:
    """Awaits what a call of async work has returned, and then treats its result as `finish` does."""
    if not inspect.isawaitable(started):
        await _await_parts(started, scope)
        if isinstance(started, Future):
            return started.result()
    value = await started
    if type(value) in _PLAIN:
        return value
    if _is_awaitable(value) and not isinstance(value, (Coroutine, asyncio.Future)):
        value = await value  # the caller gets the result, because another `await` could repeat the work
    await _await_parts(value, scope)
    return value


async def outlast(future: asyncio.Future[T]) -> T:
    """Awaits `future` despite any cancellation, which the scoped call raises afterwards."""
    while not future.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([future])
    return future.result()


def _is_lazy(kind: type) -> bool:
    return issubclass(kind, _LAZY) or kind.__module__ == "itertools"


def _is_awaitable(value: object) -> bool:
    """Returns whether `value` can be awaited. A proxy's type has `__await__` whatever its target is."""
    if inspect.isgenerator(value):
        return inspect.isawaitable(value)
    try:
        return issubclass(value.__class__, Awaitable) and hasattr(value, "__await__")
    except RuntimeError:  # a proxy without a target, such as Flask's `session` outside a request
        return False


def _may_be_unfinished(kind: type) -> bool:
    return issubclass(kind, (Future, Awaitable, Iterator)) or _is_lazy(kind) or running_check(kind) is not None


class _Parts:
    """The unfinished parts of the work's result. Its `with` block waits for them, and then raises the first error."""

    def __init__(self, value: object, scope: Scope) -> None:
        self._hold = cast(BaseTicket, scope.ticket)._hold
        self._seen: dict[int, object] = {}
        self._plain: set[type] = set(_PLAIN)
        self._found: list[Any] = []
        self._handles: list[tuple[object, Callable[[Any], bool]]] = []  # of processes, threads and pool calls
        self.error: BaseException | None = None
        self._search(value)

    def __enter__(self) -> _Parts:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Ends the wait for the futures, during which a process or thread may have ended too."""
        for handle, is_running in self._handles:
            if is_running(handle):
                self._refuse_running(
                    f"the returned {type(handle).__name__} is still running", "wait for it in the work"
                )
        if kind is None and self.error is not None:
            raise self.error

    def take(self) -> list[Any]:
        """Returns the parts that were found since the last call."""
        found = self._found
        self._found = []
        return found

    def fail(self, error: BaseException) -> None:
        """Keeps the first error. A failure replaces a cancellation, so that a failed rollback is reported."""
        if self.error is None or isinstance(self.error, (CancelledError, asyncio.CancelledError)):
            self.error = error

    def conclude(self, future: Future[Any] | asyncio.Future[Any]) -> None:
        """Takes the outcome of a finished future, whose result may have further parts."""
        if future.cancelled():
            if self.error is None:
                # asyncio's `CancelledError` would end the calling task in silence.
                self.fail(CancelledError(f"a returned future was cancelled; {_WRAP}"))
        elif (error := future.exception()) is not None:
            self.fail(error)
        else:
            self._search(future.result())

    def _search(self, result: object) -> None:
        """Finds the parts of a result. It may have millions of values, so each ordinary class is examined once."""
        plain = self._plain
        seen = self._seen
        values: list[Any] = [result]
        for value in values:
            kind = value.__class__  # for a proxy, the class of its target
            if kind in plain or id(value) in seen:
                continue
            seen[id(value)] = value
            if issubclass(kind, _COLLECTIONS):
                values.extend(value)
            elif _may_be_unfinished(kind):
                values.extend(self._examine(value))
            else:
                plain.add(kind)

    def _examine(self, value: object) -> list[object]:
        """Notes or refuses a value that is unfinished. Returns the futures or pool results behind an iterator."""
        if is_executor_iterator(value):
            futures = executor_futures(value)
            if futures is not None:
                return futures
            self._refuse_running("the client cannot wait for the calls behind the returned iterator", "return a list")
        elif isinstance(value, Coroutine):
            value.close()
            self.fail(_refusal("the returned coroutine would run without the lock; await it, with AsyncClient"))
        elif isinstance(value, Future) or _is_awaitable(value):
            self._found.append(value)
        elif _is_lazy(value.__class__):
            self.fail(_refusal("the returned iterator is lazy, and would run without the lock; return a list"))
            return pool_iterators(value)
        elif is_running := running_check(value.__class__):
            self._handles.append((value, is_running))
        return []

    def _refuse_running(self, reason: str, advice: str) -> None:
        """Refuses work that has started, and lets the lease expire instead of releasing the lock under that work."""
        self._hold.doubts |= {reason}
        self.fail(_refusal(f"{reason}; {advice}"))


def _wait_for_parts(value: object, scope: Scope) -> None:
    with _Parts(value, scope) as parts:
        while found := parts.take():
            ends = {}
            for part in found:
                try:
                    ends[_end_of(part)] = part
                except TypeError as error:  # noqa: PERF203
                    parts.fail(error)
            scope.running = list(ends)
            for end, part in ends.items():
                while not (end.done() or (end is not part and part.get_loop().is_closed())):
                    wait([end], LONGEST_SLEEP)
                if part.done():
                    parts.conclude(part)
                else:
                    parts.fail(RuntimeError("the event loop was closed before the returned asyncio future finished"))
            scope.running = []


def _end_of(part: object) -> Future[Any]:
    """Returns a future that ends with `part`, and for which this thread can wait."""
    if isinstance(part, Future):
        return part
    if not isinstance(part, asyncio.Future):
        raise _refusal("a blocking call cannot await the returned awaitable; use AsyncClient")
    end: Future[object] = Future()
    loop = part.get_loop()
    if part.done():
        end.set_result(part)
    elif loop.is_running() and loop is not running_loop():
        loop.call_soon_threadsafe(part.add_done_callback, end.set_result)  # a waiting task could be cancelled early
    else:
        with suppress(RuntimeError):  # the loop is closed
            part.cancel()
        raise _refusal("the returned asyncio future cannot finish during a blocking call; use AsyncClient")
    return end


async def _await_parts(value: object, scope: Scope) -> None:
    with _Parts(value, scope) as parts:
        while found := parts.take():
            futures = [part if isinstance(part, _FUTURES) else asyncio.ensure_future(part) for part in found]
            try:
                await _await_all([future for future in futures if not future.done()])
            except asyncio.CancelledError as error:
                parts.fail(error)
            for future in futures:
                parts.conclude(future)


async def _await_all(futures: list[Future[Any] | asyncio.Future[Any]]) -> None:
    """Returns or raises only after all of `futures` have ended. It passes a cancellation on to them."""
    threaded = {future: asyncio.wrap_future(future) for future in futures if isinstance(future, Future)}
    native = [future for future in futures if isinstance(future, asyncio.Future)]
    ended = asyncio.gather(*threaded.values(), return_exceptions=True)
    try:
        await asyncio.gather(asyncio.shield(ended), *native, return_exceptions=True)
    except asyncio.CancelledError:
        for future in threaded:
            future.cancel()  # has no effect on a function that is already running
        await outlast(ended)
        raise
