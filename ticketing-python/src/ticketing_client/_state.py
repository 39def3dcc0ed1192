"""Descriptions of a key, its holders and its checkpoint, as a server reports them."""

from __future__ import annotations

from dataclasses import dataclass

MAX_LIMIT = 65535  # SH-1


@dataclass(frozen=True)
class Holder:
    """One hold of a key."""

    token: int
    """The fencing token."""
    slot: int
    """The number that distinguishes this hold from the key's other holds. It is below `limit`."""
    limit: int
    """The maximum number of holders that this hold allows: 1 if exclusive, and 65,535 if shared."""
    label: str
    """The acquire's label, or an empty string."""
    age: float
    """Seconds since the grant. After a leader change or a restart, it may count from that event."""
    renews: bool
    """Whether the hold has been renewed, as far as the current server knows."""


@dataclass(frozen=True)
class KeyState:
    """The holders and the queue of a key at one instant. It is true if the key is held."""

    key: str
    holders: tuple[Holder, ...]
    """The holders, oldest first. The list is incomplete if `truncated` is true."""
    holder_count: int
    """The number of holders, including those that are not listed."""
    waiting: int
    """The number of waiters."""
    needs: tuple[str, ...]
    """The other keys that the first waiter still needs, if it is a key set."""
    version: bytes
    """An opaque value that is equal for two states of a key if they have the same holds."""

    @property
    def truncated(self) -> bool:
        """Whether the key has more holders than fit in one reply."""
        return len(self.holders) < self.holder_count

    def __bool__(self) -> bool:
        return self.holder_count > 0


@dataclass(frozen=True)
class Blocker:
    """The reason that an acquire timed out. It is advisory, and may already be out of date."""

    key: str
    """The key that blocked the acquire."""
    holder_count: int
    """The number of holders of the key."""
    waiting: int
    """The number of other waiters for the key."""
    holder: Holder | None
    """The oldest holder whose limit is reached, or else the oldest holder. `None` if the key is free."""
    reserved: bool
    """Whether the key is free but reserved for a key set that waits for other keys."""
    is_own: bool = False
    """Whether the client that timed out has a ticket for the key, in any of its threads or tasks."""

    def __str__(self) -> str:
        own = "; the key is held through this same client" if self.is_own else ""
        queue = f"; {self.waiting} waiting" if self.waiting else ""
        return f"{self.key!r} {self._status()}{queue}{own}"

    def _status(self) -> str:
        holder = self.holder
        if holder is None:
            if self.reserved:
                return "is free but reserved for a key set"
            return "is free, but the server is not granting it yet"
        if holder.limit == 1:
            mode = ""
        elif holder.limit == MAX_LIMIT:
            mode = "shared, "
        else:
            mode = f"limit {holder.limit}, "
        details = f"(token {holder.token}, {mode}for {holder.age:.1f} s)"
        if self.holder_count > 1:
            name = repr(holder.label) if holder.label else "one without a label"
            return f"has {self.holder_count} holders, including {name} {details}"
        return f"is held by {holder.label!r} {details}" if holder.label else f"is held {details}"


@dataclass(frozen=True)
class Checkpoint:
    """The durable record of a job's latest run."""

    number: int
    """The highest number that was recorded."""
    token: int
    """The fencing token of the hold that recorded it, or 0 if it was imported."""
    label: str
    """The label of that hold."""
    time: int
    """When it was recorded, in seconds since the Unix epoch on that holder's clock, or 0 if unknown."""


def find_blocker(states: list[KeyState]) -> Blocker | None:
    """Applies SH-13 to the states of an acquire's keys, whose queues include that acquire."""
    candidates = [state for state in states if state] or [state for state in states if state.waiting > 1]
    if not candidates:
        return None
    state = min(candidates, key=lambda state: state.key)
    holders = [holder for holder in state.holders if holder.limit == state.holder_count] or state.holders
    holder = holders[0] if holders else None
    return Blocker(state.key, state.holder_count, max(state.waiting - 1, 0), holder, bool(state.needs and not state))
