"""Every documented way to hold a lock. Each form acquires `key` with `terms`, calls `work(ticket)` and releases."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from typing import Any, Callable

from ticketing_client import AsyncClient, Client, Ticket

Work = Callable[[Any], Any]


def try_finally(client: Client, key: str, work: Work, **terms: Any) -> None:
    ticket = client.acquire(key, **terms)
    try:
        work(ticket)
    finally:
        ticket.release()


def drop(client: Client, key: str, work: Work, **terms: Any) -> None:
    ticket = client.acquire(key, **terms)
    work(ticket)
    ticket.drop()


def release_by_token(client: Client, key: str, work: Work, **terms: Any) -> None:
    ticket = client.acquire(key, **terms)
    work(ticket)
    client.release(key, ticket.token)


def block(client: Client, key: str, work: Work, **terms: Any) -> None:
    with client.acquire(key, **terms) as ticket:
        work(ticket)


def exit_stack(client: Client, key: str, work: Work, **terms: Any) -> None:
    with ExitStack() as stack:
        work(stack.enter_context(client.acquire(key, **terms)))


def generator(client: Client, key: str, work: Work, **terms: Any) -> None:
    def dependency() -> Iterator[Ticket]:
        with client.acquire(key, **terms) as ticket:
            yield ticket

    for ticket in dependency():
        work(ticket)


def lock_block(client: Client, key: str, work: Work, **terms: Any) -> None:
    with client.lock(key, **terms) as ticket:
        work(ticket)


def lock_decorator(client: Client, key: str, work: Work, **terms: Any) -> None:
    lock = client.lock(key, **terms)
    lock(lambda: work(lock.ticket))()


def scoped(client: Client, key: str, work: Work, **terms: Any) -> None:
    client.with_lock(key, lambda ticket, _: work(ticket), **terms)


def once(client: Client, key: str, work: Work, **terms: Any) -> None:
    client.once(key, 1, lambda ticket, _: work(ticket), **terms)


def once_per_decorator(client: Client, key: str, work: Work, **terms: Any) -> None:
    hourly = client.once_per(key, 3600, **terms)
    hourly(lambda: work(hourly.ticket))()


async def async_try_finally(client: AsyncClient, key: str, work: Work, **terms: Any) -> None:
    ticket = await client.acquire(key, **terms)
    try:
        await work(ticket)
    finally:
        await ticket.release()


async def async_block(client: AsyncClient, key: str, work: Work, **terms: Any) -> None:
    async with client.acquire(key, **terms) as ticket:
        await work(ticket)


async def async_exit_stack(client: AsyncClient, key: str, work: Work, **terms: Any) -> None:
    async with AsyncExitStack() as stack:
        await work(await stack.enter_async_context(client.acquire(key, **terms)))


async def async_lock_block(client: AsyncClient, key: str, work: Work, **terms: Any) -> None:
    async with client.lock(key, **terms) as ticket:
        await work(ticket)


async def async_lock_decorator(client: AsyncClient, key: str, work: Work, **terms: Any) -> None:
    lock = client.lock(key, **terms)

    @lock
    async def locked() -> None:
        await work(lock.ticket)

    await locked()


async def async_scoped(client: AsyncClient, key: str, work: Work, **terms: Any) -> None:
    await client.with_lock(key, work, **terms)


async def async_once(client: AsyncClient, key: str, work: Work, **terms: Any) -> None:
    await client.once(key, 1, work, **terms)


async def async_once_per_decorator(client: AsyncClient, key: str, work: Work, **terms: Any) -> None:
    hourly = client.once_per(key, 3600, **terms)

    @hourly
    async def job() -> None:
        await work(hourly.ticket)

    await job()


def key_set(form: Callable[..., Any], client: Any, key: str, work: Work, **terms: Any) -> Any:
    return form(client, [key, f"{key}/second"], work, **terms)


# These leave it to the caller to read `ticket.loss`.
BARE: dict[str, Callable[..., Any]] = {
    "try-finally": try_finally,
    "drop": drop,
    "release-by-token": release_by_token,
    "key-set": partial(key_set, try_finally),
    "semaphore": partial(try_finally, limit=2),
    "async-try-finally": async_try_finally,
    "async-shared": partial(async_try_finally, shared=True),
}

# These raise an error for a loss.
SCOPED: dict[str, Callable[..., Any]] = {
    "block": block,
    "exit-stack": exit_stack,
    "generator": generator,
    "shared": partial(block, shared=True),
    "lock-block": lock_block,
    "lock-decorator": lock_decorator,
    "with-lock": scoped,
    "leader": partial(scoped, label="leader:80", grace=2),
    "once": once,
    "at-most-once": partial(once, at_most_once=True),
    "once-per-decorator": once_per_decorator,
    "async-block": async_block,
    "async-exit-stack": async_exit_stack,
    "async-semaphore": partial(async_block, limit=2),
    "async-lock-block": async_lock_block,
    "async-lock-decorator": async_lock_decorator,
    "async-with-lock": async_scoped,
    "async-key-set": partial(key_set, async_scoped),
    "async-leader": partial(async_scoped, label="leader:80", grace=2),
    "async-once": async_once,
    "async-once-per-decorator": async_once_per_decorator,
}
