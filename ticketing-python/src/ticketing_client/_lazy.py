"""Work that returns before it has finished. The call waits for the rest of it, or refuses it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Coroutine
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, TypeVar, cast

from ._base import BaseTicket
from ._runtime import LONGEST_SLEEP
from ._scope import Scope
from ._terms import wrong_type

T = TypeVar("T")

MAX_ITEMS = 1_000_000  # of a lazy iterator, which may be endless

_LAZY = "a generator or coroutine would run after the lock is released; use `with` inside it, or AsyncClient"


def check_eager(name: str, function: object) -> None:
    """Refuses a function whose call would not run its body."""
    if not callable(function):
        raise wrong_type(name, "callable", function)
    inner = inspect.unwrap(function)
    if inspect.isgeneratorfunction(inner) or inspect.isasyncgenfunction(inner) or inspect.iscoroutinefunction(function):
        raise TypeError(_LAZY)


def refuse_lazy(value: T) -> T:
    """Returns `value`, unless it is a coroutine or a generator."""
    if isinstance(value, Coroutine):
        value.close()
        raise TypeError("the returned coroutine would run after the lock is released; await it, with AsyncClient")
    if inspect.isgenerator(value) or inspect.isasyncgen(value):
        raise TypeError("the returned generator would run after the lock is released; return a list of its items")
    return value


def finish(value: T, scope: Scope) -> T:
    """Returns the result of blocking work once nothing in it is left to run."""
    if not _is_awaited(value, scope):
        return _evaluate(value, scope)
    inner: Any = value
    while _is_awaited(inner, scope):
        inner = _wait(inner, scope)
    refuse_lazy(inner)
    return value


async def finish_async(started: Any, scope: Scope) -> Any:
    """Awaits what a call of async work has returned, and then treats its result as `finish` does."""
    value = await _wait_async(started)
    if not _is_awaited(value, scope):
        return _evaluate(value, scope)
    inner = value
    while _is_awaited(inner, scope):
        inner = await _wait_async(inner)
    refuse_lazy(inner)
    return value


async def outlast(future: asyncio.Future[T]) -> T:
    """Awaits `future` despite any cancellation, which the scoped call raises afterwards."""
    while not future.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([future])
    return future.result()


def _is_awaited(value: object, scope: Scope) -> bool:
    """Returns whether `value` is a future that decides the outcome. A job must also notice one that has failed."""
    return isinstance(value, (Future, asyncio.Future)) and (scope.is_job or not value.done())


def _evaluate(value: T, scope: Scope) -> T:
    """Runs a generator under the lock. It cannot be refused, because it may only present loaded data."""
    if not (inspect.isgenerator(value) or (scope.is_job and isinstance(value, (map, filter)))):
        return refuse_lazy(value)
    items = []
    for item in cast(Any, value):
        cast(BaseTicket, scope.ticket)._check_signal()
        items.append(item)
        if len(items) > MAX_ITEMS:
            raise TypeError(f"the returned iterator is lazy and has over {MAX_ITEMS} items; return a list instead")
    return cast(T, (item for item in items))


def _wait(future: Future[T] | asyncio.Future[T], scope: Scope) -> T:
    if isinstance(future, Future):
        scope.running = future
    elif not future.done():
        _wait_for_loop(future, scope)
    return future.result()


def _wait_for_loop(future: asyncio.Future[Any], scope: Scope) -> None:
    """Blocks until the event loop of another thread has finished `future`."""
    loop = future.get_loop()
    if not loop.is_running() or loop is asyncio._get_running_loop():
        with suppress(RuntimeError):  # the loop is closed
            future.cancel()
        raise TypeError("the returned asyncio future cannot finish during a blocking call; use AsyncClient")
    ended: Future[object] = Future()
    loop.call_soon_threadsafe(future.add_done_callback, ended.set_result)  # a waiting task could be cancelled early
    scope.running = ended
    while not (future.done() or loop.is_closed()):
        wait([ended], LONGEST_SLEEP)
    scope.running = None
    if not future.done():
        raise RuntimeError("the event loop was closed before the returned asyncio future finished")


async def _wait_async(pending: Any) -> Any:
    if not isinstance(pending, Future):
        return await pending
    wrapped = asyncio.wrap_future(pending)
    try:
        return await asyncio.shield(wrapped)
    except asyncio.CancelledError:
        pending.cancel()  # has no effect on a function that is already running
        await outlast(wrapped)
        raise
