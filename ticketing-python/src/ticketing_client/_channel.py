"""The state of one connection across reconnects: its addresses, TLS, handshake and buffers."""

from __future__ import annotations

import enum
import ssl
from contextlib import suppress
from functools import partial
from typing import Any, Callable, NamedTuple

from ._config import Config
from ._default import default_refusal
from ._frames import BASE, FORWARDED, JOBS, NO_SECRET, RESTRICTED, SHARING, STANDALONE, select, selection
from ._names import Name
from ._probe import Probe
from ._results import WrongService
from ._wire import PROXY_HINT, HandshakeRefusedError, ProtocolError, response, take_line

# How long an unreachable address is tried last, because each attempt can take 3 s (CC-4).
UNREACHED = 30.0
FIRST_BYTE_TIMEOUT = 0.5  # CC-4
MAX_BATCH = 16384  # buffered bytes at which an extended connection stops accepting frames
NO_CHALLENGE = (
    "connected but received no challenge; if the server requires TLS, set tls or tls_ca; "
    "if this is its HTTP or admin port, use its client port"
)
REFUSED = (
    "before any challenge; the server may be at its connection limit, short of memory or shutting down, "
    "or a proxy cannot reach it; see `ticketing status`"
)


class State(enum.Enum):
    WAITING = enum.auto()  # for the reconnect backoff to expire
    CONNECTING = enum.auto()
    GREETING = enum.auto()
    READY = enum.auto()
    DRAINING = enum.auto()  # half-closed, and reading the replies in flight (CA-5)
    CLOSED = enum.auto()


class Kind(enum.Enum):
    LOST = enum.auto()
    HANDSHAKE = enum.auto()
    PROTOCOL = enum.auto()
    AUTH = enum.auto()
    HANDSHAKE_REFUSED = enum.auto()  # AU-4
    WRONG_SERVICE = enum.auto()  # XN-6
    REDIRECTED = enum.auto()
    OVERDUE = enum.auto()
    UNRESPONSIVE = enum.auto()
    STALLED = enum.auto()  # CC-8


class Failure(NamedTuple):
    """The reason a session ended: `kind` controls the retry, and `text` appears in errors and logs."""

    kind: Kind
    text: str


class _Tls:
    """A TLS session over memory buffers."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self.is_established = False
        self._failure: ssl.SSLError | None = None

    def shake_hands(self, data: bytes) -> None:
        """Advances the handshake, and leaves any error to `read`. It can block, because OpenSSL loads CAs on demand."""
        self._incoming.write(data)
        try:
            self._tls.do_handshake()
            self.is_established = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._failure = error

    def read(self, data: bytes) -> tuple[bytes, bool]:
        """Decrypts `data`. Returns the plaintext, and whether the server has sent close_notify."""
        if self.is_established:
            self._incoming.write(data)
        elif self._failure is None:
            self.shake_hands(data)
        plain = bytearray()
        try:
            if self._failure:
                raise self._failure
            if not self.is_established:
                return b"", False
            while chunk := self._tls.read(65536):
                plain += chunk
        except ssl.SSLWantReadError:
            return bytes(plain), False
        except ssl.SSLZeroReturnError:
            pass
        except ssl.SSLCertVerificationError as error:
            raise ProtocolError(f"certificate verification failed: {error.verify_message}") from None
        except ssl.SSLError as error:
            hint = PROXY_HINT if error.reason == "TLSV1_ALERT_DECODE_ERROR" else ""
            raise ProtocolError(f"TLS failed: {error.reason or error}{hint}") from None
        return bytes(plain), True

    def write(self, data: bytes) -> None:
        self._tls.write(data)

    def close(self) -> None:
        """Sends close_notify. Incoming data can still be read."""
        with suppress(ssl.SSLError):
            self._tls.unwrap()

    def take_output(self) -> bytes:
        return self._outgoing.read()


class Channel:
    """Converts between transport bytes and plain text. It knows nothing about requests."""

    def __init__(self, address: str, host: str, port: int, now: float) -> None:
        self.address = address
        self.host = host
        self.port = port
        self.name = Name(host, port)
        self.state = State.WAITING
        self.until: float | None = now  # when the current state times out
        self.session = 0
        self.connected_at = 0.0
        self.ready_at = 0.0
        self.failures = 0
        self.failure: Failure | None = None
        self.secret = b""  # used in the latest handshake
        # The resolved addresses that were tried, least recent first. The last one is in use.
        self.tried: list[tuple[Any, ...]] = []
        self.unreached: dict[tuple[Any, ...], float] = {}  # the time of each address's last failed connect
        self.resolved: list[tuple[Any, ...]] = []
        self._first_byte_timeouts: dict[tuple[Any, ...], float] = {}  # doubled for addresses that stayed silent
        self._peer: tuple[Any, ...] = ()  # the resolved address in use
        self.was_moved = False  # whether the latest redirect was an M
        self._tls: _Tls | None = None
        self.wants_forwarding = False  # XP-4
        self.is_retired = False  # replaced; closes once its requests are answered
        self.clear()

    def clear(self) -> None:
        """Resets the state that belongs to one session."""
        self.input = bytearray()
        self.output = bytearray()
        self.is_full = False  # the last write was partial
        self.is_ended = False  # close_notify was received, possibly before EOF
        self._tls = None
        self.first_byte_until: float | None = None
        self.named_leader: str | None = None  # the last address in an L on this connection
        self.probe = Probe()
        self.features = BASE  # the mask selected in the handshake
        self.is_extended = False
        self.is_forwarded = False
        self.has_frame = False  # an extended reply has shown that the handshake was accepted
        self.step_started_at = 0.0  # of the handshake
        self.is_follower = False  # it redirected a request, or another node was named as the leader
        self.stamp = 0

    def greet(self, now: float, config: Config) -> str | None:
        """Responds to each complete challenge (XN-2, XP-2). Returns the reason if a follower refuses to forward."""
        while (line := take_line(self.input)) is not None:
            if self.is_forwarded and line in (b"Eauth_failed", b"Eno_leader"):
                return line[1:].decode()
            if self.is_forwarded and line in (b"Ebad_request", b"Eline_too_long"):
                raise HandshakeRefusedError
            self._check_service(line, config)
            self.secret = config.secret.value
            if self.wants_forwarding and not self.is_forwarded and select(line, FORWARDED) == FORWARDED:
                self.is_forwarded = True
                self.write(response(self.secret, line, selection(FORWARDED)))
                continue
            self.features = BASE if config.base_protocol else select(line, SHARING | JOBS | RESTRICTED)
            self.is_extended = self.features != BASE
            self.write(response(self.secret, line, selection(self.features)))
            self.state = State.READY
            self.until = None
            self.ready_at = now
            self.failure = None
            self.name.reset_timeout()
            break
        return None

    def _check_service(self, challenge: bytes, config: Config) -> None:
        """Raises `WrongService` if the server's description of itself (XN-5) does not fit the configuration."""
        if len(config.addresses) > 1 and select(challenge, STANDALONE) == STANDALONE:  # XN-6
            raise WrongService(
                f"the server list has several entries, but {self.address} is standalone and shares its locks with no "
                "other server; list one entry, or only the nodes of one cluster"
            )
        if config.is_default and config.secret.value and select(challenge, NO_SECRET) == NO_SECRET:
            raise WrongService(default_refusal("a secret is set that this server does not ask for"))

    def supports(self, features: int) -> bool:
        return self.features & features == features

    def is_unreachable(self, now: float, address: tuple[Any, ...]) -> bool:
        return address in self.unreached and now < self.unreached[address] + UNREACHED

    def expect_first_byte(self, now: float) -> None:
        """Starts the first-byte timeout if the hostname has another address worth trying (CC-4)."""
        timeouts = {address: self._first_byte_timeouts.get(address, FIRST_BYTE_TIMEOUT) for address in self.resolved}
        self._first_byte_timeouts = timeouts
        self._peer = self.tried[-1] if self.tried else ()
        if self._peer in timeouts and any(
            address != self._peer and not self.is_unreachable(now, address) for address in timeouts
        ):
            self.first_byte_until = now + timeouts[self._peer]

    def double_first_byte_timeout(self) -> None:
        self._first_byte_timeouts[self._peer] *= 2

    def secure(self, context: ssl.SSLContext, name: str | None) -> None:
        # Certificates and SNI omit the trailing dot of an absolute name.
        self._tls = _Tls(context, (name or self.host).removesuffix("."))
        self.receive(b"")

    @property
    def is_over(self) -> bool:
        return self.state is State.CLOSED

    @property
    def awaits_challenge(self) -> bool:
        """Whether the link is connecting and no node has sent a challenge yet."""
        return self.state in (State.CONNECTING, State.GREETING) and not self.is_forwarded

    @property
    def is_secure(self) -> bool:
        return self._tls is not None

    @property
    def takes_frames(self) -> bool:
        """Whether a new frame would be written promptly, so that the wait encoded in it is current (CA-3)."""
        has_capacity = len(self.output) < MAX_BATCH if self.is_extended else not self.output
        return self.state is State.READY and has_capacity and not self.is_full

    def handshake_step(self, data: bytes) -> Callable[[], None] | None:
        """Returns the job that processes `data` if it belongs to a TLS handshake. Call `receive(b"")` after the job."""
        if self._tls is None or self._tls.is_established:
            return None
        self._stop_first_byte_timeout()
        return partial(self._tls.shake_hands, data)

    def _stop_first_byte_timeout(self) -> None:
        self.first_byte_until = None
        self._first_byte_timeouts.pop(self._peer, None)

    def receive(self, data: bytes) -> None:
        if data and self.state is State.GREETING:
            self._stop_first_byte_timeout()
        if self._tls is None:
            self.input += data
            return
        plain, self.is_ended = self._tls.read(data)
        self.input += plain
        self.output += self._tls.take_output()

    def write(self, data: bytes) -> None:
        if self._tls is None:
            self.output += data
            return
        self._tls.write(data)
        self.output += self._tls.take_output()

    def farewell(self) -> bytes:
        """Returns the TLS close_notify, or nothing if earlier output is still buffered."""
        if self._tls is None or not self._tls.is_established or self.output:
            return b""
        self._tls.close()
        return self._tls.take_output()
