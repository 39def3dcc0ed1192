"""Acquires on extended connections: resuming, cancelling and definite failures (XA)."""

from __future__ import annotations

import math
from typing import Callable

from ._frames import EXTENDED, GRANT, SHARING, Frame
from ._holds import DRIFT, Hold, Holds
from ._links import Links
from ._queries import Queries
from ._releases import BACKGROUND_TIMEOUT, SECOND_TRY, Releases, retry_pause
from ._requests import TRY_TIMEOUT, Acquire, Query, QueryOutcome, Sent, unsupported
from ._results import AcquireError, Busy, Indeterminate, InsufficientLease, Timeout
from ._state import KeyState, find_blocker
from ._timers import Timers

EXPLAIN_LEAD = 0.25  # how long before its deadline a waiter queries for its blocker
RESERVATION_TIME = 1.5  # the resume period of a new leader (XA-7), and a commit
REPLY_TIME = 0.1  # the allowance for the server's `T` to arrive


class Resuming:
    """Drives each extended acquire until it is granted or is known to hold nothing.

    Only the reply to the latest copy can produce a ticket. A grant to an earlier copy is left alone, because the
    latest copy finds the same hold (XA-5).
    """

    def __init__(
        self,
        links: Links,
        timers: Timers,
        releases: Releases,
        queries: Queries,
        holds: Holds,
        forget: Callable[[Acquire], None],
        deliver: Callable[[Acquire, Hold], None],
    ) -> None:
        self._links = links
        self._timers = timers
        self._releases = releases
        self._queries = queries
        self._holds = holds
        self._forget = forget
        self._deliver = deliver
        self.active: dict[Acquire, None] = {}
        self.due: dict[Acquire, None] = {}  # those with a copy or a cancel to send

    def adopt(self, acquire: Acquire) -> None:
        if not acquire.request_id:
            acquire.reset_request_id()
        self.active[acquire] = None
        self.due[acquire] = None

    def excuse_delay(self, now: float, acquire: Acquire) -> None:
        """Moves a deadline that a pause of this process, or in a scoped call a slow first reply, has used up (XA-3)."""
        awaits_reply = (acquire.unanswered or acquire.may_hold) and not acquire.position
        if acquire.terms.is_scoped and awaits_reply and now >= acquire.deadline:
            self.extend_deadline(acquire)
        if acquire.excuse_pause(now):
            self._set_timers(acquire)

    def extend_deadline(self, acquire: Acquire, until: float = math.inf) -> None:
        """Gives a short wait the time that a try has (XA-3)."""
        until = min(until, acquire.started + TRY_TIMEOUT)
        follows_try = acquire.is_exact and acquire.terms.wait == 1
        if (
            until > acquire.deadline
            and acquire.terms.response_grace
            and not (follows_try or acquire.error or acquire.is_answered)
        ):
            acquire.deadline = until
            self._set_timers(acquire)

    def _set_timers(self, acquire: Acquire) -> None:
        self._timers.wake(acquire.deadline, acquire)
        self._timers.wake(acquire.answer_by, acquire)

    def transmit(self, now: float) -> None:
        stalled: dict[Acquire, None] = {}  # those that need a missing feature, which must not hold up the others
        while self.due:
            acquire = next(iter(self.due))
            self.excuse_delay(now, acquire)
            if acquire.cancel_until is None and now >= acquire.deadline:
                self._expire(now, acquire)
                continue
            features = acquire.features | EXTENDED if acquire.cancel_until is None else EXTENDED
            used = [sent.link for sent in acquire.cancels if sent.is_unanswered]
            if used:
                if not self._links.needs_copy(now, used, SECOND_TRY):
                    del self.due[acquire]
                    self._pause(acquire, now + SECOND_TRY)
                    continue
                link = self._links.route_copy(used)
            else:
                link = self._links.route_extended(acquire.latest.link if acquire.latest else None, features)
            if link is None and not (features != EXTENDED and self._links.any_lacks(features)):
                break
            del self.due[acquire]
            if link is None:
                if self._links.has_lost_features(now, acquire):
                    self.give_up(now, acquire, unsupported(features))
                else:
                    stalled[acquire] = None
            elif acquire.cancel_until is None:
                acquire.latest = link.request(now, acquire, *acquire.next_copy(now, link.stamp))
                acquire.unanswered += 1
                acquire.lacking_since = math.inf
            else:
                acquire.latest = link.request(now, acquire, b"C", acquire.request_id)
                acquire.cancels.append(acquire.latest)
                self._pause(acquire, now + SECOND_TRY)
        if stalled:
            self.due = stalled | self.due

    def give_up(self, now: float, acquire: Acquire, error: AcquireError | None) -> None:
        """Reports `error` once no copy can be granted (XA-4). Without an error, starts over with a new request id."""
        acquire.error = acquire.error or error
        if not (acquire.unanswered or acquire.may_hold):
            self._settle(now, acquire)
        elif acquire.cancel_until is None:
            acquire.cancel_until = now + BACKGROUND_TIMEOUT
            acquire.latest = None
            self._timers.wake(acquire.cancel_until, acquire)
            self.due[acquire] = None

    def handle_timeout(self, now: float, acquire: Acquire) -> None:
        self.excuse_delay(now, acquire)
        if acquire.explain_at <= now < acquire.deadline:
            self._query_blocker(now, acquire)
        if now >= acquire.deadline and acquire.error is None:
            cancel_at = self._cancel_at(acquire)
            if now < cancel_at:
                self._timers.wake(cancel_at, acquire)
                return
            self._expire(now, acquire)
        if acquire.is_answered:
            return
        if acquire.cancel_until is not None and now >= acquire.cancel_until:
            self._releases.expired += 1
            self._finish(acquire)
            acquire.fail(self._indeterminate(acquire))
            return
        if now >= acquire.answer_by:
            acquire.fail(self._indeterminate(acquire))
        if now >= acquire.pauses_until and (acquire.latest is None or acquire.cancel_until is not None):
            self.due[acquire] = None

    @staticmethod
    def _cancel_at(acquire: Acquire) -> float:
        # At the deadline the server's `T` is about to arrive. Waiting for it saves a cancel, which costs a Raft commit.
        expects_reply = acquire.latest and not (acquire.may_hold or acquire.is_exact)
        return acquire.deadline + ((acquire.answer_by - acquire.deadline) / 4 if expects_reply else 0)

    def _plan_explanation(self, acquire: Acquire, sent: Sent) -> None:
        """Schedules a query if the client will cancel before the server explains the timeout (SH-13).

        That is usual for a resumed copy, because its wait is rounded up to whole seconds.
        """
        acquire.explain_at = math.inf
        if sent.link.supports(SHARING) and acquire.wait_ends_at + REPLY_TIME > self._cancel_at(acquire):
            acquire.explain_at = acquire.deadline - EXPLAIN_LEAD
            self._timers.wake(acquire.explain_at, acquire)

    def _query_blocker(self, now: float, acquire: Acquire) -> None:
        states: list[KeyState] = []

        def record(outcome: QueryOutcome) -> None:
            if isinstance(outcome, KeyState):
                states.append(outcome)
                acquire.blocker = find_blocker(states)

        acquire.explain_at = math.inf
        if acquire.error is None:
            for key in acquire.terms.keys:
                self._queries.start(Query(key, now, timeout=acquire.deadline - now), record)

    def _indeterminate(self, acquire: Acquire) -> Indeterminate:
        if self._links.is_locked_out:
            return Indeterminate("the server now refuses the secret")
        return Indeterminate(self._links.outage() or acquire.sent_away)

    def handle_reply(self, now: float, acquire: Acquire, sent: Sent, frame: Frame) -> None:
        if frame.op == "C":
            self._settle(now, acquire)
        elif frame.op == "Q":
            self.extend_deadline(acquire, now + RESERVATION_TIME)
            if sent is acquire.latest or not acquire.position:
                acquire.position = frame.payload
                acquire.sent_away = None
                acquire.pauses = 0
                self._plan_explanation(acquire, sent)
        elif frame.op == "A":
            self._handle_grant(now, acquire, sent, frame)
        elif frame.op in "SU":
            if self._complete(now, acquire, sent, may_hold=frame.op == "U"):
                self.due[acquire] = None
        else:
            acquire.blocker = frame.blocker or acquire.blocker
            error: AcquireError | None = None
            if frame.op == "T":
                error = Timeout()
            elif frame.op == "B":
                error = Busy()
            self.reject(now, acquire, sent, error)

    def reject(self, now: float, acquire: Acquire, sent: Sent, error: AcquireError | None) -> None:
        if self._complete(now, acquire, sent, may_hold=False) and sent.op != b"C":
            self.give_up(now, acquire, error)

    def retry(self, now: float, acquire: Acquire, sent: Sent, reason: str, may_have_run: bool, pause: float) -> None:
        if self._complete(now, acquire, sent, may_have_run):
            acquire.sent_away = reason
            if any(other.is_unanswered and not other.link.is_follower for other in acquire.cancels):
                pause = SECOND_TRY  # the leader may still answer
            self._back_off(acquire, now + pause)

    def move(self, acquire: Acquire, sent: Sent) -> None:
        """Resends immediately, without waiting for a node that is no longer the leader."""
        if sent is acquire.latest or sent.op == b"C":
            self.due[acquire] = None

    def _complete(self, now: float, acquire: Acquire, sent: Sent, may_hold: bool) -> bool:
        """Records the final reply to one frame. Returns whether that frame decides what happens next."""
        if acquire.is_answered or sent.request_id != acquire.request_id:
            return False
        if sent.op != b"C":
            acquire.unanswered -= 1
            acquire.may_hold |= may_hold
            if acquire.cancel_until is not None:
                self.give_up(now, acquire, None)
        if sent is not acquire.latest:
            return False
        acquire.latest = None
        return True

    def _handle_grant(self, now: float, acquire: Acquire, sent: Sent, frame: Frame) -> None:
        terms = acquire.terms
        token, queued_ms = GRANT.unpack(frame.payload)
        if acquire.is_answered or sent.request_id != acquire.request_id:
            if acquire.grant is None or acquire.grant.token != token:
                self._releases.compensate(now, terms.key, token, None, is_extended=True)
            return
        if not self._complete(now, acquire, sent, may_hold=True):
            if acquire.cancel_until is None and acquire.latest and acquire.latest.link is not sent.link:
                self.due[acquire] = None  # the leader hint that moved it was stale
            return
        hold = acquire.hold(now, sent.at, token, queued_ms, frame.slot)
        left = hold.remaining(now)
        is_enough = left > 0 and left >= terms.budget
        has_drifted = (queued_ms / 1000 + terms.lease) * DRIFT > terms.lease / 10
        self.excuse_delay(now, acquire)
        if now >= acquire.deadline:
            self.give_up(now, acquire, Timeout())
        elif has_drifted or not (is_enough or acquire.is_refreshed):
            acquire.is_refreshed = True
            self.due[acquire] = None  # another copy renews the hold (XA-2, XA-6)
        elif is_enough:
            self._finish(acquire)
            self._deliver(acquire, hold)
        else:
            self.give_up(now, acquire, InsufficientLease(terms.budget, left, token))

    def _expire(self, now: float, acquire: Acquire) -> None:
        if acquire.latest and not (acquire.position or acquire.sent_away):
            acquire.sent_away = f"{acquire.latest.link.address}: no reply"
        self.give_up(now, acquire, self._links.why_unsent(acquire))

    def _settle(self, now: float, acquire: Acquire) -> None:
        """Continues once the request id certainly holds nothing."""
        if acquire.error:
            self._finish(acquire)
            # Once raised, the error references the caller's frames and their tickets.
            error = acquire.error
            acquire.error = None
            if acquire.blocker and type(error) is Timeout:
                error = Timeout(blocker=self._holds.mark_own(acquire.blocker))
            acquire.fail(error)
        else:
            self._stop_sending(acquire)
            acquire.reset_request_id()
            self._back_off(acquire, now + retry_pause(acquire.pauses))

    def _back_off(self, acquire: Acquire, until: float) -> None:
        self._pause(acquire, until)
        acquire.pauses += 1

    def _pause(self, acquire: Acquire, until: float) -> None:
        acquire.pauses_until = until
        self._timers.wake(until, acquire)

    def _stop_sending(self, acquire: Acquire) -> None:
        self.due.pop(acquire, None)
        acquire.latest = None
        acquire.cancel_until = None
        while acquire.cancels:
            acquire.cancels.pop().forget()

    def _finish(self, acquire: Acquire) -> None:
        self._stop_sending(acquire)
        del self.active[acquire]
        self._forget(acquire)
