"""Validation of call arguments, before anything is sent."""

from __future__ import annotations

import math
import os
import socket
from collections.abc import Collection
from datetime import timedelta
from typing import NamedTuple, SupportsFloat, Union

from ._frames import BASE, EXTENDED, MAX_KEYS, MAX_LABEL, SHARING
from ._results import InsufficientLease, InvalidKey, InvalidKeyCount, InvalidLabel, InvalidLimit, UnsupportedDuration
from ._state import MAX_LIMIT
from ._wire import MAX_KEY

Duration = Union[float, timedelta]
Keys = Union[str, Collection[str]]

MAX_ID = 2**64 - 1
MAX_WAIT = 255  # FI-1
MAX_RENEWING_WAIT = 65535  # XA-9
MAX_LEASE = 250  # FI-2
MAX_RESPONSE_GRACE = 10  # CA-12
MAX_DEFAULT_GRACE = 5
MAX_HOLD = 2**32 - 1
MAX_HOST = 100  # the bytes of the host name in the default label


def wrong_type(name: str, expected: str, value: object) -> TypeError:
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}")


def check_key(text: str) -> bytes:
    """Validates a key and returns its encoding (CK-1)."""
    if not isinstance(text, str):
        raise wrong_type("key", "a str", text)
    try:
        key = text.encode()
    except UnicodeEncodeError:
        raise InvalidKey(text, "utf8", 0) from None
    if not key:
        raise InvalidKey(text, "empty", 0)
    if len(key) > MAX_KEY:
        raise InvalidKey(text, "too_long", len(key))
    for character, rule in ((" ", "space"), ("\n", "lf"), ("\r", "cr")):
        if character in text:
            raise InvalidKey(text, rule, len(key))
    return key


def _check_keys(given: Keys) -> tuple[bytes, ...]:
    if isinstance(given, str):
        return (check_key(given),)
    if isinstance(given, (bytes, bytearray)) or not isinstance(given, Collection):
        raise wrong_type("key", "a str or a collection of str", given)
    keys = {check_key(key) for key in given}
    if not 1 <= len(keys) <= MAX_KEYS:
        raise InvalidKeyCount(len(keys))
    return tuple(sorted(keys))


def _check_label(text: str) -> bytes:
    if not isinstance(text, str):
        raise wrong_type("label", "a str", text)
    try:
        label = text.encode()
    except UnicodeEncodeError:
        raise InvalidLabel("must be encodable as UTF-8") from None
    if len(label) > MAX_LABEL:
        raise InvalidLabel(f"{len(label)} bytes exceeds the maximum of {MAX_LABEL}")
    return label


def default_label() -> bytes:
    try:
        host = socket.gethostname().encode(errors="replace")[:MAX_HOST].decode(errors="ignore")
    except OSError:
        host = "unknown-host"
    return f"{host} pid {os.getpid()}".encode()


def _check_limit(limit: int | None, shared: bool, key_count: int) -> int:
    """Returns the limit to send (SH-1, SH-6)."""
    if not isinstance(shared, bool):
        raise wrong_type("shared", "a bool", shared)
    if limit is None:
        limit = MAX_LIMIT if shared else 1
    elif not isinstance(limit, int) or isinstance(limit, bool):
        raise wrong_type("limit", "an int", limit)
    elif shared:
        raise InvalidLimit("limit and shared=True are both set; pass only one")
    elif not 1 <= limit <= MAX_LIMIT:
        raise InvalidLimit(f"{limit} is not between 1 and {MAX_LIMIT}; for no limit, pass shared=True")
    if limit > 1 and key_count > 1:
        raise InvalidLimit("a key set is always exclusive; pass one key, or omit limit and shared")
    return limit


def check_timeout(timeout: Duration) -> float:
    return _exact("timeout", timeout, 0.001, MAX_RENEWING_WAIT)


def check_grace(grace: Duration | None, lease: int) -> float:
    return min(lease / 10, MAX_DEFAULT_GRACE) if grace is None else _exact("grace", grace, 0, lease / 2)


def check_token(token: int) -> int:
    if not isinstance(token, int) or isinstance(token, bool) or not 1 <= token <= MAX_ID:
        raise ValueError(f"invalid token {token!r}: expected an int from 1 to 2^64 - 1")
    return token


def seconds(field: str, given: object) -> float:
    if isinstance(given, (int, float)):
        return given
    if isinstance(given, timedelta):
        return given.total_seconds()
    if isinstance(given, SupportsFloat):
        return float(given)
    raise wrong_type(field, "a number of seconds or a timedelta", given)


def _exact(field: str, given: Duration, least: float, most: float) -> float:
    value = given if isinstance(given, int) else seconds(field, given)
    if not least <= value <= most:  # also rejects NaN
        raise UnsupportedDuration(field, value, least, most)
    return value


def whole_seconds(field: str, given: Duration, least: int, most: int) -> int:
    """Rounds up to whole seconds and checks the range (CD-1). Nothing is clamped."""
    if type(given) is int and least <= given <= most:
        return given
    value = seconds(field, given)
    if not least - 1 < value <= most:
        raise UnsupportedDuration(field, value, least, most)
    return math.ceil(value)


class Terms(NamedTuple):
    """The validated arguments of an acquire."""

    keys: tuple[bytes, ...]
    wait: int
    lease: int
    budget: float
    response_grace: float
    unless_full: bool
    label: bytes | None  # `None` selects the default, which a fork changes
    auto_renew: bool | None  # `None` renews if the server can renew
    max_hold: float
    limit: int
    features: int  # the mask that a connection needs to carry this acquire
    is_scoped: bool = False  # by `with_lock`
    grace: float = 0  # how long before the end of the validity a scoped call signals its work

    @property
    def key(self) -> bytes:
        return self.keys[0]

    @classmethod
    def check(
        cls,
        key: Keys,
        min_work_budget: Duration,
        wait: Duration,
        lease: Duration,
        response_grace: Duration,
        unless_full: bool,
        label: str | None = None,
        auto_renew: bool | None = None,
        max_hold: Duration | None = None,
        renewable: bool = False,
        limit: int | None = None,
        shared: bool = False,
    ) -> Terms:
        keys = _check_keys(key)
        if not (auto_renew is None or isinstance(auto_renew, bool)):
            raise wrong_type("auto_renew", "a bool", auto_renew)
        if not isinstance(renewable, bool):
            raise wrong_type("renewable", "a bool", renewable)
        limit = _check_limit(limit, shared, len(keys))
        wait = whole_seconds("wait", wait, 0, MAX_WAIT if auto_renew is False else MAX_RENEWING_WAIT)
        needs_extension = renewable or auto_renew or label or len(keys) > 1 or max_hold is not None or wait > MAX_WAIT
        if limit > 1:
            features = SHARING
        elif needs_extension:
            features = EXTENDED
        else:
            features = BASE
        terms = cls(
            keys,
            wait,
            whole_seconds("lease", lease, 1, MAX_LEASE),
            _exact("min_work_budget", min_work_budget, 0, MAX_LEASE),
            _exact("response_grace", response_grace, 0, MAX_RESPONSE_GRACE),
            unless_full,
            None if label is None else _check_label(label),
            auto_renew,
            math.inf if max_hold is None else _exact("max_hold", max_hold, 1, MAX_HOLD),
            limit,
            features,
        )
        if terms.budget > terms.lease:  # CD-2
            raise InsufficientLease(terms.budget, terms.lease)
        if terms.budget > terms.max_hold:
            raise UnsupportedDuration("max_hold", terms.max_hold, math.ceil(terms.budget), MAX_HOLD)
        return terms
