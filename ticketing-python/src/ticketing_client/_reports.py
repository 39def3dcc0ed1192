"""The results of jobs that are reported on a best-effort basis (JB-8)."""

from __future__ import annotations

import math
from collections import deque
from functools import partial

from ._frames import Result
from ._queries import Queries
from ._requests import Advance, QueryOutcome
from ._results import TicketingError, Unsupported
from ._timers import Timers


class Reports:
    """Sends each hold's result in the background. Only the hold's release waits for it, so it cannot affect a call."""

    is_over = False  # for `Timers`

    def __init__(self, queries: Queries, timers: Timers, warnings: deque[str]) -> None:
        self._queries = queries
        self._timers = timers
        self._warnings = warnings
        self.pending: set[tuple[bytes, int]] = set()  # by key and token

    def start(self, report: Advance) -> None:
        """Sends a report, unless its hold already has a result."""
        hold = report.hold
        if not hold.has_result:
            hold.has_result = True
            self.pending.add((hold.key, hold.token))
            self._queries.start(report, partial(self._finish, report))

    def _finish(self, report: Advance, outcome: QueryOutcome) -> None:
        hold = report.hold
        self.pending.remove((hold.key, hold.token))
        self._timers.wake(-math.inf, self)  # a release or a close may be waiting
        is_skipped = isinstance(outcome, Unsupported) and not report.was_supported
        if isinstance(outcome, TicketingError) and not is_skipped:
            result = "failure" if report.result is Result.FAILURE else "success"
            self._warnings.append(
                f"the {result} of job {hold.key.decode()!r}, number {report.number}, may not be recorded: {outcome}"
            )
