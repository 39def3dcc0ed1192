"""Encoding and decoding of the extended protocol. Ids such as XF-1 are clauses of conformance/EXTENSION.md."""

from __future__ import annotations

import base64
import re
import struct

from ._wire import ProtocolError, is_address

MAX_BODY = 2304
MAX_ATTEMPT = 65535
SELECTION = b" AB"  # XN-2
FORWARDING_SELECTION = b" AD"  # XP-2
EXTENDED, FORWARDED = 0b01, 0b11  # feature masks

_OFFER = re.compile(rb"sha256 Tkt-Ext_([A-Za-z0-9_-]{2})[A-Za-z0-9_-]{33}")
_HEADER = struct.Struct(">cHQ")
_ACQUIRE = struct.Struct(">I16sHHBB")
GRANT = struct.Struct(">QI")
"""The payload of an `A` reply: the token and the time queued in milliseconds."""

# The body length of each reply, or None if the body ends with text.
_LENGTHS: dict[str, int | None] = {
    **dict.fromkeys("TBFURKNPI", 8),
    **dict.fromkeys("MEL"),
    **{"A": 20, "Q": 24, "S": 12, "C": 9},
}


class Frame:
    """A reply. `id` is 0 for `L` and for connection errors."""

    __slots__ = ("id", "op", "payload")

    def __init__(self, op: str, number: int, payload: bytes) -> None:
        self.op, self.id, self.payload = op, number, payload


def is_offered(challenge: bytes, features: int = EXTENDED) -> bool:
    """Returns whether the challenge offers all of `features` (XN-1, XN-4)."""
    match = _OFFER.fullmatch(challenge)
    return bool(match and base64.urlsafe_b64decode(b"AA" + match[1])[2] & features == features)


def encode(op: bytes, number: int, payload: bytes = b"") -> bytes:
    """Returns a request frame with the correlation id `number`."""
    return _HEADER.pack(op, 8 + len(payload), number) + payload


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


def take_frame(buffer: bytearray) -> Frame | None:
    """Removes and returns the first reply in `buffer`, if it is complete."""
    if not buffer:
        return None
    op = chr(buffer[0])
    if op not in _LENGTHS:
        raise ProtocolError(f"unknown op {op!r}")
    if len(buffer) < 3:
        return None
    end, expected = 3 + (buffer[1] << 8 | buffer[2]), _LENGTHS[op]
    start = 3 if op == "L" else 11
    if not start <= end <= 3 + MAX_BODY or expected not in (None, end - 3):
        raise ProtocolError(f"invalid length {end - 3} in {op!r} reply")
    if len(buffer) < end:
        return None
    number, payload = 0 if op == "L" else _HEADER.unpack_from(buffer)[2], bytes(buffer[start:end])
    del buffer[:end]
    if not (number or op in "EL") or (op in "ACEML" and not _is_valid(op, payload)):
        raise ProtocolError(f"malformed {op!r} reply")
    return Frame(op, number, payload)


def _is_valid(op: str, payload: bytes) -> bool:
    if op == "A":
        return any(payload[:8])
    if op == "C":
        return payload[0] <= 2
    if op == "E":
        return bool(payload) and payload.isascii()
    if op == "M" or (op == "L" and payload):
        return is_address(payload)
    return True
