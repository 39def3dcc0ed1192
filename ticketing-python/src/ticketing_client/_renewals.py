"""Manual and automatic renewal, and the detection of lost locks (XR)."""

from __future__ import annotations

import copy
import math
from collections import deque

from ._frames import Frame, renew_payload
from ._holds import DRIFT, Hold
from ._links import Links
from ._releases import SECOND_TRY, retry_pause
from ._requests import PING_TIMEOUT, Renewal, Sent, Tell
from ._results import AcquireError, Busy, Loss, RenewalStorageFailed, StorageFailed, TicketingError, Unconfirmed
from ._timers import Timers

RENEW_TIMEOUT = 5.0
MIN_PING_TIMEOUT = 0.25
ERROR_PAUSE = 0.05  # before a timer that raised an exception fires again
BUSY = "the server is busy"


class Renewals:
    def __init__(self, links: Links, timers: Timers, warnings: deque[str]) -> None:
        self._links = links
        self._timers = timers
        self._warnings = warnings
        self._active: set[Renewal] = set()
        self.due: dict[Renewal, None] = {}

    def __bool__(self) -> bool:
        return bool(self._active)

    def schedule(self, hold: Hold) -> None:
        """Schedules the next automatic renewal for when two thirds of the lease remain (XR-5)."""
        if hold.is_renewing and not hold.is_released and hold.lease_until - hold.terms.grace < hold.max_until:
            hold.renew_at = hold.lease_until - hold.terms.lease * 2 / 3
            self._timers.wake(hold.renew_at, hold)

    def watch(self, now: float, hold: Hold, tell: Tell[Loss | None]) -> None:
        hold.watchers.append(tell)
        self.handle_timeout(now, hold)

    def handle_timeout(self, now: float, timed: Hold | Renewal) -> None:
        """Fires a timer. After an exception, such as a `MemoryError`, the timer fires again."""
        try:
            if isinstance(timed, Hold):
                self._check_hold(now, timed)
            else:
                self._check_renewal(now, timed)
        except Exception as error:
            self._timers.wake(now + ERROR_PAUSE, timed)
            hold = timed if isinstance(timed, Hold) else timed.hold
            if not hold.has_timer_failed:
                hold.has_timer_failed = True
                self._warnings.append(f"retrying the timer of {hold.key.decode()!r} (token {hold.token}): {error!r}")

    def _check_hold(self, now: float, hold: Hold) -> None:
        if not hold.remaining(now) and (error := hold.notify()):
            raise error
        if not hold.time_to_renew(now):
            if hold.is_kept:
                self._lose(hold, hold.expiry)
            return
        if now >= hold.renew_at:
            if hold.cannot_end():
                self._warnings.append(
                    f"the block, thread or task that held {hold.key.decode()!r} (token {hold.token}) ended without "
                    "leaving the lock; its lease will expire"
                )
            else:
                self._start(Renewal(hold, hold.terms.lease, hold.ends_at, None))
            hold.renew_at = math.inf
        if (hold.watchers or hold.is_kept) and now >= hold.check_at:
            self._timers.wake(hold.ends_at, hold)
            hold.check_at = hold.ends_at

    def _lose(self, hold: Hold, loss: Loss) -> None:
        if hold.is_kept and not hold.is_released:  # the ticket has already ended, so it cannot report this loss
            self._warnings.append(f"the closed client has lost its lock on {hold.key.decode()!r}: {loss.value}")
        hold.lose(loss)

    def renew(
        self, now: float, hold: Hold, lease: int, tell: Tell[TicketingError | None], limit: float = math.inf
    ) -> None:
        deadline = min(now + RENEW_TIMEOUT, now + limit, hold.valid_until)
        self._start(Renewal(hold, lease, deadline, tell))

    def transmit(self, now: float) -> None:
        if self.due and self._links.is_locked_out:
            for renewal in self.due:
                self._record(renewal, self._links.auth_error())
        while self.due:
            renewal = next(iter(self.due))
            hold = renewal.hold
            if not (hold.remaining(now) if renewal.tell else hold.time_to_renew(now)):
                self._finish(now, renewal, None)
                continue
            used = [sent.link for sent in renewal.copies]
            patience = min(SECOND_TRY, hold.terms.lease / 6)
            if used and not self._links.needs_copy(now, used, patience):
                del self.due[renewal]
                self._pause(renewal, now + patience)
                continue
            link = self._links.route_copy(used)
            if link is None:
                return
            del self.due[renewal]
            # The lease only shrinks between copies, so the latest value is a lower bound for all of them.
            needed = hold.max_until + hold.terms.grace - now
            renewal.lease = math.ceil(min(renewal.lease, needed / (1 - DRIFT)))
            payload = renew_payload(hold.request_id, hold.token, renewal.lease, hold.key)
            renewal.latest = link.request(now, renewal, b"K", payload)
            renewal.copies.add(renewal.latest)
            self._pause(renewal, now + patience)

    def _check_renewal(self, now: float, renewal: Renewal) -> None:
        if now >= renewal.deadline:
            cause = str(self._links.auth_error()) if self._links.is_locked_out else self._links.outage()
            self._finish(now, renewal, Unconfirmed(cause) if cause else Unconfirmed())
        elif now >= renewal.pauses_until:
            left = renewal.hold.time_to_signal(now) or renewal.hold.time_to_renew(now)
            if left:
                # A short lease would expire before the regular ping detects a dead connection to the leader.
                # Behind a load balancer, several new connections may lead to the same frozen node.
                timeout = left / (4 if self._links.is_behind_balancer else 2)
                for sent in renewal.copies:
                    sent.link.ping(now, min(max(timeout, MIN_PING_TIMEOUT), PING_TIMEOUT))
            self.due[renewal] = None

    def handle_reply(self, now: float, renewal: Renewal, sent: Sent, frame: Frame) -> None:
        hold = renewal.hold
        if frame.op == "B":
            self.reject(now, renewal, sent, Busy())
            return
        if frame.op == "N":
            self._lose(hold, Loss.NOT_HELD)
        else:
            hold.extend(now, sent.at + renewal.lease * (1 - DRIFT))
        self._finish(now, renewal, None)

    def reject(self, now: float, renewal: Renewal, sent: Sent, error: AcquireError) -> None:
        """Fails a manual renewal. An automatic one retries for as long as the hold is valid."""
        self._record(renewal, error)
        if renewal.tell is None:
            self.retry(now, renewal, sent, retry_pause(renewal.pauses))
        elif isinstance(error, StorageFailed):
            self._finish(now, renewal, RenewalStorageFailed())
        else:
            # Once raised, an error references the caller's frames, so the hold must not keep the same object.
            self._finish(now, renewal, Unconfirmed(BUSY) if isinstance(error, Busy) else copy.copy(error))

    def _record(self, renewal: Renewal, error: AcquireError) -> None:
        """Keeps the cause of a possible expiry. Logs each new cause if no caller waits for the renewal."""
        hold = renewal.hold
        if renewal.tell is None and type(error) is not type(hold.renewal_error):
            why = BUSY if type(error) is Busy else error
            self._warnings.append(
                f"cannot renew {hold.key.decode()!r} (token {hold.token}), retrying until its lease expires: {why}"
            )
        hold.renewal_error = error

    def retry(self, now: float, renewal: Renewal, sent: Sent, pause: float) -> None:
        renewal.copies.discard(sent)
        if sent is renewal.latest:
            renewal.latest = None
            if any(not other.link.is_follower for other in renewal.copies):
                pause = SECOND_TRY  # the leader may still answer
            self._pause(renewal, now + min(pause, renewal.hold.terms.lease / 6))
            renewal.pauses += 1

    def end_all(self, now: float) -> None:
        """Fails the manual renewals. An automatic one starts again at the next timeout, unless its hold has ended."""
        for renewal in list(self._active):
            self._finish(now, renewal, Unconfirmed("the client is closed"))

    def _start(self, renewal: Renewal) -> None:
        self._timers.wake(renewal.deadline, renewal)
        self._active.add(renewal)
        self.due[renewal] = None

    def _pause(self, renewal: Renewal, until: float) -> None:
        renewal.pauses_until = until
        self._timers.wake(until, renewal)

    def _finish(self, now: float, renewal: Renewal, error: TicketingError | None) -> None:
        hold = renewal.hold
        renewal.is_over = True
        renewal.latest = None
        self._active.discard(renewal)
        self.due.pop(renewal, None)
        while renewal.copies:
            renewal.copies.pop().forget()
        if not hold.remaining(now):
            self.handle_timeout(now, hold)
            error = hold.lost_error(hold.loss)
        if renewal.tell is None and hold.time_to_renew(now):
            self.schedule(hold)
        tell = renewal.tell
        renewal.tell = None
        if tell:
            tell(error)
