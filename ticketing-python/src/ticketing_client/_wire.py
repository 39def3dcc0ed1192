"""Encoding and decoding of the base protocol. Ids such as FR-5 are clauses of conformance/SPEC.md."""

from __future__ import annotations

import base64
import hashlib
import re
import struct
from collections.abc import Iterator
from typing import NamedTuple

MAX_FRAME = 192  # FR-5
MAX_KEY = 128  # FI-4
PROXY_HINT = "; a proxy in between may be sending a PROXY header"
_HEADERS = {b"A": 16, b"T": 8, b"B": 8, b"R": 8, b"N": 8, b"M": 0, b"L": 0, b"E": 0}
_REASONS = frozenset(
    (
        b"auth_failed",
        b"bad_op",
        b"bad_request",
        b"line_too_long",
        b"bad_key",
        b"bad_lease",
        b"not_active",
        b"no_leader",
    )
)
_NOT_IN_KEY = re.compile(rb"[ \n\r]")
_CHALLENGE = re.compile(rb"sha256 ([A-Za-z0-9_-]{8,128})")
_ADDRESS = re.compile(r"(\[[0-9A-Fa-f:.]+(?:%[0-9A-Za-z]+)?\]|[^:\[\]\s]+):([0-9]{1,5})")


class ProtocolError(Exception):
    """A protocol violation by the server. It closes the connection (FR-10)."""


class HandshakeRefusedError(ProtocolError):
    """The server refused the response to its challenge as malformed (AU-4), and executed nothing."""

    def __init__(self) -> None:
        super().__init__(
            "the server refused the handshake as malformed; a proxy in between must not send a PROXY header, as "
            "HAProxy's `send-proxy` does"
        )


class Reply(NamedTuple):
    """A frame from a server. `number` is the owner in a reply to an acquire, and the token in one to a release."""

    op: bytes
    number: int
    token: int
    body: bytes


def response(secret: bytes, line: bytes, selection: bytes = b"") -> bytes:
    """Returns the response to a challenge (AU-2). An invalid challenge raises `ProtocolError` (AU-7)."""
    match = _CHALLENGE.fullmatch(line)
    if not match:
        raise ProtocolError("invalid challenge; is this a Ticketing client port?")
    digest = hashlib.sha256(secret + match[1]).digest()
    return base64.urlsafe_b64encode(digest).rstrip(b"=") + selection + b"\n"


def acquire_frame(wait: int, lease: int, owner: int, key: bytes) -> bytes:
    return b"A" + struct.pack(">BBQ", wait, lease, owner) + key + b"\n"


def release_frame(token: int, key: bytes) -> bytes:
    return b"R" + struct.pack(">Q", token) + key + b"\n"


def take_line(buffer: bytearray) -> bytes | None:
    """Removes and returns the first line in `buffer`, if it is complete."""
    end = buffer.find(b"\n")
    if (end if end >= 0 else len(buffer)) > MAX_FRAME:
        raise ProtocolError(f"challenge exceeds {MAX_FRAME} bytes; is this a Ticketing client port?")
    if end < 0:
        return None
    line = bytes(buffer[:end])
    del buffer[: end + 1]
    return line


def take_replies(buffer: bytearray) -> Iterator[Reply]:
    """Removes and yields the complete frames at the start of `buffer`."""
    while True:
        while buffer[:1] == b"\n":  # FR-4
            del buffer[:1]
        if not buffer:
            return
        op = bytes(buffer[:1])
        if op not in _HEADERS:
            raise ProtocolError(f"unknown op {op!r}")
        start = 1 + _HEADERS[op]
        end = buffer.find(b"\n", start)  # FR-2: the binary header may contain LF
        if (end if end >= 0 else len(buffer)) > MAX_FRAME:
            raise ProtocolError(f"frame exceeds {MAX_FRAME} bytes")
        if end < 0:
            return
        header = bytes(buffer[1:start])
        body = bytes(buffer[start:end])
        del buffer[: end + 1]
        yield _reply(op, header, body)


def _reply(op: bytes, header: bytes, body: bytes) -> Reply:
    if op in b"ML":
        if (body or op == b"M") and not is_address(body):
            raise ProtocolError(f"leader address {body!r} is not host:port")
        return Reply(op, 0, 0, body)
    if op == b"E":
        if body not in _REASONS:
            raise ProtocolError(f"unknown error reason {body!r}")
        return Reply(op, 0, 0, body)
    # The last 8 bytes of a header identify the request. In a grant, the token precedes them.
    (number,) = struct.unpack(">Q", header[-8:])
    (token,) = struct.unpack(">Q", header[:8])
    if op == b"A" and not (token and number):
        raise ProtocolError("grant has a zero token or owner")
    return Reply(op, number, token, body)


def is_key(body: bytes) -> bool:
    """Returns whether `body` is a valid key (FI-4)."""
    try:
        body.decode()
    except UnicodeDecodeError:
        return False
    return 1 <= len(body) <= MAX_KEY and not _NOT_IN_KEY.search(body)


def is_address(body: bytes) -> bool:
    try:
        return parse_address(body.decode()) is not None
    except UnicodeDecodeError:
        return False


def parse_address(text: str) -> tuple[str, int] | None:
    """Returns the host and port of `host:port`. An IPv6 literal must be in brackets."""
    match = _ADDRESS.fullmatch(text)
    if not match or not 1 <= int(match[2]) <= 65535:
        return None
    return match[1].strip("[]"), int(match[2])
