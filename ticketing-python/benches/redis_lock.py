"""Compares one thread's acquire and release rate with redis-py's `Lock`, in alternating runs against local servers.

Needs `pip install ./ticketing-python redis`. redis-py uses hiredis if that is installed too.
"""

from __future__ import annotations

import argparse
import importlib
import platform
import socket
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack
from typing import Callable

from ticketing_client import Client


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


def measure(cycle: Callable[[], None], seconds: float) -> tuple[float, float]:
    """Returns the cycles per second, and the client's CPU microseconds per cycle."""
    count, started, cpu = 0, time.perf_counter(), time.process_time()
    while (elapsed := time.perf_counter() - started) < seconds:
        cycle()
        count += 1
    return count / elapsed, (time.process_time() - cpu) / count * 1e6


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
    redis = importlib.import_module("redis")

    with ExitStack() as stack:
        port = start(
            stack, lambda port: [args.ticketing, "serve", "--listen", f"127.0.0.1:{port}", "--log-level", "error"]
        )
        client = stack.enter_context(Client(f"127.0.0.1:{port}"))
        options = ["--bind", "127.0.0.1", "--save", "", "--dir", stack.enter_context(tempfile.TemporaryDirectory())]
        port = start(stack, lambda port: [args.redis_server, "--port", str(port), *options])
        lock = stack.enter_context(redis.Redis("127.0.0.1", port)).lock("k", timeout=30, blocking_timeout=5)

        def ours() -> None:
            with client.acquire("k", min_work_budget=1, wait=5, lease=30):
                pass

        def theirs() -> None:
            with lock:
                pass

        runs: dict[Callable[[], None], list[tuple[float, float]]] = {ours: [], theirs: []}
        for cycle in runs:
            measure(cycle, 0.5)
        for number in range(args.rounds):
            for cycle in (ours, theirs) if number % 2 else (theirs, ours):
                runs[cycle].append(measure(cycle, args.seconds))

    hiredis = "with" if redis.utils.HIREDIS_AVAILABLE else "without"
    print(f"Python {platform.python_version()}, redis-py {redis.__version__} {hiredis} hiredis, {args.rounds} rounds")
    for name, cycle in (("Ticketing", ours), ("redis-py", theirs)):
        rates, costs = map(list, zip(*runs[cycle]))
        print(f"{name:9}  {spread(rates)} cycles/s, {spread(costs)} µs of client CPU per cycle")
    print(f"Speed-up   {spread([a[0] / b[0] for a, b in zip(runs[ours], runs[theirs])], 2)}")


if __name__ == "__main__":
    main()
