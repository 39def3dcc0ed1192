"""What callers ask for: checked before anything is sent, and followed until its answer."""

from __future__ import annotations

import math
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Callable, NamedTuple, TypeVar, Union

from ._results import AcquireError, InsufficientLease, InvalidKey, Released, UnsupportedDuration
from ._wire import MAX_KEY

if TYPE_CHECKING:
    from ._link import Link

T = TypeVar("T")
Tell = Callable[[T], object]
"""Brings an outcome to who waits for it, on whatever thread that is. The first one counts."""

MAX_ID = 2**64 - 1
MAX_WAIT = 255  # FI-1
MAX_LEASE = 250  # FI-2
MAX_GRACE = 10  # CA-12
RELEASE_TIMEOUT = 5.0  # CR-1


def check_key(text: str) -> bytes:
    """CK-1"""
    try:
        key = text.encode()
    except UnicodeEncodeError:
        raise InvalidKey(text, "utf8", 0) from None
    if not key:
        raise InvalidKey(text, "empty", 0)
    if len(key) > MAX_KEY:
        raise InvalidKey(text, "too_long", len(key))
    for character, rule in ((b" ", "space"), (b"\n", "lf"), (b"\r", "cr")):
        if character in key:
            raise InvalidKey(text, rule, len(key))
    return key


def check_token(token: int) -> int:
    if not isinstance(token, int) or not 1 <= token <= MAX_ID:
        raise ValueError(f"invalid token {token!r}: expected an int from 1 to 2^64 - 1")
    return token


def _exact(field: str, given: float, least: int, most: int) -> float:
    # What is not a number is in no range.
    if not least <= given <= most:
        raise UnsupportedDuration(field, given, least, most)
    return given


def _whole(field: str, given: float, least: int, most: int) -> int:
    """Rounded up to whole seconds, and then checked (CD-1). Nothing is clamped."""
    if not (math.isfinite(given) and least <= math.ceil(given) <= most):
        raise UnsupportedDuration(field, given, least, most)
    return math.ceil(given)


class Terms(NamedTuple):
    """What one acquire asks for."""

    key: bytes
    wait: int
    lease: int
    budget: float
    grace: float
    unless_full: bool

    @classmethod
    def check(
        cls, key: str, min_work_budget: float, wait: float, lease: float, response_grace: float, unless_full: bool
    ) -> Terms:
        terms = cls(
            check_key(key),
            _whole("wait", wait, 0, MAX_WAIT),
            _whole("lease", lease, 1, MAX_LEASE),
            _exact("min_work_budget", min_work_budget, 0, MAX_LEASE),
            _exact("response_grace", response_grace, 0, MAX_GRACE),
            unless_full,
        )
        if terms.budget > terms.lease:  # CD-2
            raise InsufficientLease(terms.budget, terms.lease)
        return terms


class Grant(NamedTuple):
    key: bytes
    token: int
    valid_until: float


AcquireOutcome = Union[Grant, AcquireError]


class Acquire:
    """An acquire, from its call until its answer. One that is not wanted any more is a ghost (CA-11)."""

    tell: Tell[AcquireOutcome]

    def __init__(self, terms: Terms, now: float) -> None:
        self.terms = terms
        self.owner = 0  # until the broker has it
        # CA-1; a wait of 0 has 5 s for its transport (CA-6).
        self.deadline = now + (terms.wait or 5)
        self.is_wanted = True
        self.is_answered = False
        self.grant: Grant | None = None
        self._untaken: deque[Grant] = deque()
        self.link: Link | None = None  # that may have carried a byte of it (CA-3)
        self.sent_at = 0.0
        self.pauses = 0
        self.pauses_until = 0.0
        self.sent_away: str | None = None  # why the last server that had it does not serve it
        self.awaits_leader_until: float | None = None  # CC-2

    def wait_left(self, now: float) -> int:
        """What goes into the frame: what remains, rounded up (CA-2)."""
        return min(math.ceil(self.deadline - now), self.terms.wait) if self.terms.wait else 0

    @property
    def is_over(self) -> bool:
        return self.is_answered and not self._untaken

    def succeed(self, grant: Grant) -> None:
        self.grant = grant
        self._untaken.append(grant)
        self.tell(grant)

    def take(self) -> bool:
        """Whether who asks has the grant. The caller may, and the broker at the deadline: `pop` gives it to one."""
        with suppress(IndexError):
            self._untaken.pop()
            return True
        return False


class Release:
    """A release, until its answer. Without anybody who waits for it, it compensates (CR-3)."""

    def __init__(self, key: bytes, token: int, origin: tuple[Link, int] | None, now: float) -> None:
        self.key, self.token = key, token
        self.origin = origin  # the link that granted, and its session then: the first choice (CR-2)
        self.deadline = now + RELEASE_TIMEOUT
        self.callers: list[tuple[float, Tell[Released]]] = []  # and until when they wait, in that order
        self.links: set[Link] = set()  # that may have carried a byte of it, and owe an answer
        self.is_dropped = False  # its ticket was
        self.is_doubted = False  # N came, and another answer may be R
        self.may_be_done = False  # a link that had it has ended without an answer
        self.is_over = False
        self.pauses = 0
        self.pauses_until = 0.0  # when it wants another link, if it does not yet

    def join(self, now: float, tell: Tell[Released]) -> None:
        """Each call has all of the time for itself (CR-1)."""
        self.deadline = now + RELEASE_TIMEOUT
        self.callers.append((self.deadline, tell))

    def tell_overdue(self, now: float, outcome: Released) -> None:
        while self.callers and now >= self.callers[0][0]:
            self.callers.pop(0)[1](outcome)

    def end(self, outcome: Released) -> None:
        self.is_over = True
        for _, tell in self.callers:
            tell(outcome)
