"""The state of granted locks, shared between tickets and the broker."""

from __future__ import annotations

import dataclasses
import math
import weakref
from typing import Callable

from ._channel import Channel
from ._results import AcquireError, LockLost, Loss
from ._state import Blocker
from ._statements import Statement
from ._terms import Terms

DRIFT = 0.001  # CD-3
MIN_SLACK = 0.05  # below this, waiting for a renewal could itself use up the work budget

_UNCONFIRMED = "no renewal was confirmed in time"


class Hold:
    """A granted lock.

    Callers and the I/O thread share it without a mutex: `valid_until` only grows, and `loss`, `is_released`
    and `is_signalled` are never reset. Only the I/O thread uses `watchers` and changes `is_kept`. Any thread may call
    `cannot_end`.
    """

    siblings: set[Hold] | None = None  # for a limit above 1, this client's holds of the key
    is_abandoned: Callable[[], bool] | None = None  # whether the thread or task of a block or scoped call is gone
    statement: Statement | None = None  # the `with` statement that has entered the ticket
    job: weakref.ref[object] | None = None  # the task, greenlet or future that `watch_owner` has seen acquire it
    doubts: frozenset[str] = frozenset()  # why scoped work may outlive its call, which then lets the lease expire
    uses_reports = False  # a connection with the jobs feature has carried one of its advances
    has_timer_failed = False  # an exception in one of its timers has been logged
    has_result = False  # `Reports` has taken the result of its job
    is_unclaimed = False  # the broker has passed the grant to a caller that has yet to take it
    is_kept = False  # a close has ended the ticket, but the hold renews until it is released (SC-4)
    needs_release = True  # false once the broker has released the hold, found it gone or left it to expire
    delays_close = True  # false if the caller of `close` has the ticket, and so cannot release it meanwhile

    def __init__(
        self, terms: Terms, token: int, valid_until: float, now: float, request_id: bytes = b"", slot: int = 0
    ) -> None:
        self.terms = terms
        self.key = terms.keys[0]
        self.token = token
        self.slot = slot
        self.request_id = request_id  # empty for a base grant
        self.max_until = now + terms.max_hold
        self.lease_until = valid_until  # regardless of the maximum hold
        self.valid_until = min(valid_until, self.max_until)
        self.budget_until = math.inf  # the earliest time for the grace signal; infinite while no scoped work runs
        self.is_signalled = False  # the grace began while scoped work was running
        self.loss: Loss | None = None
        self.is_released = False
        self.is_entered = False  # a `with` block is running
        self.owner: object = None  # the thread, greenlet or task that uses the ticket
        self.origin: tuple[Channel, int] | None = None  # the granting base connection and its session (CR-2)
        self.is_renewing = terms.auto_renew is not False and bool(request_id)  # XR-5
        self.renew_at = math.inf
        self.renewal_error: AcquireError | None = None  # the latest refusal since the last confirmed renewal
        self.check_at = -math.inf  # the pending expiry timer for `watchers`
        self.watchers: list[Callable[[Loss | None], object]] = []

    @property
    def is_over(self) -> bool:
        return (self.is_released or self.loss is not None) and not (self.watchers or self.is_kept)

    @property
    def ends_at(self) -> float:
        """When the hold ends without another renewal. It differs from `valid_until` only after a close."""
        return min(self.lease_until, self.max_until)

    @property
    def expiry(self) -> Loss:
        """The reason for a loss at `ends_at`."""
        return Loss.MAX_HOLD if self.lease_until >= self.max_until else Loss.EXPIRED

    def cannot_end(self) -> bool:
        """Returns whether the block or scoped call will never release the hold, so that its renewals must stop."""
        if self.statement and self.statement() is None:
            return True
        return bool(self.is_abandoned and self.is_abandoned())

    def remaining(self, now: float) -> float:
        """Returns the remaining validity. An observed expiry is final, even if a renewal is in flight (XR-4)."""
        if self.is_released or self.loss:
            return 0.0
        left = self.valid_until - now
        if left > 0:
            return left
        self.loss = self.expiry
        return 0.0

    def time_to_renew(self, now: float) -> float:
        """Returns how long an automatic renewal can still save the hold, which may have outlived its ticket."""
        return max(self.ends_at - now, 0.0) if self.is_kept else self.remaining(now)

    def outlasts_ticket(self, now: float) -> bool:
        """Returns whether the ticket of a renewing lock has ended, but a release would still free its key.

        Unlike `is_kept`, this stays true after the maximum hold, until the last confirmed lease expires.
        """
        return self.is_renewing and self.needs_release and self.loss is not None and now < self.lease_until

    def time_to_signal(self, now: float) -> float:
        """Returns how long scoped work may still run. Like an expiry, an observed signal is final."""
        if not self.remaining(now) or self.is_signalled:
            return 0.0
        signal_at = min(max(self.lease_until - self.terms.grace, self.budget_until), self.valid_until)
        if now < signal_at:
            return signal_at - now
        self.is_signalled = True
        return 0.0

    def end_grace(self, now: float) -> None:
        """Records a signal that is due, and prevents later ones."""
        self.time_to_signal(now)
        self.budget_until = math.inf

    def extend(self, now: float, until: float) -> None:
        """Applies a confirmed renewal, which revokes neither an expiry nor a signal that was due before it."""
        self.time_to_signal(now)
        if self.time_to_renew(now):
            self.renewal_error = None
            self.lease_until = max(self.lease_until, until)
            # The repeated signal counts from `valid_until`. If that moved after a close, work that has swallowed its
            # signal would keep the lock for ever (SC-3).
            if not self.is_kept:
                self.valid_until = self.ends_at

    def refresh_time(self, now: float) -> float:
        """Returns how long to wait for a renewal before the ticket is issued. It is 0 if the grace already fits."""
        terms = self.terms
        if not terms.grace or self.lease_until - now >= min(terms.budget + terms.grace, 0.9 * terms.lease):
            return 0.0
        slack = self.remaining(now) - terms.budget
        return slack / 2 if slack >= MIN_SLACK else 0.0

    def work_error(self) -> LockLost | None:
        """Returns the error of scoped work that was told to stop, if it was."""
        if not self.is_signalled:
            return self.lost_error(self.loss) if self.loss else None
        error = self.lost_error(Loss.EXPIRED)
        cause = f"its renewal was refused: {self.renewal_error}" if self.renewal_error else _UNCONFIRMED
        error.args = (f"lock {error.key!r} (token {self.token}) was about to expire because {cause}",)
        return error

    def lost_error(self, loss: Loss | None) -> LockLost:
        return LockLost(self.key.decode(), self.token, loss, self.renewal_error if loss is Loss.EXPIRED else None)

    def lose(self, loss: Loss) -> None:
        """Ends the ticket. Any loss but a close also ends the renewal."""
        if loss is not Loss.CLOSED:
            self.is_kept = False
        if loss not in (Loss.CLOSED, Loss.MAX_HOLD):
            self.needs_release = False
        if not (self.loss or self.is_released):
            self.loss = loss
        self.notify()

    def notify(self) -> Exception | None:
        """Calls the watchers, and returns the last exception. One that raised stays for the hold's next timer."""
        watchers = self.watchers
        self.watchers = []
        failure = None
        for watcher in watchers:
            try:
                watcher(self.loss)
            except Exception as error:  # noqa: PERF203 - one watcher must not skip the others
                self.watchers.append(watcher)
                failure = error
        return failure


class Holds:
    """The holds that have a ticket. Any thread may call these methods; each dict operation is atomic."""

    def __init__(self) -> None:
        self._holds: dict[tuple[bytes, int], Hold] = {}
        # Weak values remove empty sets, which an explicit deletion could not do atomically.
        self._shared: weakref.WeakValueDictionary[bytes, set[Hold]] = weakref.WeakValueDictionary()

    def __bool__(self) -> bool:
        return bool(self._holds)

    def add(self, hold: Hold) -> None:
        for key in hold.terms.keys:
            self._holds[key, hold.token] = hold
        if hold.terms.limit > 1:
            hold.siblings = self._shared.setdefault(hold.key, set())
            hold.siblings.add(hold)

    def remove(self, hold: Hold) -> None:
        for key in hold.terms.keys:
            self._holds.pop((key, hold.token), None)
        if hold.siblings:
            hold.siblings.discard(hold)

    def find(self, key: bytes, token: int) -> Hold | None:
        return self._holds.get((key, token))

    def mark_own(self, blocker: Blocker | None) -> Blocker | None:
        """Sets `is_own` if this client holds the blocking key. The server names only one of the key's holders."""
        if blocker and blocker.holder:
            key = blocker.key.encode()
            if self.find(key, blocker.holder.token) or (blocker.holder_count > 1 and self._shared.get(key)):
                return dataclasses.replace(blocker, is_own=True)
        return blocker

    def any(self, condition: Callable[[Hold], bool]) -> bool:
        return any(map(condition, self._holds.copy().values()))

    def snapshot(self) -> list[Hold]:
        return list(dict.fromkeys(self._holds.copy().values()))
