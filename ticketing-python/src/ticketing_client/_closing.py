"""The warnings about locks that are still held when a close returns."""

from __future__ import annotations

from ._holds import Hold

MAX_NAMED_KEYS = 3


def close_warnings(now: float, holds: list[Hold]) -> list[str]:
    """Returns one warning for all locks that renew, and one for each block that runs under a fixed lease."""
    holds = [hold for hold in holds if not (hold.is_released or hold.is_unclaimed or hold.cannot_end())]
    warnings = []
    if renewing := {key for hold in holds if hold.is_renewing and hold.time_to_renew(now) for key in hold.terms.keys}:
        warnings.append(
            f"the client has closed, but still holds {_name_keys(renewing)}; "
            "each lock renews until it is released, so release even a lost ticket"
        )
    warnings.extend(
        f"the client is closed, but the work under {hold.key.decode()!r} (token {hold.token}) is still running; "
        "the lock is not being renewed"
        for hold in holds
        if hold.is_entered and not hold.is_renewing
    )
    return warnings


def _name_keys(keys: set[bytes]) -> str:
    names = ", ".join(repr(key.decode()) for key in sorted(keys)[:MAX_NAMED_KEYS])
    others = len(keys) - MAX_NAMED_KEYS
    return f"{names} and {others} more" if others > 0 else names
