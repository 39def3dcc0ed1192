"""Queries for the holders of a key (WA), and advances of its checkpoint (CP)."""

from __future__ import annotations

import copy
import dataclasses
import math
from collections import deque

from ._frames import Frame
from ._links import Links
from ._outages import REPEAT
from ._releases import retry_pause
from ._requests import Advance, Query, QueryOutcome, Tell, unsupported
from ._results import Closed, Loss, TicketingError, Timeout, Unavailable
from ._timers import Timers

BUSY_PAUSE = 1.0


class Queries:
    """Repeats each query until a leader answers it.

    A query has at most one live copy, and replies to earlier copies are ignored. Successive queries therefore never
    return an older state (WA-3).
    """

    def __init__(self, links: Links, timers: Timers, warnings: deque[str]) -> None:
        self._links = links
        self._timers = timers
        self._warnings = warnings
        self.active: dict[Query, None] = {}
        self.due: dict[Query, None] = {}
        self._warn_at = -math.inf

    def __bool__(self) -> bool:
        return bool(self.active)

    def start(self, query: Query, tell: Tell[QueryOutcome]) -> None:
        query.tell = tell
        self.active[query] = None
        self.due[query] = None
        if query.deadline < math.inf:
            self._timers.wake(query.deadline, query)

    def transmit(self, now: float) -> None:
        queries = deque(self.due)
        while queries:
            query = queries.popleft()
            if link := self._links.route_extended(features=query.features):
                del self.due[query]
                query.latest = link.request(now, query, *query.next_copy(link))
                query.lacking_since = math.inf
            elif not self._links.any_lacks(query.features):
                return
            elif self._is_unsupported(now, query):
                if query.fall_back():
                    queries.append(query)
                else:
                    self.finish(query, unsupported(query.features))

    def _is_unsupported(self, now: float, query: Query) -> bool:
        if query.was_supported:
            return self._links.has_lost_features(now, query)
        self._links.replace_lacking(now, query.features, query.started)
        return self._links.lacks(query.features)

    def handle_reply(self, now: float, query: Query, frame: Frame) -> None:
        if frame.state is not None:
            self.finish(query, dataclasses.replace(frame.state, key=query.key.decode()))
        elif frame.checkpoint:
            self.finish(query, frame.checkpoint)
        elif isinstance(query, Advance) and query.is_best_effort:
            self.finish(query, TicketingError("the server no longer has its lock"))
        elif isinstance(query, Advance):
            query.hold.lose(Loss.NOT_HELD)  # the hold's watcher finishes the advance
            self._timers.wake(now, query.hold)  # retries a watcher that has failed
        elif frame.op == "B":
            # A query without a wait does not count towards the server's limit, so the watcher can still poll.
            query.latest = None
            query.sent_away = None
            query.wait = 0
            self._pause(query, now + BUSY_PAUSE)
            if now >= self._warn_at:
                self._warn_at = now + REPEAT
                self._warnings.append(f"the server has too many watchers; polling {query.key.decode()!r} instead")
        else:
            self.retry(now, query, "the server removed the query", retry_pause(query.pauses))

    def retry(self, now: float, query: Query, reason: str, pause: float) -> None:
        query.latest = None
        query.sent_away = reason
        if query.is_urgent:
            query.wait = 0
        self._pause(query, now + pause)
        query.pauses += 1

    def move(self, query: Query) -> None:
        """Resends immediately, without waiting for a node that is no longer the leader."""
        self._withdraw(query)
        self.due[query] = None
        if query.is_urgent:
            query.wait = 0

    def handle_timeout(self, now: float, query: Query) -> None:
        if query.excuse_pause(now):
            self._timers.wake(query.deadline, query)
        if now >= query.deadline:
            if query.latest and not query.sent_away:
                query.sent_away = f"{query.latest.link.address}: no reply"
            error = self._links.why_unsent(query)
            self.finish(query, Unavailable("no connection accepted the request") if type(error) is Timeout else error)
        elif now >= query.pauses_until and query.latest is None:
            self.due[query] = None

    def stop(self, query: Query) -> None:
        """Ends a query that the caller no longer wants, even if it has not started yet."""
        self.finish(query, Closed())

    def close(self) -> None:
        for query in [query for query in self.active if not query.is_best_effort]:
            self.stop(query)

    def fail_all(self, error: TicketingError, started_by: float = math.inf) -> None:
        for query in [query for query in self.active if query.started <= started_by]:
            self.finish(query, copy.copy(error))  # each caller raises its own, with its own traceback

    def finish(self, query: Query, outcome: QueryOutcome) -> None:
        query.is_over = True
        self._withdraw(query)
        self.active.pop(query, None)
        self.due.pop(query, None)
        tell = query.tell
        query.tell = None
        if tell:
            tell(outcome)

    def _withdraw(self, query: Query) -> None:
        sent = query.latest
        query.latest = None
        if sent and sent.forget() and query.wait:
            sent.link.stop_query(sent.id)

    def _pause(self, query: Query, until: float) -> None:
        query.pauses_until = until
        self._timers.wake(until, query)
