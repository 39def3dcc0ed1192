"""Work that returns before it has finished. The call waits for the rest of it, or refuses it."""

from __future__ import annotations

import asyncio
import inspect
import itertools
from collections.abc import Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar, cast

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
    """Runs a generator expression under the lock. It cannot be refused, because it may only present loaded data."""
    is_expression = inspect.isgenerator(value) and value.gi_code.co_name == "<genexpr>"
    if not (is_expression or (scope.is_job and isinstance(value, (map, filter)))):
        return refuse_lazy(value)
    items = list(itertools.islice(cast(Any, value), MAX_ITEMS + 1))
    if len(items) > MAX_ITEMS:
        raise TypeError(f"the returned iterator is lazy and has over {MAX_ITEMS} items; return a list instead")
    return cast(T, (item for item in items))


def _wait(future: Future[T] | asyncio.Future[T], scope: Scope) -> T:
    if isinstance(future, Future):
        scope.running = future
    elif not future.done():
        loop = future.get_loop()
        if not loop.is_running() or loop is asyncio._get_running_loop():
            with suppress(RuntimeError):  # the loop is closed
                future.cancel()
            raise TypeError("the returned asyncio future cannot finish during a blocking call; use AsyncClient")
        _wait(asyncio.run_coroutine_threadsafe(asyncio.wait([future]), loop), scope)
    return future.result()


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
