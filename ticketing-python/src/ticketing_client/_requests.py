"""The state of each request, from the call until its result, and the links that carry requests."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from typing import Callable, TypeVar, Union

from ._channel import Channel
from ._frames import (
    CHECKPOINTS,
    JOBS,
    MAX_ATTEMPT,
    SHARING,
    Result,
    acquire_payload,
    acquire_request,
    advance_payload,
    encode,
    query_payload,
    report_payload,
)
from ._holds import DRIFT, Hold
from ._results import AcquireError, Released, TicketingError, Unsupported
from ._state import Blocker, Checkpoint, KeyState
from ._terms import Terms

T = TypeVar("T")
Tell = Callable[[T], object]
"""A callback that passes an outcome to the waiting caller, on any thread. Only the first call counts."""

RELEASE_TIMEOUT = 5.0  # CR-1
PING_DELAY = 2.0  # XF-4
PING_TIMEOUT = 3.0
WATCH_WAIT = 60  # bounds the lifetime of a query whose event loop has stopped
CLAIM_TIMEOUT = 30.0  # after the deadline, for a blocked event loop to take a grant that arrived in time
TRY_TIMEOUT = 5.0  # of a wait of 0, for connecting and the round trip (CA-6)
EXTENDED_GRACE = 0.5  # the most time for a reply after a deadline that has moved
PAUSE = 0.5  # a timer that is this late shows that the process was not running
RESUME_TIME = 1.0
ADVANCE_TIMEOUT = 60.0  # ON-4
REPORT_TIMEOUT = 4.0  # JB-8; leaves time for the release within the 5 s that a call or a close waits for both

AcquireOutcome = Union[Hold, AcquireError]
ReleaseOutcome = Union[Released, AcquireError]
QueryOutcome = Union[KeyState, Checkpoint, TicketingError]


def unsupported(features: int) -> Unsupported:
    return Unsupported(sharing=features == SHARING, checkpoints=features == CHECKPOINTS, jobs=features == JOBS)


class Deadlined:
    """A request with a deadline."""

    deadline: float
    _is_deadline_final = False

    def excuse_pause(self, now: float) -> bool:
        """Moves the deadline, once, if it passed while the process was not running. Returns whether it moved.

        The request may be unsent, or its reply unread, through no fault of the server.
        """
        if now < self.deadline or self._is_deadline_final:
            return False
        self._is_deadline_final = True
        if now < self.deadline + PAUSE:
            return False
        self.deadline = now + RESUME_TIME
        return True


class Acquire(Deadlined):
    """An acquire, from the call until its final reply, even if the caller abandons it first (CA-11)."""

    tell: Tell[AcquireOutcome] | None = None  # until the caller has a result
    is_abandoned: Callable[[], bool] | None = None  # see `Hold`
    default_label = b""  # that of the calling process

    # The extended protocol only.
    request_id = b""
    attempt = 0  # of the next copy
    position = b""
    latest: Sent | None = None  # the newest copy or cancel, while unanswered
    unanswered = 0  # copies without a final reply
    may_hold = False  # a copy was granted or has an unknown outcome
    is_refreshed = False  # a grant with too little validity was renewed
    cancel_until: float | None = None
    error: AcquireError | None = None  # to report once the cancel is confirmed
    blocker: Blocker | None = None  # explains a timeout
    wait_ends_at = 0.0  # the earliest time at which the server times out the latest copy
    explain_at = math.inf  # when to query for the blocker
    lacking_since = math.inf  # see `Links.has_lost_features`

    def __init__(self, terms: Terms, now: float, exact_deadline: float | None = None) -> None:
        self.terms = terms
        self.started = now
        self.features = terms.features
        self.cancels: list[Sent] = []
        self.owner = 0  # assigned by the broker
        self.deadline = exact_deadline or now + (terms.wait or TRY_TIMEOUT)  # CA-1
        self.queue_until = self.deadline
        self.is_exact = exact_deadline is not None
        self.is_wanted = True
        self.is_answered = False
        self.grant: Hold | None = None
        self._untaken: list[Hold] = []
        self.link: Link | None = None  # the base connection on which it may have been sent (CA-3)
        self.sent_at = 0.0
        self.pauses = 0
        self.pauses_until = 0.0
        self.sent_away: str | None = None  # why the previous attempt got no result
        self.awaits_leader_until: float | None = None  # CC-2

    def wait_left(self, now: float) -> int:
        """Returns the wait to encode: the remaining time, rounded up (CA-2)."""
        return max(min(math.ceil(self.queue_until - now), self.terms.wait), 0)

    def reset_request_id(self) -> None:
        # The OS generator has no state that a forked child could repeat.
        self.request_id = os.urandom(16)
        self.attempt = 0
        self.unanswered = 0
        self.may_hold = False
        self.position = b""

    def next_copy(self, now: float, stamp: int) -> tuple[bytes, bytes]:
        """Returns the op and payload of the next copy (XA-2)."""
        terms = self.terms
        attempt = self.attempt
        self.attempt = min(attempt + 1, MAX_ATTEMPT)
        wait = self.wait_left(now)
        self.wait_ends_at = now + wait
        label = terms.label
        if label is None:
            label = b"" if terms.auto_renew is False else self.default_label
        payload = acquire_payload(stamp, self.request_id, attempt, wait, terms.lease, label, terms.keys, self.position)
        return acquire_request(terms.limit, payload)

    def hold(self, now: float, sent_at: float, token: int, queued_ms: int, slot: int = 0) -> Hold:
        """Returns the hold for a grant. The reported queue time cannot exceed the elapsed time (CD-3, XA-6)."""
        lease_start = min(sent_at + queued_ms / 1000 * (1 - DRIFT), now)
        hold = Hold(self.terms, token, lease_start + self.terms.lease * (1 - DRIFT), now, self.request_id, slot)
        hold.is_abandoned = self.is_abandoned
        return hold

    @property
    def answer_by(self) -> float:
        """When the caller stops waiting for a definite result (CA-12)."""
        grace = self.terms.response_grace
        return max(self.queue_until + grace, self.deadline + min(grace, EXTENDED_GRACE))

    @property
    def claim_until(self) -> float:
        """When an unclaimed grant is released (CA-7)."""
        return self.deadline + (CLAIM_TIMEOUT if self.request_id else 0)

    @property
    def is_over(self) -> bool:
        return self.is_answered and not self._untaken

    def succeed(self, grant: Hold) -> None:
        self.grant = grant
        grant.is_unclaimed = True
        self._untaken.append(grant)
        self._report(grant)

    def fail(self, error: AcquireError) -> None:
        self._report(error)

    def _report(self, outcome: AcquireOutcome) -> None:
        tell = self.tell
        self.tell = None
        if tell:
            tell(outcome)

    def take(self) -> bool:
        """Claims the grant. The caller races the broker's deadline timer, and the atomic `pop` lets only one win."""
        with suppress(IndexError):
            grant = self._untaken.pop()
            grant.is_unclaimed = False
            return True
        return False


class Release:
    """A release, until its reply. One without callers is a background release (CR-3)."""

    def __init__(self, key: bytes, token: int, origin: tuple[Channel, int] | None, now: float) -> None:
        self.key = key
        self.token = token
        self.origin = origin  # the granting link and its session, which is tried first (CR-2)
        self.started = now
        self.deadline = now + RELEASE_TIMEOUT
        self.callers: list[tuple[float, Tell[ReleaseOutcome]]] = []  # each with its deadline, earliest first
        self.links: set[Link] = set()  # the links with an unanswered attempt
        self.is_extended = False  # if so, it continues in the background after its callers time out
        self.is_doubted = False  # one attempt got N, but another may still get R
        self.is_reported = False  # a refusal has been logged
        self.may_be_done = False  # an attempt has an unknown outcome
        self.is_over = False
        self.pauses = 0
        self.pauses_until = 0.0  # when to start the next attempt

    def join(self, now: float, tell: Tell[ReleaseOutcome]) -> None:
        """Adds a caller, which gets its own full timeout (CR-1)."""
        self.deadline = max(self.deadline, now + RELEASE_TIMEOUT)
        self.callers.append((now + RELEASE_TIMEOUT, tell))

    def tell_overdue(self, now: float, outcome: Released) -> None:
        while self.callers and now >= self.callers[0][0]:
            self.callers.pop(0)[1](outcome)

    def end(self, outcome: ReleaseOutcome) -> None:
        self.is_over = True
        callers = self.callers
        self.callers = []  # a leftover timer must not keep their tickets alive
        for _, tell in callers:
            tell(outcome)


class Renewal:
    """One renewal, with all of its retries. An automatic renewal has no `tell`."""

    def __init__(self, hold: Hold, lease: int, deadline: float, tell: Tell[TicketingError | None] | None) -> None:
        self.hold = hold
        self.lease = lease
        self.deadline = deadline
        self.tell = tell
        self.copies: set[Sent] = set()
        self.latest: Sent | None = None
        self.is_over = False
        self.pauses = 0
        self.pauses_until = 0.0


class Query(Deadlined):
    """A query for the holders of a key. With a version, the server waits for a change (WA-2)."""

    features = SHARING
    is_urgent = False  # a retry does not wait for a change
    is_best_effort = False  # it continues while the client closes

    def __init__(self, key: bytes, now: float, version: bytes = b"", timeout: float | None = None) -> None:
        self.key = key
        self.started = now
        self.version = version
        self.wait = WATCH_WAIT if version else 0
        self.deadline = math.inf if timeout is None else now + timeout
        self.tell: Tell[QueryOutcome] | None = None
        self.latest: Sent | None = None
        self.is_over = False
        self.pauses = 0
        self.pauses_until = 0.0
        self.sent_away: str | None = None  # why the previous copy got no result
        self.lacking_since = math.inf  # see `Links.has_lost_features`

    @property
    def was_supported(self) -> bool:
        """Whether a server has offered the request's features before."""
        return bool(self.version or self.sent_away)

    def fall_back(self) -> bool:
        """Lowers `features` if the request can do without some. Returns whether it did."""
        return False

    def next_copy(self, link: Channel) -> tuple[bytes, bytes]:
        """Returns the op and payload to send on `link`."""
        return b"O", query_payload(self.wait, self.key, self.version)


class Advance(Query):
    """An advance of a hold's checkpoint. It is repeated like a query, because a repeat is harmless (CP-2).

    It is sent as a report where the connection allows that (JB-15). One that says more than a plain advance asks for
    the jobs feature, so that an older connection is renegotiated in case the servers have been upgraded.
    """

    def __init__(
        self,
        hold: Hold,
        now: float,
        number: int,
        time: int,
        due: int = 0,
        result: Result = Result.SUCCESS,
        reason: bytes = b"",
        is_best_effort: bool = False,
    ) -> None:
        super().__init__(hold.key, now, timeout=REPORT_TIMEOUT if is_best_effort else ADVANCE_TIMEOUT)
        self.hold = hold
        self.number = number
        self.time = time
        self.due = due
        self.result = result
        self.reason = reason
        self.is_best_effort = is_best_effort
        is_plain = result is Result.SUCCESS and not (due or is_best_effort)
        self.features = CHECKPOINTS if is_plain else JOBS

    @property
    def was_supported(self) -> bool:
        return self.features == CHECKPOINTS or self.hold.uses_reports

    def fall_back(self) -> bool:
        if self.features == CHECKPOINTS or self.due or self.is_best_effort:
            return False
        self.features = CHECKPOINTS
        self.lacking_since = math.inf
        return True

    def next_copy(self, link: Channel) -> tuple[bytes, bytes]:
        hold = self.hold
        if not link.supports(JOBS):
            return b"V", advance_payload(hold.request_id, hold.token, self.number, self.time, self.key)
        hold.uses_reports = True
        return b"J", report_payload(
            hold.request_id, hold.token, self.result, self.number, self.time, self.due, self.key, self.reason
        )


Request = Union[Acquire, Release, Renewal, Query]


class Sent:
    """An unanswered frame on an extended connection."""

    def __init__(self, link: Link, request: Request, op: bytes, at: float) -> None:
        self.link = link
        self.id = link.last_id
        self.request = request
        self.op = op
        self.at = at
        self.request_id: bytes = getattr(request, "request_id", b"")

    @property
    def is_unanswered(self) -> bool:
        return self.id in self.link.pending

    def forget(self) -> bool:
        """Ignores further replies to the frame. Returns whether it was still unanswered."""
        return self.link.pending.pop(self.id, None) is not None


class Link(Channel):
    """A channel with its requests in flight."""

    def __init__(self, address: str, host: str, port: int, now: float) -> None:
        super().__init__(address, host, port, now)
        self.acquires: dict[int, Acquire] = {}  # those that may have been sent on it, by owner
        self.releases: dict[Release, float] = {}  # the unanswered ones, and when each was sent
        self.last_id = 0  # not reset, so that ids are unique across sessions

    def clear(self) -> None:
        super().clear()
        self.pending: dict[int, Sent] = {}
        self.heard_at = 0.0
        self.sent_at = 0.0
        self.committed_at = -math.inf  # the latest reply that needed a commit
        self.moved_id = 0  # the requests up to this one have been offered to another leader
        self.pong_due: float | None = None
        self.is_doubted = False  # silent since the ping of another connection timed out
        self.check_at: float | None = None  # the pending timer for `check_liveness`

    @property
    def is_waited_for(self) -> bool:
        return bool(self.acquires or self.releases or self.pending)

    def successor(self, at: float) -> Link:
        """Returns a link that connects at `at` and tries this one's resolved address last."""
        link = Link(self.address, self.host, self.port, at)
        link.name = self.name
        link.tried = list(self.tried)
        link.unreached = dict(self.unreached)
        link.was_moved = self.was_moved
        link._first_byte_timeouts = dict(self._first_byte_timeouts)
        link.wants_forwarding = self.wants_forwarding
        return link

    def sibling(self, at: float) -> Link:
        """Returns a link that tries this one's resolved address first."""
        link = self.successor(at)
        link.tried = [address for address in self.resolved if address != self._peer]
        return link

    def request(self, now: float, request: Request, op: bytes, payload: bytes) -> Sent:
        """Buffers an extended frame, which counts as sent from now on."""
        if not self.pending:
            self.heard_at = now
        self._send(now, op, payload)
        sent = Sent(self, request, op, now)
        self.pending[self.last_id] = sent
        return sent

    def stop_query(self, query_id: int) -> None:
        """Removes a waiting query from the server, and ignores the reply (WA-6)."""
        self._send(self.sent_at, b"X", query_id.to_bytes(8, "big"))

    def _send(self, now: float, op: bytes, payload: bytes = b"") -> None:
        self.last_id += 1
        self.sent_at = now
        self.write(encode(op, self.last_id, payload))

    def check_liveness(self, now: float) -> bool:
        """Pings a connection on which either side is silent. Returns false if the ping has timed out (XF-4)."""
        if self.check_at is None or now < self.check_at:
            return True
        self.check_at = None
        if self.pong_due is not None:
            return now < self.next_check()
        if self.pending and now >= self.next_check():
            self.ping(now, PING_TIMEOUT)
        elif self.pending and now >= self.sent_at + PING_DELAY:
            self._send(now, b"P")  # only the server has been sending, so it would take this client for dead (XF-5)
        return True

    def ping(self, now: float, timeout: float) -> None:
        """Requires a sign of life within `timeout`, unless an earlier ping is due sooner."""
        if self.pong_due is None:
            self._send(now, b"P")
        if self.pong_due is None or now + timeout < self.pong_due:
            self.pong_due = now + timeout
            self.check_at = None

    def doubt(self, now: float) -> None:
        """Pings a connection that may have died with another one. A running check keeps its deadline."""
        self.is_doubted = True
        if not self.pending:
            self.ping(now, PING_TIMEOUT)
        elif self.pong_due is None:
            self._send(now, b"P")

    def next_check(self) -> float:
        return self.heard_at + PING_DELAY if self.pong_due is None else self.pong_due
