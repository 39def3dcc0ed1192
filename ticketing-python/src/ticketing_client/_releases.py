"""Explicit and background releases (CR)."""

from __future__ import annotations

import copy
from collections import deque
from collections.abc import Container

from ._channel import Channel, State
from ._holds import Hold
from ._links import Links
from ._requests import RELEASE_TIMEOUT, Link, Release, ReleaseOutcome, Tell
from ._results import AcquireError, Released
from ._timers import Timers

MAX_BACKGROUND = 512  # CR-3
BACKGROUND_TIMEOUT = 30.0  # for extended releases and cancels, which must outlast an election
SECOND_TRY = 1.0  # CR-2


def retry_pause(pauses: int) -> float:
    """Returns the retry backoff: 10 ms, doubling up to 100 ms (CC-2)."""
    return float(min(0.01 * 2 ** min(pauses, 4), 0.1))


class Releases:
    def __init__(
        self, links: Links, timers: Timers, warnings: deque[str], reporting: Container[tuple[bytes, int]]
    ) -> None:
        self._links = links
        self._timers = timers
        self._warnings = warnings
        self._reporting = reporting  # the holds whose result must arrive before their release (JB-6)
        self._releases: dict[tuple[bytes, int], Release] = {}
        self._wanting: dict[Release, None] = {}  # the subset that is waiting for a link, in order
        self._background: set[Release] = set()  # those that occupy a slot of the bounded queue
        self.backlog: dict[tuple[bytes, int], Release] = {}  # unwanted grants that wait for a slot
        self.overflowed = 0
        self.expired = 0

    def __bool__(self) -> bool:
        return bool(self._releases or self.backlog)

    def begin(self, now: float, key: bytes, token: int, hold: Hold | None, tell: Tell[ReleaseOutcome]) -> None:
        """Starts a release whose caller waits for the outcome. Calls for one token share a request (CR-2)."""
        release = self._releases.get((key, token))
        if release is None:
            release = Release(key, token, hold.origin if hold else None, now)
            release.is_extended = bool(hold and hold.request_id)
            self._enqueue(now, release)
        self.backlog.pop((key, token), None)
        self._background.discard(release)
        release.join(now, tell)
        self._timers.wake(now + RELEASE_TIMEOUT, release)

    def compensate(
        self,
        now: float,
        key: bytes,
        token: int,
        origin: tuple[Channel, int] | None,
        is_dropped: bool = False,
        is_extended: bool = False,
    ) -> None:
        """Releases in the background. If the queue is full, a dropped ticket overflows and a grant waits (CR-3)."""
        if (key, token) in self._releases:
            return
        if is_dropped and len(self._background) >= MAX_BACKGROUND:
            self.overflowed += 1
            return
        release = Release(key, token, origin, now)
        self.backlog[key, token] = release
        release.is_extended = is_extended
        self._fill_slots(now)

    def _fill_slots(self, now: float) -> None:
        while self.backlog and len(self._background) < MAX_BACKGROUND:
            release = self.backlog.pop(next(iter(self.backlog)))
            self._background.add(release)
            self._enqueue(now, release)

    def _enqueue(self, now: float, release: Release) -> None:
        release.deadline = now + (BACKGROUND_TIMEOUT if release.is_extended else RELEASE_TIMEOUT)
        self._releases[release.key, release.token] = release
        self._wanting[release] = None
        self._timers.wake(release.deadline, release)

    def poll(self, now: float) -> tuple[Release, Link] | None:
        """Returns the next release that can be sent, and its link."""
        self._fill_slots(now)
        found = None
        postponed = []
        for release in self._wanting:
            if (release.key, release.token) in self._reporting:
                continue
            if link := self._route(release):
                found = release, link
                break
            if release.is_extended:
                self._links.reconnect_soon(now)
            if release.links:
                postponed.append(release)
            elif release.origin is None:
                break  # no link takes frames
        # Second attempts that have no link leave the queue, so that each later release need not pass them all.
        for release in postponed:
            del self._wanting[release]
            self._pause(release, now + SECOND_TRY)
        return found

    def move(self, release: Release) -> None:
        if len(release.links) == 1 and not (release.is_over or release.is_doubted or release.pauses):
            self._wanting[release] = None

    def reject(self, release: Release, error: AcquireError) -> None:
        if not release.is_over:
            if not release.callers:
                self.expired += 1
                self.report(release, error)
            self._end(release, error)

    def reject_unsent(self, error: AcquireError) -> None:
        """Fails the unsent releases by key and token. Those of this client's own holds continue."""
        for release in list(self._releases.values()):
            if not (release.links or release.origin or release.is_extended):
                self.reject(release, copy.copy(error))

    def report(self, release: Release, error: AcquireError) -> None:
        """Logs the first refusal of a release that no caller receives as an exception."""
        if not release.is_reported:
            release.is_reported = True
            self._warnings.append(f"cannot release {release.key.decode()!r} (token {release.token}): {error}")

    def _route(self, release: Release) -> Link | None:
        """Returns the link that granted the hold, or else one that has not been tried (CR-2)."""
        link, session = release.origin or (None, None)
        if (
            isinstance(link, Link)
            and link.state is State.READY
            and link.session == session
            and link not in release.links
        ):
            return link if link.takes_frames else None
        return self._links.route(release.links)

    def sent(self, now: float, release: Release, link: Link) -> None:
        self._wanting.pop(release, None)
        release.links.add(link)
        self._pause(release, now + SECOND_TRY)

    def answered(self, link: Link, key: bytes, token: int, is_released: bool) -> None:
        release = self._releases.get((key, token))
        if release is None or link not in release.links:
            return
        release.links.discard(link)
        if is_released:
            self._end(release, Released.RELEASED)
        elif not release.links:
            self._end(release, Released.OVER if release.may_be_done else Released.NOT_HELD)
        else:
            # Another attempt may have ended the hold, so wait for its reply.
            release.is_doubted = True
            self._wanting.pop(release, None)

    def lost(self, release: Release, link: Link, wants_link_at: float) -> None:
        """Records that the attempt on `link` will get no reply."""
        release.links.discard(link)
        if release.links or release.is_over:
            return
        if release.is_doubted:
            self._end(release, Released.OVER if release.may_be_done else Released.NOT_HELD)
        else:
            self._pause(release, wants_link_at)

    def _pause(self, release: Release, until: float) -> None:
        release.pauses_until = until
        self._timers.wake(until, release)

    def look_at(self, now: float, release: Release) -> None:
        outcome = Released.OVER if release.is_doubted else Released.UNCONFIRMED
        if self._links.is_locked_out:
            self.report(release, self._links.auth_error())
        if now >= release.deadline:
            self.expired += not release.callers
            self._end(release, outcome)
            return
        release.tell_overdue(now, outcome)
        if not release.callers and release not in self._background:
            if len(self._background) >= MAX_BACKGROUND:
                self.overflowed += 1
                self._end(release, outcome)
                return
            self._background.add(release)
        if now >= release.pauses_until and not release.is_doubted:
            self._wanting[release] = None

    def end_all(self, started_before: float) -> None:
        self.expired += len(self.backlog)
        self.backlog.clear()
        for release in list(self._releases.values()):
            if release.started < started_before:
                self.expired += not release.callers
                self._end(release, Released.UNCONFIRMED)

    def _end(self, release: Release, outcome: ReleaseOutcome) -> None:
        self._background.discard(release)
        del self._releases[release.key, release.token]
        self._wanting.pop(release, None)
        release.end(outcome)
