"""Encoding and decoding of the extended protocol. Clause ids refer to the specifications in conformance."""

from __future__ import annotations

import base64
import enum
import re
import struct

from ._state import Blocker, Checkpoint, Holder, KeyState
from ._wire import ProtocolError, is_address, is_key

MAX_BODY = 2304
MAX_ATTEMPT = 65535
MAX_KEYS = 16  # XA-8
MAX_LABEL = 128
MAX_NUMBER = 2**53 - 1  # CP-1
# Feature masks (XN-4, XP-2, SH-10, XC-2, CP-7).
BASE = 0b0
EXTENDED = 0b1
FORWARDED = 0b11
SHARING = 0b101
RESTRICTED = 0b1001
CHECKPOINTS = 0b10001
_JOBS_BIT = 0b10000000
JOBS = CHECKPOINTS | _JOBS_BIT  # JB-14
# What a server says about itself (XN-5).
STANDALONE = 0b100001
NO_SECRET = 0b1000001

_OFFER = re.compile(rb"sha256 Tkt-Ext_([A-Za-z0-9_-]{2})[A-Za-z0-9_-]{33}")
_HEADER = struct.Struct(">cHQ")
_ACQUIRE = struct.Struct(">I16sHHBB")
GRANT = struct.Struct(">QI")
"""The payload of an `A` reply: the token and the time queued in milliseconds."""
_BLOCKED = struct.Struct(">HIB")
_STATE = struct.Struct(">16sHIB")
_HOLDER = struct.Struct(">QHHQB")
_CHECKPOINT = struct.Struct(">QQQ")
_JOB = struct.Struct(">QQBI")
_FAILURE = struct.Struct(">QQ")

# The body length of each reply, or None if it varies.
_LENGTHS: dict[str, int | None] = {
    **dict.fromkeys("TBFURKNPI", 8),
    **dict.fromkeys("MEL"),
    **{"A": 20, "Q": 24, "S": 12, "C": 9},
    **{"G": 22, "D": None, "O": None, "V": None, "J": None},
}
# The replies that need a feature besides the extension.
_FEATURES = {"G": SHARING, "D": SHARING, "O": SHARING, "V": CHECKPOINTS, "J": JOBS}


class Result(enum.IntEnum):
    """The result in a report (JB-15)."""

    SUCCESS = 0
    START = 1
    FAILURE = 2


class Frame:
    """A reply. `id` is 0 for `L` and for connection errors.

    `G` is decoded as an `A` with a slot (SH-12), and `D` as a `T` with a blocker (SH-13).
    """

    slot = 0
    blocker: Blocker | None = None
    state: KeyState | None = None  # of an `O` reply, which does not repeat the key
    checkpoint: Checkpoint | None = None  # of a `V` or `J` reply

    def __init__(self, op: str, number: int, payload: bytes) -> None:
        self.op = op
        self.id = number
        self.payload = payload


def select(challenge: bytes, wanted: int) -> int:
    """Returns the features in `wanted` that the challenge offers, or `BASE` (XN-1, XN-4)."""
    match = _OFFER.fullmatch(challenge)
    offered = base64.urlsafe_b64decode(b"AA" + match[1])[2] if match else BASE
    if offered & JOBS != JOBS:
        offered &= ~_JOBS_BIT
    return offered & wanted if offered & EXTENDED else BASE


def selection(features: int) -> bytes:
    """Returns the suffix of the handshake response that selects `features` (XN-2)."""
    return b" " + base64.urlsafe_b64encode(features.to_bytes(3, "big"))[2:] if features else b""


def encode(op: bytes, number: int, payload: bytes = b"") -> bytes:
    """Returns a request frame with the correlation id `number`."""
    return _HEADER.pack(op, 8 + len(payload), number) + payload


def acquire_request(limit: int, payload: bytes) -> tuple[bytes, bytes]:
    """Returns the op and payload that send an `acquire_payload` with a limit (SH-12)."""
    return (b"A", payload) if limit == 1 else (b"G", limit.to_bytes(2, "big") + payload)


def acquire_payload(
    stamp: int,
    request_id: bytes,
    attempt: int,
    wait: int,
    lease: int,
    label: bytes,
    keys: tuple[bytes, ...],
    position: bytes,
) -> bytes:
    payload = b"%b%b%c" % (_ACQUIRE.pack(stamp, request_id, attempt, wait, lease, len(label)), label, len(keys))
    for key in keys:
        payload += b"%c%b" % (len(key), key)
    return payload + position


def release_payload(token: int, key: bytes) -> bytes:
    return struct.pack(">QB", token, len(key)) + key


def renew_payload(request_id: bytes, token: int, lease: int, key: bytes) -> bytes:
    return struct.pack(">16sQBB", request_id, token, lease, len(key)) + key


def query_payload(wait: int, key: bytes, version: bytes) -> bytes:
    return struct.pack(">HB", wait, len(key)) + key + version


def advance_payload(request_id: bytes, token: int, number: int, time: int, key: bytes) -> bytes:
    return struct.pack(">16sQQQB", request_id, token, number, time, len(key)) + key


def report_payload(
    request_id: bytes, token: int, result: Result, number: int, time: int, due: int, key: bytes, reason: bytes
) -> bytes:
    fields = struct.pack(">16sQBQQQ", request_id, token, result, number, time, due)
    return b"%b%c%b%c%b" % (fields, len(key), key, len(reason), reason)


def take_frame(buffer: bytearray, features: int) -> Frame | None:
    """Removes and returns the first reply in `buffer`, if it is complete. `features` is the connection's mask."""
    if not buffer:
        return None
    op = chr(buffer[0])
    if op not in _LENGTHS or (op in _FEATURES and _FEATURES[op] & ~features):
        raise ProtocolError(f"unknown op {op!r}")
    if len(buffer) < 3:
        return None
    end = 3 + (buffer[1] << 8 | buffer[2])
    expected = _LENGTHS[op]
    start = 3 if op == "L" else 11
    if not start <= end <= 3 + MAX_BODY or expected not in (None, end - 3):
        raise ProtocolError(f"invalid length {end - 3} in {op!r} reply")
    if len(buffer) < end:
        return None
    number = 0 if op == "L" else _HEADER.unpack_from(buffer)[2]
    payload = bytes(buffer[start:end])
    del buffer[:end]
    if not (number or op in "EL") or (op in "AGCEML" and not _is_valid(op, payload)):
        raise ProtocolError(f"malformed {op!r} reply")
    frame = Frame(op, number, payload)
    if op in _FEATURES:
        try:
            _decode(frame)
        except (ValueError, IndexError, struct.error):
            raise ProtocolError(f"malformed {op!r} reply") from None
    return frame


def _is_valid(op: str, payload: bytes) -> bool:
    if op in "AG":
        return any(payload[:8])
    if op == "C":
        return payload[0] <= 2
    if op == "E":
        return bool(payload) and payload.isascii()
    if op == "M" or (op == "L" and payload):
        return is_address(payload)
    return True


def _decode(frame: Frame) -> None:
    """Decodes the fields of a `G`, `D`, `O`, `V` or `J` reply (SH-11, CP-8, JB-16)."""
    payload = frame.payload
    if frame.op == "G":
        frame.op = "A"
        frame.payload = payload[:-2]
        frame.slot = int.from_bytes(payload[-2:], "big")
    elif frame.op in "VJ":
        number, token, time = _CHECKPOINT.unpack_from(payload)
        label, at = _label(payload, _CHECKPOINT.size)
        if frame.op == "J":
            at = _check_job(payload, at)
        if max(number, time) > MAX_NUMBER or at != len(payload):
            raise ValueError("invalid checkpoint")
        frame.checkpoint = Checkpoint(number, token, label, time)
    elif frame.op == "D":
        key, at = _key(payload, 0)
        holds, waiters, flags = _BLOCKED.unpack_from(payload, at)
        holders = _holders(payload, at + _BLOCKED.size)
        if len(holders) != min(holds, 1):
            raise ValueError("wrong number of holders")
        frame.blocker = Blocker(key, holds, waiters, holders[0] if holds else None, bool(flags & 1))
        frame.op = "T"
    else:
        version, holds, waiters, count = _STATE.unpack_from(payload)
        needs = []
        at = _STATE.size
        for _ in range(count):
            key, at = _key(payload, at)
            needs.append(key)
        holders = _holders(payload, at)
        if len(holders) > holds or count >= MAX_KEYS:
            raise ValueError("too many holders or keys")
        frame.state = KeyState("", tuple(holders), holds, waiters, tuple(needs), version)


def _check_job(payload: bytes, at: int) -> int:
    """Validates the fields that a `J` reply adds to a checkpoint, and returns the offset after them."""
    due, last_success, started, failures = _JOB.unpack_from(payload, at)
    at += _JOB.size
    failed_at = 0
    if failures:
        _, failed_at = _FAILURE.unpack_from(payload, at)
        _, at = _label(payload, at + _FAILURE.size)
        _, at = _label(payload, at)  # the reason
    if max(due, last_success, failed_at) > MAX_NUMBER or started > 1:
        raise ValueError("invalid job")
    return at


def _field(payload: bytes, at: int) -> tuple[bytes, int]:
    """Returns the length-prefixed field at `at`, and the offset after it."""
    end = at + 1 + payload[at]
    if end > len(payload):
        raise ValueError("truncated field")
    return payload[at + 1 : end], end


def _key(payload: bytes, at: int) -> tuple[str, int]:
    key, end = _field(payload, at)
    if not is_key(key):
        raise ValueError("invalid key")
    return key.decode(), end


def _label(payload: bytes, at: int) -> tuple[str, int]:
    label, end = _field(payload, at)
    if len(label) > MAX_LABEL:
        raise ValueError("invalid label")
    return label.decode(), end


def _holders(payload: bytes, at: int) -> list[Holder]:
    """Returns the holders from `at` to the end of the payload."""
    holders = []
    while at < len(payload):
        token, slot, limit, age_ms, flags = _HOLDER.unpack_from(payload, at)
        label, at = _label(payload, at + _HOLDER.size)
        if not (token and limit):
            raise ValueError("invalid holder")
        holders.append(Holder(token, slot, limit, label, age_ms / 1000, bool(flags & 1)))
    return holders
