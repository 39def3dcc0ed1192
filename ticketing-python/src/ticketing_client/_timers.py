"""The broker's timer heap."""

from __future__ import annotations

import heapq
import itertools
from typing import Protocol


class Timed(Protocol):
    @property
    def is_over(self) -> bool: ...


class Timers:
    """Wake-up times. Timers are never cancelled: each object checks its own deadlines, so spurious ones are safe."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Timed]] = []
        self._count = itertools.count()
        self._most = 1024

    def wake(self, when: float, timed: Timed) -> None:
        heapq.heappush(self._heap, (when, next(self._count), timed))
        if len(self._heap) > self._most:
            # Most requests complete long before their deadlines, so prune their entries.
            self._heap = [entry for entry in self._heap if not entry[2].is_over]
            heapq.heapify(self._heap)
            self._most = max(1024, 2 * len(self._heap))

    def clear(self) -> None:
        self._heap = []

    def take_due(self, now: float) -> Timed | None:
        due = self.next()
        return None if due is None or due > now else heapq.heappop(self._heap)[2]

    def next(self) -> float | None:
        while self._heap and self._heap[0][2].is_over:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None
