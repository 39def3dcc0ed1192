"""The client's side of the soak test: `clients/soak.py -- python3 ticketing-python/tests/soak.py blocking|asyncio`."""

from __future__ import annotations

import asyncio
import collections
import contextlib
import gc
import logging
import random
import signal
import sys
import threading
import time
from pathlib import Path

from ticketing_client import AsyncClient, Busy, Client, Indeterminate, InsufficientLease, LockLost, Timeout

TASKS, KEYS, LEASE = 32, 16, 2
GRACE = 2  # for a signal to arrive on a loaded machine
CACHED_OBJECTS = 3000  # the interpreter's own
EXPECTED = (Timeout, Busy, Indeterminate, InsufficientLease)

outcomes: list[str] = []
problems: list[str] = []


class WorkFailed(Exception):
    pass


class Interrupted(BaseException):
    pass


class Call:
    """The plan of one scoped call, and what its work saw."""

    def __init__(self) -> None:
        self.key, self.options = f"k{random.randrange(KEYS)}", {"lease": LEASE, "wait": random.choice((0.05, 20, 20))}
        self.duration = LEASE * 1.25 if random.random() < 0.005 else random.random() / 500
        self.fails = random.random() < 0.1
        self.cancel_after = random.choice((0, 0.001, 0.01, 0.1)) * random.random() if random.random() < 0.15 else None
        self.ticket = self.stop = self.error = None
        self.saw_loss = self.is_running = False

    def steps(self, ticket):
        """Yields the pauses of the work, which ends by itself only if nothing signals it."""
        self.ticket, self.is_running = ticket, True
        until, lost_at = time.monotonic() + self.duration, None
        try:
            while (left := until - time.monotonic()) > 0 or lost_at:
                lost_at = lost_at or (ticket.loss and time.monotonic())
                if lost_at and time.monotonic() > lost_at + GRACE:
                    problems.append(f"work was not signalled after {ticket.loss}")
                    return
                yield 0.1 if lost_at else min(left, 0.1)
            if self.fails:
                self.error = WorkFailed()
                raise self.error
        finally:
            self.saw_loss, self.is_running = ticket.loss is not None, False

    def record(self, error: BaseException | None) -> None:
        kinds = {type(None): "success", WorkFailed: "failure", LockLost: "loss"}
        kinds |= dict.fromkeys((Interrupted, asyncio.CancelledError), "cancellation")
        outcome = "refusal" if isinstance(error, EXPECTED) and not self.ticket else kinds.get(type(error))
        if outcome is None:
            problems.append(f"unexpected {error!r}")
        elif outcome != "cancellation" and self.saw_loss and outcome != "loss":
            problems.append(f"a loss was reported as a {outcome}")
        elif outcome == "loss" and error.__cause__ is not self.error:
            problems.append("a loss discarded the work's error")
        elif outcome != "cancellation" and (self.is_running or (self.stop and not self.stop.is_set())):
            problems.append("the call returned without stopping its work")
        outcomes.append(outcome)


def run_blocking(calls) -> None:
    """Only the main thread can be interrupted at every stage. The others are interrupted during their work."""
    is_armed = False

    def interrupt(_, frame) -> None:
        # Python would discard an exception in a finalizer or a weak reference's callback.
        code = frame.f_code
        if is_armed and "ticketing_client" in code.co_filename and code.co_name not in ("__del__", "<lambda>"):
            raise Interrupted

    def run(client: Client, is_main: bool) -> None:
        nonlocal is_armed
        for _ in calls:
            call = Call()

            def work(ticket, stop, call=call):
                call.stop = stop
                with contextlib.closing(call.steps(ticket)) as steps:
                    any(stop.wait(pause) for pause in steps)
                if call.cancel_after is not None:
                    raise Interrupted

            try:
                try:
                    if is_main:
                        signal.setitimer(signal.ITIMER_REAL, random.choice((0.001, 0.01, 0.1)) * random.random())
                        is_armed = True
                    client.with_lock(call.key, work, **call.options)
                finally:
                    if is_main:
                        is_armed = False
                call.record(None)
            except BaseException as error:
                call.record(error)

    signal.signal(signal.SIGALRM, interrupt)
    with Client.from_env() as client:
        threads = [threading.Thread(target=run, args=(client, False)) for _ in range(TASKS - 1)]
        for thread in threads:
            thread.start()
        run(client, True)
        signal.setitimer(signal.ITIMER_REAL, 0)
        for thread in threads:
            thread.join()
        idle()


async def run_asyncio(calls) -> None:
    async def run(client: AsyncClient) -> None:
        for _ in calls:
            call = Call()

            async def work(ticket, call=call):
                with contextlib.closing(call.steps(ticket)) as steps:
                    for pause in steps:
                        await asyncio.sleep(pause)

            task = asyncio.create_task(client.with_lock(call.key, work, **call.options))
            if call.cancel_after is not None:
                asyncio.get_running_loop().call_later(call.cancel_after, task.cancel)
            await asyncio.wait([task])
            if call.is_running:
                problems.append("the call returned while its work was running")
            call.record(asyncio.CancelledError() if task.cancelled() else task.exception())

    async with AsyncClient.from_env() as client:
        await asyncio.gather(*(run(client) for _ in range(TASKS)))
        idle()


def idle() -> None:
    print("idle", flush=True)
    sys.stdin.readline()


def usage() -> tuple[int, int, int]:
    """Returns the numbers of threads, descriptors and allocated objects."""
    gc.collect()
    threads, descriptors = (len(list(Path("/proc/self", name).iterdir())) for name in ("task", "fd"))
    return threads, descriptors, sys.getallocatedblocks()


def main() -> None:
    logging.getLogger("ticketing_client").setLevel(logging.ERROR)
    before, calls = usage(), iter(range(int(sys.argv[2])))
    run_blocking(calls) if sys.argv[1] == "blocking" else asyncio.run(run_asyncio(calls))
    tally, deadline = collections.Counter(outcomes), time.monotonic() + 10
    while (after := usage())[:2] != before[:2] or after[2] > before[2] + CACHED_OBJECTS:
        if time.monotonic() > deadline:
            problems.append(f"threads, descriptors and objects went from {before} to {after}")
            break
        time.sleep(0.1)
    problems.extend(f"no {kind}" for kind in ("success", "cancellation", "failure", "loss") if not tally[kind])
    if problems:
        sys.exit(f"soak: {dict(collections.Counter(problems))}")
    print(f"{sys.argv[1]}: {dict(tally)}; {after[2] - before[2]:+} objects")


if __name__ == "__main__":
    main()
