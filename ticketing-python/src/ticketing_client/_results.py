"""Results and exceptions."""

from __future__ import annotations

import enum
import shlex
from typing import Any

from ._state import Blocker, Checkpoint

DURING_WORK = "before the work finished"


class Released(enum.Enum):
    """The outcome of a release."""

    RELEASED = "released"
    """This release ended the hold."""
    NOT_HELD = "not_held"
    """The lease had expired, or an operator revoked the lock. Another client may have held it since."""
    OVER = "over"
    """The hold has ended, most likely because of an earlier release attempt that got no reply."""
    UNCONFIRMED = "unconfirmed"
    """No reply arrived within 5 s. Call `release` again, or let the lease expire."""

    @property
    def is_certain(self) -> bool:
        """Whether the hold has certainly ended."""
        return self is not Released.UNCONFIRMED


class Loss(enum.Enum):
    """Why a ticket lost its lock."""

    EXPIRED = "expired"
    """The lease expired, or a scoped call reached its grace, without a confirmed renewal."""
    NOT_HELD = "not_held"
    """The hold no longer exists: it expired, an operator broke it, or it was released by key and token."""
    MAX_HOLD = "max_hold"
    """The hold reached `max_hold`."""
    CLOSED = "closed"
    """The client was closed."""


class UnreleasedTicketWarning(RuntimeWarning):
    """A ticket was garbage-collected without a release, so its lock is left to expire."""


class TicketingError(Exception):
    """The base class of this package's exceptions. All can be pickled, for use with process pools."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _revive, (type(self), self.args, self.__dict__)


def _revive(kind: type[TicketingError], args: tuple[Any, ...], details: dict[str, Any]) -> TicketingError:
    error = kind.__new__(kind)
    error.args = args
    error.__dict__.update(details)
    return error


class ConfigError(TicketingError, ValueError):
    """The client configuration is invalid."""


class LockLost(TicketingError):
    """The hold ended before `with_lock`'s work or a `with` block finished, or before a renewal.

    Another client may have held the lock concurrently. Only a resource that checks fencing tokens was protected.
    `with_lock` also raises it if it has told its work to stop because the lease was about to expire.
    """

    def __init__(
        self, key: str, token: int, reason: Loss | None = Loss.NOT_HELD, renewal_error: AcquireError | None = None
    ) -> None:
        what = {
            None: "was already released; acquire it again, or use client.lock() for a reusable lock",
            Loss.MAX_HOLD: f"reached max_hold {DURING_WORK}",
            Loss.CLOSED: "is no longer valid because its client was closed",
        }.get(reason, f"expired or was revoked {DURING_WORK}")
        if renewal_error:
            what = f"expired because its renewal was refused: {renewal_error}"
        super().__init__(f"lock {key!r} (token {token}) {what}")
        self.key = key
        self.token = token
        self.reason = reason
        """Why the lock was lost, or `None` if the ticket had been released."""
        self.renewal_error = renewal_error
        """The refusal that let the lock expire, such as `Auth`, `Forbidden` or `StorageFailed`, or `None`."""


class Unconfirmed(TicketingError):
    """A renewal was not confirmed. The ticket keeps its previous validity."""

    def __init__(self, why: str = "no leader replied within 5 s") -> None:
        super().__init__(f"renewal not confirmed: {why}; retry while the ticket is valid")


class _UncertainRun(TicketingError):
    _WHAT: str

    def __init__(self, key: str, number: int, cause: TicketingError | None = None) -> None:
        super().__init__(f"job {key!r}, number {number}, {self._WHAT}" + (f": {cause}" if cause else ""))
        self.key = key
        self.number = number
        self.__cause__ = cause


class Unrecorded(_UncertainRun):
    """A job's work returned, but its number may not be recorded. The `__cause__` says why.

    If the cause is `LockLost`, the work may have returned early because it was told to stop.
    """

    _WHAT = "ran but may not be recorded, so the next call may run it again"


class NotRun(_UncertainRun):
    """With `at_most_once`, the work did not start, but its number may be recorded. The `__cause__` says why."""

    _WHAT = "did not run but may be recorded, so later calls may skip it; check `ticketing checkpoints list`"


class ClockAhead(TicketingError):
    """The checkpoint of `once_per` is in the future, and the work did not run.

    Some host's clock or zone is wrong, or the job's period or numbering has changed.
    """

    def __init__(self, key: str, checkpoint: Checkpoint) -> None:
        word = shlex.quote(key) if key.isprintable() else repr(key)
        super().__init__(
            f"checkpoint {checkpoint.number} of job {key!r}, set by {checkpoint.label!r}, is over a period ahead of "
            f"this host's clock; either a clock or zone is wrong, or the job's period or numbering has changed; fix "
            f"the cause, and if the checkpoint is wrong, run `ticketing checkpoints forget {word}`"
        )
        self.key = key
        self.checkpoint = checkpoint


class AcquireError(TicketingError):
    """An acquire failed to produce a ticket. `holders`, `watch` and `once` raise the subclasses that apply to them."""

    is_certain = True
    """Whether it is certain that no lock is held, apart from a grant that is already being released."""


class WrongService(ConfigError, AcquireError):
    """The `ConfigError` of a call whose server or process does not fit the configuration. No ticket was obtained."""


class Timeout(AcquireError, TimeoutError):
    """The wait expired. The request was not and will not be granted."""

    blocker: Blocker | None = None
    """The key and holder that blocked the acquire, or `None` if no server reported them."""

    def __init__(self, unreached: str | None = None, blocker: Blocker | None = None) -> None:
        cause = f"no server available ({unreached})" if unreached else blocker
        super().__init__(f"timed out: {cause}" if cause else "timed out; the lock was not acquired")
        self.blocker = blocker
        self.unreached = unreached
        """The reason no server was available, or `None`. If set, the timeout does not imply that the lock is held."""


class Unavailable(Timeout):
    """The wait expired because no server was available, not because another client holds the lock."""


class Unsupported(AcquireError):
    """The call needs a protocol feature that the servers do not offer. No lock was taken."""

    def __init__(self, sharing: bool = False, checkpoints: bool = False, jobs: bool = False) -> None:
        what = "renewal, labels, key sets and waits above 255 s need the extended protocol"
        if sharing:
            what = "limit, shared, holders and watch need servers that support sharing and watching"
        elif checkpoints:
            what = "once and once_per need servers that support checkpoints"
        elif jobs:
            what = "expect_next and the results of jobs need servers that support them"
        super().__init__(f"{what}; upgrade every server and do not force the base protocol")


class InvalidKeyCount(AcquireError, ValueError):
    """A key set does not have 1 to 16 distinct keys. Nothing was sent."""

    def __init__(self, count: int) -> None:
        super().__init__(f"a key set must have 1 to 16 distinct keys, not {count}")
        self.count = count


class InvalidLabel(AcquireError, ValueError):
    """The label is not at most 128 bytes of UTF-8. Nothing was sent."""

    def __init__(self, why: str) -> None:
        super().__init__(f"invalid label: {why}")


class InvalidLimit(AcquireError, ValueError):
    """`limit` is out of range, or conflicts with `shared` or with a key set. Nothing was sent."""

    def __init__(self, why: str) -> None:
        super().__init__(f"invalid limit: {why}")


class InvalidJob(AcquireError, ValueError):
    """The number, period, zone, scheduled time or `expect_next` of a job is invalid. Nothing was sent."""

    def __init__(self, why: str) -> None:
        super().__init__(f"invalid job: {why}")


class Busy(AcquireError):
    """The server is overloaded, or the key's queue is full."""

    def __init__(self) -> None:
        super().__init__("the server is busy, retry later; nothing is held")


class StorageFailed(TicketingError):
    """The server cannot write its state. The request had no effect, and says nothing about other holders.

    From an acquire it is also a `Busy`, and from `renew` an `Unconfirmed`, so catch it before those.
    """


class AcquireStorageFailed(StorageFailed, Busy):
    """The `StorageFailed` that an acquire raises. Nothing is held."""

    def __init__(self) -> None:
        super().__init__()
        self.args = ("storage failed: the server cannot write its state; check its log and disk",)


class RenewalStorageFailed(StorageFailed, Unconfirmed):
    """The `StorageFailed` that `renew` raises. It is not an `AcquireError`, because the lock is still held."""

    def __init__(self) -> None:
        super().__init__(str(AcquireStorageFailed()))


class ClientCapacity(AcquireError):
    """The client has reached `max_in_flight`. Nothing was sent."""

    def __init__(self, max_in_flight: int) -> None:
        super().__init__(f"max_in_flight ({max_in_flight}) reached, retry later or raise it; nothing was sent")


class Closed(AcquireError):
    """The client was closed before the request was sent."""

    def __init__(self) -> None:
        super().__init__("the client is closed; nothing was sent")


class OwnersExhausted(AcquireError):
    """The client has used all 2^64 correlation ids. Nothing was sent."""

    def __init__(self) -> None:
        super().__init__("correlation ids exhausted, create a new client; nothing was sent")


class InvalidKey(AcquireError, ValueError):
    """The key is not 1 to 128 bytes of UTF-8 without space, LF or CR. Nothing was sent."""

    def __init__(self, key: str, rule: str, length: int) -> None:
        what = {
            "empty": "must not be empty",
            "too_long": f"{length} bytes exceeds the maximum of 128",
            "space": "must not contain a space",
            "lf": "must not contain a line feed",
            "cr": "must not contain a carriage return",
            "utf8": "must be encodable as UTF-8",
        }[rule]
        super().__init__(f"invalid key {key[:150]!r}: {what}")
        self.rule = rule
        self.length = length


class UnsupportedDuration(AcquireError, ValueError):
    """A duration is out of range. Nothing was sent."""

    def __init__(self, field: str, given: float, least: float, most: float) -> None:
        super().__init__(f"{field} is {given!r} s; it must be between {least} and {most} s")
        self.field = field
        self.given = given
        self.least = least
        self.most = most


class InsufficientLease(AcquireError):
    """The requested lease, or the part that remains after waiting, is shorter than `min_work_budget`.

    If `token` is set, the lock was granted too late and is being released. Otherwise nothing was sent.
    """

    def __init__(self, needed: float, left: float, token: int | None = None) -> None:
        if left > 0:
            cause = f"{left:.3f} s remaining, but min_work_budget requires {needed:g} s; use a longer lease"
        else:
            cause = (
                "the grant expired before the call took it, because the thread or event loop was blocked, the process "
                "was paused, or the base protocol counted a long wait against the lease"
            )
        super().__init__(f"insufficient lease: {cause}")
        self.needed = needed
        self.left = left
        self.token = token


class Auth(AcquireError):
    """Authentication failed because the secret is wrong or missing. Nothing was executed."""

    def __init__(self, hint: str | None = None) -> None:
        cause = f"; the secret {hint}, which counts as part of it" if hint else ""
        super().__init__(f"authentication failed: wrong or missing secret; nothing was executed{cause}")


class Rejected(AcquireError):
    """The server rejected the request as invalid."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the server rejected the request: {reason}")
        self.reason = reason


class Forbidden(Rejected):
    """The client's credential does not cover the key or one of the keys in a set, or is read-only."""

    def __init__(self, keys: tuple[str, ...] = ()) -> None:
        super().__init__("forbidden")
        names = ", ".join(map(repr, keys))
        what = f"at least one of the keys {names}" if len(keys) > 1 else names or "every key of the lock"
        advice = "check its key prefixes on the server, and whether it is read-only"
        self.args = (f"forbidden: the credential does not cover {what}; {advice}",)


class NoStateDir(Rejected):
    """The server has nowhere to store checkpoints. The work did not run."""

    def __init__(self) -> None:
        super().__init__("no_state_dir")
        self.args = ("the server has nowhere to store checkpoints; start it with --state-dir",)


class TooManyCheckpoints(Rejected):
    """The key has no checkpoint yet, and the server is at its limit. The work did not run."""

    def __init__(self) -> None:
        super().__init__("too_many_checkpoints")
        advice = "raise --max-checkpoints or its memory, or remove unused ones with `ticketing checkpoints forget`"
        self.args = (f"the server has too many checkpoints to add one; {advice}",)


class Protocol(AcquireError):
    """No connection completed its handshake. Nothing was executed."""

    def __init__(self, why: str) -> None:
        super().__init__(f"no usable connection: {why}; nothing was executed")


class Indeterminate(AcquireError):
    """The outcome is unknown. The lock may have been granted, or may be granted later, for at most one lease."""

    is_certain = False

    def __init__(self, cause: str | None = None) -> None:
        why = f" ({cause})" if cause else ""
        super().__init__(
            f"indeterminate: the lock may have been granted and may stay held until its lease expires{why}"
        )
