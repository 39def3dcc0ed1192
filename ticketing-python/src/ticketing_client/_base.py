"""The client and ticket logic that the blocking and asyncio APIs share."""

from __future__ import annotations

import asyncio
import copy
import itertools
import math
import os
import ssl
import sys
import warnings
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Callable, NoReturn, TypeVar

from ._broker import Broker
from ._callbacks import START_TIMEOUT, LossCallback
from ._closing import close_warnings
from ._config import Config, PathLike, check_addresses, from_environment, load_secret, load_tls
from ._default import UnconfirmedDefault
from ._direct import Direct
from ._driver import Driver, Question
from ._holds import Hold
from ._requests import Acquire, AcquireOutcome, Advance, Query, QueryOutcome, ReleaseOutcome, Tell
from ._results import (
    AcquireError,
    Closed,
    ConfigError,
    Indeterminate,
    InsufficientLease,
    Loss,
    Rejected,
    Released,
    TicketingError,
    UnreleasedTicketWarning,
    Unsupported,
    WrongService,
)
from ._runtime import log, now
from ._statements import Statement
from ._terms import (
    MAX_ID,
    MAX_LEASE,
    Duration,
    check_key,
    check_timeout,
    check_token,
    default_label,
    whole_seconds,
    wrong_type,
)
from ._uwsgi import is_uwsgi_master

T = TypeVar("T")
C = TypeVar("C", bound="BaseClient")
H = TypeVar("H", bound="Handle")

BRIEF_RELEASE = 0.5  # how long a scoped call waits for its release after a signal, and a block after a close


class Handle:
    """An object that stands for live state. Like a function, it is its own copy, and it cannot be pickled."""

    _UNPICKLABLE: str

    def __copy__(self: H) -> H:
        return self

    def __deepcopy__(self: H, memo: object) -> H:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"cannot pickle {type(self).__name__}; {self._UNPICKLABLE}")


def refuse_eventlet() -> None:
    """Each acquire calls this too, because eventlet may patch the process after the client was created."""
    patcher = sys.modules.get("eventlet.patcher")
    if patcher and hasattr(patcher, "is_monkey_patched") and patcher.is_monkey_patched("thread"):
        raise WrongService(
            "eventlet is not supported, because a blocking C call would stop the renewals and lose the lock; "
            "use gevent or threads"
        )


class Engine:
    """A client's broker, I/O thread and connections in one process."""

    def __init__(self, config: Config) -> None:
        config.secret.is_reading = False  # the reading thread does not exist in a forked child
        self.default_label = default_label()
        self.broker = Broker(now(), config)
        self.driver = Driver(self.broker)
        self.direct = Direct(self.driver, self.broker)
        self._closes = itertools.count()
        # Both the client and its tickets reference the engine.
        weakref.finalize(self, self.driver.order, Broker.close).atexit = False

    def cancel(self, acquire: Acquire) -> None:
        self.driver.dispose(lambda broker, at: broker.cancel(at, acquire))

    def stop(self, query: Query) -> None:
        if not query.is_over:
            self.driver.order(lambda broker, _: broker.queries.stop(query))

    def report_holds(self) -> None:
        """Logs the locks that outlast the first close to return. The caller logs them, because it may exit next."""
        if next(self._closes) == 0:
            for warning in close_warnings(now(), self.broker.holds.snapshot()):
                log.warning("%s", warning)


class BaseClient(Handle):
    """A client for a standalone server or a cluster. It is thread-safe, and reconnects in a forked child.

    Args:
        addresses: The `host:port` of the server, or of every cluster node, including nodes you plan to add.
            Lists and comma-separated strings are accepted.
        secret_file: A file containing the shared secret. One trailing newline is ignored. The client rereads
            the file when a server refuses the secret.
        secret: The shared secret, as an alternative to `secret_file`.
        tls: `True` to use TLS with the system's trust roots, or an `ssl.SSLContext` for custom settings.
        tls_ca: A PEM file of CA certificates to trust instead of the system's. Enables TLS.
        tls_name: The name to verify in the server's certificate, instead of the address's host. Enables TLS.
        base_protocol: Use the base protocol even if the server offers the extension.
        max_in_flight: The maximum number of concurrent acquires. Further acquires wait their turn.
        first_owner: The correlation id of the first acquire. Intended for conformance tests.
    """

    _UNPICKLABLE = "create a client in each process, or use a module-level one"

    def __init__(
        self,
        *addresses: str | list[str] | tuple[str, ...],
        secret_file: PathLike | None = None,
        secret: bytes | str = b"",
        tls: bool | ssl.SSLContext = False,
        tls_ca: PathLike | None = None,
        tls_name: str | None = None,
        base_protocol: bool = False,
        max_in_flight: int = 1024,
        first_owner: int = 1,
    ) -> None:
        if not isinstance(max_in_flight, (int, float)):
            raise wrong_type("max_in_flight", "an int", max_in_flight)
        if not isinstance(first_owner, int):
            raise wrong_type("first_owner", "an int", first_owner)
        if not isinstance(base_protocol, bool):
            raise wrong_type("base_protocol", "a bool", base_protocol)
        if max_in_flight < 1:
            raise ConfigError(f"max_in_flight is {max_in_flight}; it must be at least 1")
        if not 1 <= first_owner <= MAX_ID:
            raise ConfigError(f"first_owner is {first_owner}; it must be between 1 and 2^64 - 1")
        self._config = Config(
            check_addresses(addresses),
            load_secret(secret, secret_file),
            load_tls(tls, tls_ca, tls_name),
            tls_name,
            max_in_flight,
            first_owner,
            base_protocol,
            is_default=isinstance(addresses[0], UnconfirmedDefault),
        )
        refuse_eventlet()
        self._is_closed = False
        self._engines = {os.getpid(): Engine(self._config)}
        if is_uwsgi_master():
            self._engine.driver.settle()

    @classmethod
    def from_env(cls: type[C], **options: Any) -> C:
        """Creates a client from the environment variables of the `ticketing` CLI. `options` override them.

        Without `TICKETING_SERVERS`, it uses 127.0.0.1:5225, but raises `ConfigError` at any sign of another server.
        """
        addresses, options = from_environment(options)
        return cls(addresses, **options)

    @property
    def _engine(self) -> Engine:
        pid = os.getpid()
        engine = self._engines.get(pid)
        if engine is None:
            # If threads race here, `setdefault` picks one engine and the finalizer closes the others.
            engine = self._engines.setdefault(pid, Engine(self._config))
            self._engines = {pid: engine}
            if self._is_closed:
                engine.driver.order(Broker.close)
        return engine

    @property
    def given_up(self) -> int:
        """The number of background releases that were discarded or timed out, leaving their leases to expire."""
        return self.releases_overflowed + self.releases_expired

    @property
    def releases_overflowed(self) -> int:
        """The number of background releases that were discarded because 512 were already pending."""
        return self._engine.broker.releases.overflowed

    @property
    def releases_expired(self) -> int:
        """The number of background releases and cancels that no server confirmed in time."""
        return self._engine.broker.releases.expired

    def _release(self, key: str, token: int) -> Question[ReleaseOutcome]:
        name = check_key(key)
        number = check_token(token)
        return lambda broker, at, tell: broker.release(at, name, number, tell)

    @staticmethod
    def _holders_query(key: str, timeout: Duration) -> Query:
        return Query(check_key(key), now(), timeout=check_timeout(timeout))

    def _adopt(self, has_finished: Callable[[Any], bool], caller: object) -> None:
        """Makes the caller the owner of tickets whose thread or task has finished."""
        for hold in self._engine.broker.holds.snapshot():
            if hold.owner and not hold.is_entered and has_finished(hold.owner):
                hold.owner = caller

    def _close(self, caller: object, releases: bool) -> Question[None]:
        """Ends the caller's tickets, which it cannot release while it waits for the client to close.

        Only the end of the client's `with` block `releases` them. Other callers, such as a signal handler or an exit
        handler, may have interrupted their work or left it running.
        """
        self._is_closed = True
        own = [hold for hold in self._engine.broker.holds.snapshot() if hold.owner and hold.owner == caller]
        idle = [hold for hold in own if not hold.is_entered]
        valid = [hold for hold in idle if hold.remaining(now())]
        if valid and releases:
            log.warning("closing the client releases %d lock(s) that the caller still holds", len(valid))
        elif count := sum(not hold.is_renewing for hold in valid):  # `report_holds` logs those that renew
            log.warning(
                "closing the client with %d lock(s) held; they stay held until their leases expire; "
                "use `with` to release a lock when its work ends",
                count,
            )

        def close(broker: Broker, at: float, tell: Tell[None]) -> None:
            broker.end_tickets(at, idle, releases)
            if len(idle) == len(own):
                broker.close(at, tell)
            else:  # the caller has yet to leave its `with` block
                broker.close(at)
                tell(None)

        return close


def unwrap(outcome: T | TicketingError) -> T:
    if isinstance(outcome, TicketingError):
        # Deleting the variable breaks a cycle through the traceback, which would keep the caller's tickets alive.
        try:
            raise outcome
        finally:
            del outcome
    return outcome


def acquiring(acquire: Acquire) -> Question[AcquireOutcome]:
    return lambda broker, _, tell: broker.acquire(acquire, tell)


def querying(query: Query) -> Question[Any]:
    return lambda broker, at, tell: broker.query(at, query, tell)


def advancing(advance: Advance) -> Question[QueryOutcome]:
    return lambda broker, at, tell: broker.advance(at, advance, tell)


def refreshing(acquire: Acquire, hold: Hold) -> Question[object] | None:
    """Returns the renewal that must precede the ticket, if the grant has too little time for its budget and grace."""
    at = now()
    limit = min(hold.refresh_time(at), acquire.deadline - at)
    if limit <= 0:
        return None
    return lambda broker, at, tell: broker.renew(at, hold, hold.terms.lease, tell, limit)


def claim(acquire: Acquire, outcome: Hold) -> Hold:
    """Takes the grant and rechecks its deadline and budget, because this thread may have woken late (CD-3, CA-7)."""
    if not acquire.take() or now() >= acquire.claim_until:
        raise Indeterminate("the grant arrived in time, but the calling thread or event loop was blocked")
    check_budget(outcome)
    return outcome


def check_budget(hold: Hold) -> None:
    left = hold.remaining(now())
    if hold.loss is Loss.CLOSED:
        raise Closed
    if left <= 0 or left < hold.terms.budget:
        raise InsufficientLease(hold.terms.budget, left, hold.token)


class BaseTicket(Handle):
    """A held lock."""

    _is_given_back = True  # so that `__del__` ignores a partly constructed ticket
    _statement: Statement | None = None  # see `WatchedExit`
    _UNPICKLABLE = "pass its key and token instead"

    def __init__(self, engine: Engine, hold: Hold, owner: object) -> None:
        self._engine = engine
        self._hold = hold
        hold.owner = owner
        self._outcome: Released | None = None
        self._has_begun = False  # the work of a scoped call
        self._outlives_block = False
        self._was_revoked = False  # a release found no hold while the ticket would still have been valid
        self._is_given_back = False

    @property
    def key(self) -> str:
        """The lock's name. For a key set, the first of `keys`."""
        return self._hold.key.decode()

    @property
    def keys(self) -> tuple[str, ...]:
        """All keys of the hold, in sorted order."""
        return tuple(key.decode() for key in self._hold.terms.keys)

    @property
    def loss(self) -> Loss | None:
        """Why the lock was lost, or `None` if it is valid or was released in time. Loss is final."""
        self._hold.remaining(now())
        return Loss.NOT_HELD if self._engine.driver.is_inherited else self._hold.loss

    @property
    def renewal_error(self) -> AcquireError | None:
        """The latest refusal of a renewal, such as `Auth` or `Forbidden`. A confirmed renewal resets it to `None`."""
        return copy.copy(self._hold.renewal_error)

    @property
    def token(self) -> int:
        """The fencing token. Pass it to the protected resource, which should then reject lower tokens.

        With a limit above 1, several tokens are valid together: the resource must compare them per `slot`.
        """
        return self._hold.token

    @property
    def slot(self) -> int:
        """The lowest number from 0 that no other holder of the key had at the grant. It is below the limit."""
        return self._hold.slot

    def remaining(self) -> float:
        """Returns the remaining validity of the lock in seconds, or 0 if it was lost or released.

        Validity is measured from just before the request was sent, on a clock that advances during suspend. It
        assumes that client and server clock rates differ by at most 1000 ppm. Check it before each step that needs
        the lock. The process can still be paused after the check; use `token` to guard against that.
        """
        return 0.0 if self._engine.driver.is_inherited else self._hold.remaining(now())

    def drop(self) -> None:
        """Releases the lock in the background."""
        if not self._is_given_back or self._outcome is Released.UNCONFIRMED:
            hold = self._hold
            self._invalidate()
            self._engine.driver.dispose(lambda broker, at: broker.discard(at, hold, is_dropped=True))
            self._is_given_back = True  # set last, so that an interrupted call can be repeated

    def _invalidate(self) -> None:
        self._hold.remaining(now())  # records an expiry that preceded the release
        self._hold.is_released = True

    def _enter(self, owner: object, statement: Statement | None) -> None:
        hold = self._hold
        if hold.is_entered and not hold.is_released:
            raise RuntimeError(f"the ticket for {self.key!r} is already in a `with` block; tickets are not reentrant")
        hold.owner = owner
        hold.is_entered = True
        if statement and statement():  # an earlier statement may have been interrupted before it entered
            hold.statement = statement
        if not self.remaining():  # last, so that a close either prevents the block or sees it
            self.drop()
            raise hold.lost_error(self.loss)

    def _outlive_block(self) -> None:
        """Keeps the lock after its `with` block, until `drop` is called."""
        self._outlives_block = True
        self._hold.is_abandoned = None
        self._hold.statement = None

    def _leave_block(self, kind: type[BaseException] | None) -> bool:
        """Ends a `with` block, and returns whether the caller must still release the lock and wait for that."""
        if self._outlives_block:
            return False
        if kind is GeneratorExit or self._engine.driver.is_inherited:
            self.drop()  # a finalizer may be closing the generator, and can neither block nor await
        elif self._hold.doubts:
            self.drop()  # lets the lease expire
            if kind is None:
                self._check_signal()
        else:
            return not self._is_given_back
        return False

    def _renew(self, lease: Duration | None) -> Question[TicketingError | None]:
        hold = self._hold
        duration = hold.terms.lease if lease is None else whole_seconds("lease", lease, 1, MAX_LEASE)
        if not hold.request_id:
            raise Unsupported
        if not self.remaining():
            raise hold.lost_error(self.loss)
        return lambda broker, at, tell: broker.renew(at, hold, duration, tell)

    def _watch(self, tell: Tell[Loss | None]) -> None:
        hold = self._hold
        self._engine.driver.ask(lambda broker, at, tell: broker.watch(at, hold, tell), tell)

    def _unwatch(self, tell: Tell[Loss | None]) -> None:
        hold = self._hold
        self._engine.driver.order(lambda *_: hold.watchers.remove(tell) if tell in hold.watchers else None)

    def _on_lost(self, callback: Callable[[Loss], object], loop: asyncio.AbstractEventLoop | None) -> None:
        driver = self._engine.driver
        call = LossCallback(self._hold, callback, loop, driver.workers)

        def tell(loss: Loss | None) -> None:
            if loss:
                driver.check_later(START_TIMEOUT, call.delay_warning)
                call.start(loss)  # last, because a watcher that raises is called again

        self._watch(tell)

    def _give_back(self, broker: Broker, at: float, tell: Tell[ReleaseOutcome]) -> None:
        """Starts or joins the ticket's release, or repeats its outcome once the hold has certainly ended."""

        self._is_given_back = True
        if self._outcome and self._outcome.is_certain:
            tell(self._outcome)
        else:
            broker.release(at, self._hold.key, self._hold.token, self._recording(tell))

    def _recording(self, tell: Tell[ReleaseOutcome]) -> Tell[ReleaseOutcome]:
        def end(outcome: ReleaseOutcome) -> None:
            if self._outcome and self._outcome.is_certain:
                outcome = self._outcome
            elif outcome is Released.NOT_HELD and self._outcome is Released.UNCONFIRMED:
                outcome = Released.OVER  # the earlier, unconfirmed release may have ended the hold
            tell(self._record(outcome) if isinstance(outcome, Released) else outcome)

        return end

    def _record(self, outcome: Released) -> Released:
        """Stores and returns the outcome of the release. After a loss, an unanswered attempt is no sign of success."""
        is_lost = outcome is Released.OVER and self._hold.loss not in (None, Loss.CLOSED)
        self._was_revoked |= outcome is Released.NOT_HELD and now() < self._hold.valid_until
        self._outcome = Released.NOT_HELD if is_lost else outcome
        return self._outcome

    def _begin_work(self, owner: object) -> None:
        """Starts the work budget of a scoped call. Raises `LockLost` instead if the work would be signalled already."""
        self._enter(owner, None)
        self._hold.budget_until = now() + self._hold.terms.budget
        self._check_signal()
        self._has_begun = True

    def _check_signal(self) -> None:
        """Raises `LockLost` if a scoped call's work must stop."""
        self._hold.time_to_signal(now())
        if error := self._hold.work_error():
            raise error

    def _end_work(self) -> None:
        """Ends the validity of a scoped call's ticket, so that a later loss does not affect the work."""
        self._hold.end_grace(now())
        self._invalidate()

    def _is_release_late(self) -> bool:
        """Returns whether the client is closing or closed, and stays connected for the release of this lost ticket."""
        return self._hold.is_kept or (self._engine.broker.is_closing and self._hold.outlasts_ticket(now()))

    def _release_wait(self) -> float:
        """Returns how long a scoped call waits for its release, which then continues in the background.

        After a signal, the outcome changes nothing and no server may be reachable, but the process may exit next.
        """
        if self._hold.doubts or (self.loss in (Loss.NOT_HELD, Loss.CLOSED) and not self._is_release_late()):
            return 0.0
        return BRIEF_RELEASE if self.loss or self._hold.is_signalled else math.inf

    @contextmanager
    def _reporting_loss(self, error: BaseException | None) -> Iterator[None]:
        """Surrounds a scoped call's release, and raises `LockLost` if the work was signalled or the hold revoked."""
        try:
            yield
        except Rejected as refusal:
            log.warning("cannot release %r (token %d): %s", self.key, self.token, refusal)
        lost = self._hold.lost_error(Loss.NOT_HELD) if self._was_revoked else None
        lost = self._hold.work_error() or lost
        if lost:
            if error is None or isinstance(error, Exception):
                raise lost from (error if self._has_begun else None)
            log.warning("%s", lost)  # an interrupt, an exit or a cancellation must reach the caller

    def _refused(self, error: Rejected, is_failing: bool) -> None:
        """Handles a refused release at the end of a block, without hiding a loss or the block's own exception."""
        if not (self._hold.loss or is_failing):
            raise error
        log.warning("cannot release %r (token %d): %s", self.key, self.token, error)
        self._judge(Released.UNCONFIRMED, is_failing)

    def _judge(self, outcome: Released, is_failing: bool) -> None:
        """Raises `LockLost` if the lock was lost during a block, or logs the loss if the block has raised."""
        loss = self._hold.loss
        if outcome is Released.RELEASED and loss is Loss.EXPIRED and not self._hold.is_renewing:
            return  # the server confirmed that the hold outlasted the client's conservative estimate
        if (loss or self._was_revoked) and not is_failing:
            raise self._hold.lost_error(loss or Loss.NOT_HELD)
        if loss or self._was_revoked or outcome is Released.UNCONFIRMED:
            lost = f"; the lock was lost ({loss.value})" if loss else ""
            log.warning("%s, token %d: release returned %s%s", self.key, self.token, outcome.value, lost)

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        if self._is_given_back or is_finalizing():
            return
        hold = self._hold
        was_valid = self.remaining() > 0
        was_kept = hold.is_kept and not self._engine.driver.is_inherited  # a close ends the ticket but not its renewal
        self._engine.broker.holds.remove(hold)  # immediately, so that closing the client does not release it
        self._engine.driver.order(lambda *_: hold.lose(Loss.EXPIRED))  # stops the renewals, and tells the watchers
        if (was_valid or was_kept) and not hold.terms.is_scoped:
            # The text is constant so that Python shows it once per call site. This raises where warnings are errors.
            message = "a ticket was garbage-collected, so its lock is left to expire; use `with client.acquire(...):`"
            warnings.warn(message, UnreleasedTicketWarning, stacklevel=2)

    def __repr__(self) -> str:
        slot = f", slot {self.slot}" if self._hold.terms.limit > 1 else ""
        return f"<{type(self).__name__} {self.key!r}, token {self.token}{slot}, {self.remaining():.3f} s left>"
