"""Measures acquire and release pairs, with this client or with redis-py's `Lock`.

The systems `scoped`, `job`, `semaphore` and `watch` measure those calls of the blocking client instead.
Each line `TASKS SECONDS` on stdin starts a round, whose result is printed as one line of JSON.
Needs `pip install ./ticketing-python redis hiredis`.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import itertools
import json
import sys
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Callable

from ticketing_client import AsyncClient, Client, OnceStatus

WAIT, LEASE = 10, 30
MAX_THREADS = 1024
CALLS = ("scoped", "job", "semaphore", "watch")

NewLock = Callable[[], Any]
"""Returns a context manager that holds one lock."""


def new_locks(system: str, client: Any) -> NewLock:
    """Returns the source of locks for a new random key."""
    key = uuid.uuid4().hex
    if system == "ticketing":
        return lambda: client.acquire(key, min_work_budget=1, wait=WAIT, lease=LEASE)
    lock = client.lock(key, timeout=LEASE, blocking_timeout=WAIT)
    return lambda: lock


def expect(expected: object, actual: object) -> None:
    if actual != expected:
        raise RuntimeError(f"expected {expected}, but got {actual}")


def no_work(*_: object) -> None:
    pass


def new_operation(system: str, client: Any) -> Callable[[], object]:
    """Returns a function that runs one blocking operation on a new random key."""
    key = uuid.uuid4().hex
    if system == "scoped":
        return lambda: client.with_lock(key, no_work)
    if system == "semaphore":
        return lambda: client.with_lock(key, no_work, limit=5)
    if system == "job":
        numbers = itertools.count(1)
        return lambda: expect(OnceStatus.RAN, client.once(key, next(numbers), no_work).status)
    if system == "watch":
        states = client.watch(key)

        def watched() -> None:
            with client.acquire(key, min_work_budget=1, wait=WAIT, lease=LEASE):
                expect(1, next(states).holder_count)
            expect(0, next(states).holder_count)

        return watched
    lock = new_locks(system, client)

    def pair() -> None:
        with lock():
            pass

    return pair


def rounds() -> Iterator[tuple[int, float]]:
    for line in sys.stdin:
        tasks, seconds = line.split()
        yield int(tasks), time.perf_counter() + float(seconds)


@contextmanager
def measuring() -> Iterator[list[int]]:
    """Provides a list for each task's number of operations, and prints the result."""
    counts: list[int] = []
    started, cpu = time.perf_counter(), time.process_time()
    yield counts
    elapsed, cpu = time.perf_counter() - started, time.process_time() - cpu
    print(json.dumps({"rate": sum(counts) / elapsed, "cpu_us": cpu / sum(counts) * 1e6}), flush=True)


def run_blocking(system: str, client: Any) -> None:
    def task(end: float) -> int:
        operation, count = new_operation(system, client), 0
        while count == 0 or time.perf_counter() < end:
            operation()
            count += 1
        return count

    with client, ThreadPoolExecutor(MAX_THREADS) as threads:
        for tasks, end in rounds():
            if tasks > MAX_THREADS:
                raise SystemExit(f"cannot run {tasks} threads; the limit is {MAX_THREADS}")
            with measuring() as counts:
                others = threads.map(task, [end] * (tasks - 1))
                counts += [task(end), *others]


async def run_asyncio(system: str, client: Any) -> None:
    async def task(end: float) -> int:
        lock, count = new_locks(system, client), 0
        while count == 0 or time.perf_counter() < end:
            async with lock():
                count += 1
        return count

    async with client:
        for tasks, end in rounds():
            with measuring() as counts:
                counts += await asyncio.gather(*(task(end) for _ in range(tasks)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("system", choices=("ticketing", *CALLS, "redis"))
    parser.add_argument("address", help="host:port of the server")
    parser.add_argument("--asyncio", action="store_true", help="measure the asyncio client")
    args = parser.parse_args()
    if args.asyncio and args.system in CALLS:
        parser.error(f"{args.system} needs the blocking client")
    if args.system != "redis":
        client = (AsyncClient if args.asyncio else Client)(args.address)
    else:
        redis = importlib.import_module("redis.asyncio" if args.asyncio else "redis")
        client = redis.Redis.from_url(f"redis://{args.address}")
    if args.asyncio:
        asyncio.run(run_asyncio(args.system, client))
    else:
        run_blocking(args.system, client)


if __name__ == "__main__":
    main()
