"""What the blocking client and the one for asyncio have in common, which is nearly all."""

from __future__ import annotations

import logging
import os
import ssl
import warnings
import weakref
from pathlib import Path
from typing import Union

from ._broker import Broker
from ._driver import Driver, Question, now
from ._requests import MAX_ID, Acquire, AcquireOutcome, Grant, Tell, check_key, check_token
from ._results import AcquireError, ConfigError, Indeterminate, InsufficientLease, LockLost, Released
from ._wire import parse_address

log = logging.getLogger("ticketing_client")

PathLike = Union[str, "os.PathLike[str]"]


class BaseClient:
    """A client for a standalone server or a cluster.

    Args:
        addresses: The `host:port` of the server, or of every cluster node, including nodes you plan to add.
        secret_file: A file containing the shared secret. One trailing newline is ignored.
        secret: The shared secret, as an alternative to `secret_file`.
        tls: `True` to use TLS with the system's trust roots, or an `ssl.SSLContext` for custom settings.
        tls_ca: A PEM file of CA certificates to trust instead of the system's. Enables TLS.
        max_in_flight: The maximum number of concurrent acquires. Further acquires wait for a slot.
        first_owner: The correlation id of the first acquire. Intended for conformance tests.
    """

    def __init__(
        self,
        *addresses: str,
        secret_file: PathLike | None = None,
        secret: bytes | str = b"",
        tls: bool | ssl.SSLContext = False,
        tls_ca: PathLike | None = None,
        max_in_flight: int = 1024,
        first_owner: int = 1,
    ) -> None:
        if secret_file is not None:
            if secret:
                raise ConfigError("both secret and secret_file are set; pass only one")
            secret = _read_secret(secret_file)
        if max_in_flight < 1:
            raise ConfigError(f"max_in_flight is {max_in_flight}; it must be at least 1")
        if not 1 <= first_owner <= MAX_ID:
            raise ConfigError(f"first_owner is {first_owner}; it must be between 1 and 2^64 - 1")
        if not isinstance(secret, (bytes, str)):
            raise ConfigError(f"secret must be bytes or str, not {type(secret).__name__}")
        if tls_ca is not None:
            if isinstance(tls, ssl.SSLContext):
                raise ConfigError("cannot combine tls_ca with an SSLContext; load the CA into the context")
            tls = ssl.create_default_context(cafile=os.fspath(tls_ca))
        elif tls and not isinstance(tls, ssl.SSLContext):
            tls = ssl.create_default_context()
        broker = Broker(
            now(),
            _check_addresses(addresses),
            secret.encode() if isinstance(secret, str) else secret,
            tls or None,
            max_in_flight,
            first_owner,
        )
        self._driver = Driver(broker)
        self._broker = broker
        # Tickets have their client, so nobody has one any more when this comes.
        weakref.finalize(self, self._driver.order, Broker.close).atexit = False

    @property
    def given_up(self) -> int:
        """The number of background releases that were discarded or timed out, leaving their leases to expire."""
        return self._broker.given_up

    def _cancel(self, acquire: Acquire) -> None:
        self._driver.order(lambda broker, at: broker.cancel(at, acquire))

    def _release(self, key: str, token: int) -> Question[Released]:
        name, number = check_key(key), check_token(token)
        return lambda broker, at, tell: broker.release(at, name, number, tell)


def acquiring(acquire: Acquire) -> Question[AcquireOutcome]:
    return lambda broker, _, tell: broker.acquire(acquire, tell)


def claim(acquire: Acquire, outcome: AcquireOutcome) -> Grant:
    """A last look at the clock, as this thread may have been late (CD-3, CA-7)."""
    if isinstance(outcome, AcquireError):
        # An error that its own traceback knows would keep the caller's frames, with their tickets.
        try:
            raise outcome
        finally:
            del outcome
    is_taken, at = acquire.take(), now()
    left = outcome.valid_until - at
    if not is_taken or at >= acquire.deadline:
        raise Indeterminate
    if left <= 0 or left < acquire.terms.budget:
        raise InsufficientLease(acquire.terms.budget, max(left, 0), outcome.token)
    return outcome


def _check_addresses(addresses: tuple[str, ...]) -> list[tuple[str, str, int]]:
    if not addresses:
        raise ConfigError("no server address; pass at least one host:port")
    found: dict[str, tuple[str, str, int]] = {}
    for address in addresses:
        parsed = parse_address(address)
        if parsed is None:
            raise ConfigError(
                f"the address {address!r} is not host:port (enclose IPv6 literals in brackets; ports are 1 to 65535)"
            )
        # They are told apart as text, without regard to case (CC-2).
        folded = address.lower()
        if folded in found:
            raise ConfigError(f"duplicate address {address!r}; list each node once")
        found[folded] = (folded, *parsed)
    return list(found.values())


def _read_secret(file: PathLike) -> bytes:
    secret = Path(file).read_bytes()
    if secret.endswith(b"\n"):
        secret = secret[:-1]
        if secret.endswith(b"\r"):
            secret = secret[:-1]
    if not secret:
        raise ConfigError(f"secret file {os.fspath(file)!r} is empty; write the server's secret to it")
    return secret


class BaseTicket:
    """A lock that is held."""

    _is_given_back = True  # until it is whole

    def __init__(self, client: BaseClient, grant: Grant) -> None:
        self._client, self._grant = client, grant
        self._outcome: Released | None = None
        self._is_given_back = False

    @property
    def key(self) -> str:
        """The lock's name."""
        return self._grant.key.decode()

    @property
    def token(self) -> int:
        """The fencing token. Pass it to the protected resource, which should then reject lower tokens."""
        return self._grant.token

    def remaining(self) -> float:
        """Returns the remaining validity of the lock in seconds, or 0 if it has expired.

        Validity is measured from just before the request was sent, on a clock that advances during suspend. It
        assumes that client and server clock rates differ by at most 1000 ppm. Check it before each step that needs
        the lock. The process can still be paused after the check; use `token` to guard against that.
        """
        return max(self._grant.valid_until - now(), 0.0)

    def drop(self) -> None:
        """Releases the lock in the background."""
        if not self._is_given_back or self._outcome is Released.UNCONFIRMED:
            grant = self._grant
            self._client._driver.order(lambda broker, at: broker.discard(at, grant.key, grant.token, is_dropped=True))
            self._is_given_back = True  # not before: an interrupt may come at any moment

    def _give_back(self, broker: Broker, at: float, tell: Tell[Released]) -> None:
        """It is one release, however often it is asked for, until it is certain that the hold is over."""

        def end(outcome: Released) -> None:
            if outcome is Released.NOT_HELD and self._outcome is Released.UNCONFIRMED:
                outcome = Released.OVER  # that release may have ended it
            self._outcome = outcome
            tell(outcome)

        self._is_given_back = True
        if self._outcome and self._outcome.is_certain:
            tell(self._outcome)
        else:
            broker.release(at, self._grant.key, self._grant.token, end)

    def _judge(self, outcome: Released, is_failing: bool) -> None:
        """What a block has to know of the lock that it was under."""
        if outcome is Released.NOT_HELD and not is_failing:
            raise LockLost(self.key, self.token)
        if outcome in (Released.NOT_HELD, Released.UNCONFIRMED):
            log.warning("%s, token %d: release returned %s", self.key, self.token, outcome.value)

    def __del__(self) -> None:
        if not self._is_given_back:
            self.drop()
            # This raises where warnings are errors.
            warnings.warn(f"{self!r} was dropped without a release", ResourceWarning, stacklevel=2, source=self)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.key!r}, token {self.token}, {self.remaining():.3f} s left>"
