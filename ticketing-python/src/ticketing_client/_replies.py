"""Passes the results of the I/O thread to event loops in batches, because waking a loop is slow."""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from typing import Any, Callable

Reply = tuple[Callable[[Any], object], object]
"""A callback for an event loop, and its argument."""


class Replies:
    """The replies that the I/O thread has not passed on yet. Only that thread uses it."""

    def __init__(self) -> None:
        self._batches: dict[asyncio.AbstractEventLoop, deque[Reply]] = {}

    def add(self, loop: asyncio.AbstractEventLoop, reply: Reply) -> None:
        if loop not in self._batches:
            self._batches[loop] = deque()
        self._batches[loop].append(reply)

    def flush(self) -> None:
        while self._batches:
            send(*self._batches.popitem())


def send(loop: asyncio.AbstractEventLoop, replies: deque[Reply]) -> None:
    """Runs the replies on the loop. Any thread may call it."""
    with suppress(RuntimeError):  # the loop is closed, so no task is waiting
        loop.call_soon_threadsafe(_deliver, loop, replies)


def _deliver(loop: asyncio.AbstractEventLoop, replies: deque[Reply]) -> None:
    try:
        while replies:
            callback, outcome = replies.popleft()
            callback(outcome)
    finally:
        if replies:  # an interrupt has aborted one of them
            loop.call_soon(_deliver, loop, replies)
