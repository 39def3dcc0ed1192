"""Compares the acquire and release rate of both clients with redis-py's `Lock`, in alternating runs on one thread.

Needs `pip install ./ticketing-python redis hiredis`.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import platform
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Awaitable
from contextlib import ExitStack
from functools import partial
from typing import Callable

from ticketing_client import AsyncClient, Client

TASKS = (1, 64)

Run = Callable[[float], int]
"""Acquires and releases for a number of seconds, and returns the number of cycles."""


def start(stack: ExitStack, command: Callable[[int], list[str]]) -> int:
    """Starts a server on a free port, and returns the port once it accepts connections."""
    reserved = stack.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    port: int = reserved.getsockname()[1]
    process = stack.enter_context(subprocess.Popen(command(port), stdout=subprocess.DEVNULL))
    stack.callback(process.terminate)
    while process.poll() is None:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return port
        time.sleep(0.05)
    raise SystemExit(f"{command(port)[0]} exited with status {process.returncode}")


def repeat(cycle: Callable[[], None], seconds: float) -> int:
    count, end = 0, time.perf_counter() + seconds
    while time.perf_counter() < end:
        cycle()
        count += 1
    return count


def repeat_in_tasks(
    loop: asyncio.AbstractEventLoop, cycle: Callable[[int], Awaitable[None]], tasks: int, seconds: float
) -> int:
    """Repeats `cycle` concurrently. Each task passes its index."""
    end = time.perf_counter() + seconds

    async def task(index: int) -> int:
        count = 0
        while time.perf_counter() < end:
            await cycle(index)
            count += 1
        return count

    return sum(loop.run_until_complete(asyncio.gather(*(loop.create_task(task(index)) for index in range(tasks)))))


def measure(run: Run, seconds: float) -> tuple[float, float]:
    """Returns the cycles per second, and the client's CPU microseconds per cycle."""
    started, cpu = time.perf_counter(), time.process_time()
    count = run(seconds)
    return count / (time.perf_counter() - started), (time.process_time() - cpu) / count * 1e6


def compare(title: str, ours: Run, theirs: Run, rounds: int, seconds: float) -> None:
    runs: dict[Run, list[tuple[float, float]]] = {ours: [], theirs: []}
    for run in runs:
        run(0.5)
    for number in range(rounds):
        for run in (ours, theirs) if number % 2 else (theirs, ours):
            runs[run].append(measure(run, seconds))
    print(f"\n{title}")
    for name, run in (("Ticketing", ours), ("redis-py", theirs)):
        rates, costs = map(list, zip(*runs[run]))
        print(f"{name:9}  {spread(rates)} cycles/s, {spread(costs)} µs of client CPU per cycle")
    print(f"Speed-up   {spread([a[0] / b[0] for a, b in zip(runs[ours], runs[theirs])], 2)}")


def spread(values: list[float], digits: int = 0) -> str:
    return f"{statistics.median(values):,.{digits}f} ({min(values):,.{digits}f}\N{EN DASH}{max(values):,.{digits}f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ticketing", default="target/release/ticketing", help="path of the ticketing binary")
    parser.add_argument("--redis-server", default="redis-server", help="path of the Redis server")
    parser.add_argument("--rounds", type=int, default=9, help="number of runs of each client")
    parser.add_argument("--seconds", type=float, default=2, help="duration of each run")
    args = parser.parse_args()
    if args.rounds < 1 or not args.seconds >= 0.01:
        parser.error("--rounds must be at least 1 and --seconds at least 0.01")
    redis, async_redis = map(importlib.import_module, ("redis", "redis.asyncio"))
    hiredis = "with" if redis.utils.HIREDIS_AVAILABLE else "without"
    print(f"Python {platform.python_version()}, redis-py {redis.__version__} {hiredis} hiredis, {args.rounds} rounds")

    with ExitStack() as stack:
        port = start(
            stack, lambda port: [args.ticketing, "serve", "--listen", f"127.0.0.1:{port}", "--log-level", "error"]
        )
        client = stack.enter_context(Client(f"127.0.0.1:{port}"))
        options = ["--bind", "127.0.0.1", "--save", "", "--dir", stack.enter_context(tempfile.TemporaryDirectory())]
        redis_port = start(stack, lambda port: [args.redis_server, "--port", str(port), *options])
        lock = stack.enter_context(redis.Redis("127.0.0.1", redis_port)).lock("k", timeout=30, blocking_timeout=5)

        def ours() -> None:
            with client.acquire("k", min_work_budget=1, wait=5, lease=30):
                pass

        def theirs() -> None:
            with lock:
                pass

        compare("Blocking", partial(repeat, ours), partial(repeat, theirs), args.rounds, args.seconds)

        loop = asyncio.new_event_loop()
        async_client, pool = AsyncClient(f"127.0.0.1:{port}"), async_redis.Redis(host="127.0.0.1", port=redis_port)
        stack.callback(loop.close)
        stack.callback(lambda: loop.run_until_complete(async_client.close()))
        stack.callback(lambda: loop.run_until_complete(pool.aclose()))
        locks = [pool.lock(f"k{index}", timeout=30, blocking_timeout=5) for index in range(max(TASKS))]

        async def ours_async(index: int) -> None:
            async with async_client.acquire(f"k{index}", min_work_budget=1, wait=5, lease=30):
                pass

        async def theirs_async(index: int) -> None:
            async with locks[index]:
                pass

        for tasks in TASKS:
            first, second = (partial(repeat_in_tasks, loop, cycle, tasks) for cycle in (ours_async, theirs_async))
            compare(f"asyncio, {tasks} task{'s' * (tasks > 1)}", first, second, args.rounds, args.seconds)


if __name__ == "__main__":
    main()
