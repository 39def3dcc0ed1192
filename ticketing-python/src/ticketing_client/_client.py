"""The blocking client."""

from __future__ import annotations

import functools
import math
import threading
import weakref
from collections.abc import Iterator
from datetime import datetime, tzinfo
from types import TracebackType
from typing import TYPE_CHECKING, Any, Callable, TypeVar, cast, overload

from ._base import (
    BRIEF_RELEASE,
    BaseClient,
    BaseTicket,
    acquiring,
    advancing,
    check_budget,
    claim,
    querying,
    refreshing,
    refuse_eventlet,
    unwrap,
)
from ._internals import calling_frame, has_thread_ended
from ._jobs import watch_owner
from ._lazy import check_eager, finish
from ._lock import BaseLock, ExitMethod
from ._once import NO_WORK, BaseOnce, Job, OnceOptions, OnceResult, PeriodOptions, Run
from ._periods import Period
from ._requests import Acquire, Advance, QueryOutcome
from ._results import AcquireError, Closed, Indeterminate, Loss, Rejected, Released, Timeout, Unconfirmed
from ._runtime import Mailbox, active_gevent, now, thread_id
from ._scope import Scope, Stop, scoped_acquires
from ._state import KeyState
from ._statements import WatchedExit
from ._terms import Duration, Keys, Terms, seconds
from ._watch import BaseWatch

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    P = ParamSpec("P")

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


def _current_owner() -> object:
    gevent = active_gevent()
    return weakref.ref(gevent.getcurrent()) if gevent else thread_id()


def _has_finished(owner: Any) -> bool:
    return has_thread_ended(owner) if isinstance(owner, int) else getattr(owner(), "dead", True)


class Client(BaseClient):
    __doc__ = BaseClient.__doc__

    def with_lock(
        self,
        key: Keys,
        work: Callable[[Ticket, threading.Event], T],
        *,
        wait: Duration = 0,
        lease: Duration = 30,
        min_work_budget: Duration = 0,
        label: str | None = None,
        max_hold: Duration | None = None,
        limit: int | None = None,
        shared: bool = False,
        grace: Duration | None = None,
    ) -> T:
        """Holds a lock with automatic renewal while `work(ticket, stop)` runs in this thread, and returns its result.

        `stop` is set when the lock is lost, the grace begins or the client starts to close. It is also set when `work`
        ends, before the release, for any threads that `work` has left behind. If `work` returns futures, the call waits
        for them under the lock. The other options are those of `acquire`, except that a `wait` below 5 s tries once,
        and then queues for the remainder.

        Args:
            grace: How long before the ticket's validity ends to set `stop`, if no renewal is confirmed. It is at most
                half the lease. The default is a tenth of the lease, and at most 5 s.

        Raises:
            AcquireError: The lock was not acquired, and `work` did not run.
            LockLost: The hold ended, or the grace began, before `work` ended. Its `__cause__` is the exception of
                `work`, if any.
            TypeError: `work` returned something that would run without the lock, such as a generator.
        """
        check_eager("work", work)
        acquires = scoped_acquires(key, min_work_budget, wait, lease, label, max_hold, limit, shared, grace)
        with Scope() as scope:
            ticket = self._acquire_any(acquires, scope)
            return ticket._run(lambda stop: finish(work(ticket, stop), scope), scope)

    @overload
    def once(
        self, key: str, number: int, work: Callable[[Ticket, threading.Event], T], **options: Unpack[OnceOptions]
    ) -> OnceResult[T]: ...

    @overload
    def once(self, key: str, number: int, **options: Unpack[OnceOptions]) -> Once: ...

    def once(self, key: str, number: int, work: Any = NO_WORK, **options: Any) -> object:
        """Runs `work(ticket, stop)` as `with_lock` does, unless some client has recorded `number` or a higher one.

        The number, from 1 to 2^53 - 1, is recorded when the work returns. If the work raises or its host dies, the
        next caller runs it. That includes `sys.exit(0)`, whose code therefore becomes 82. With `at_most_once=True` the
        number is recorded first, so a failed run is not repeated and keeps its exit code. The server also records each
        failure, with the exception's type as its reason.

        With `expect_next`, a whole number of seconds, the job is overdue unless it succeeds again within that time.
        The other options are `wait`, `lease`, `min_work_budget`, `max_hold`, `grace` and `label`. Without `work`, this
        returns a decorator for one function, whose calls pass no arguments other than `self` or `cls`.

        Raises:
            AcquireError: The work did not run, and nothing was recorded.
            LockLost: The hold ended before the work could start or finish.
            Unrecorded: The work returned, but the number may not be recorded.
            NotRun: With `at_most_once`, the work did not run, but the number may be recorded.
        """
        job = Job(key, number, **options)
        return Once(self, job) if work is NO_WORK else self._run_once(job, work)

    @overload
    def once_per(
        self,
        key: str,
        period: Duration,
        work: Callable[[Ticket, threading.Event], T],
        *,
        at: datetime | float | None = None,
        **options: Unpack[PeriodOptions],
    ) -> OnceResult[T]: ...

    @overload
    def once_per(self, key: str, period: Duration, **options: Unpack[PeriodOptions]) -> Once: ...

    def once_per(
        self,
        key: str,
        period: Duration,
        work: Any = NO_WORK,
        *,
        at: datetime | float | None = None,
        zone: str | tzinfo | None = None,
        **options: Any,
    ) -> object:
        """Calls `once` with the number of the current period. A decorator derives it at each call.

        The number is the period's start in Unix seconds, plus the zone's UTC offset if the period is over an hour.

        Args:
            period: A whole number of seconds. Periods of up to an hour follow UTC, and longer ones the wall clock.
                Weeks start on Monday.
            at: The scheduled time, for a call that may be late enough to reach the next period. It is a `datetime`,
                which is in `zone` if naive, or seconds since the Unix epoch.
            zone: An IANA name or a `tzinfo`, the same on every host: the scheduler's zone for a cron trigger, and UTC
                for an interval. A period of over an hour requires it, and so does a naive `at`.

        Raises:
            ClockAhead: The checkpoint is in the future: a clock or zone is wrong, or the numbering has changed.
            InvalidJob: The number depends on a zone that is missing or cannot be loaded.
        """
        job = Job(key, Period.check(period, zone), **options)
        return Once(self, job, at) if work is NO_WORK else self._run_once(job, work, at)

    def _run_once(
        self, job: Job, work: Callable[[Ticket, threading.Event], T], at: datetime | float | None = None
    ) -> OnceResult[T]:
        def steps(stop: threading.Event) -> None:
            if not run.is_due(ticket, ticket._advance(run.read(ticket))):
                return
            advance = run.claim(ticket)
            if advance and not run.is_claimed(ticket, ticket._advance(advance)):
                return
            with run.working(ticket):
                value = finish(work(ticket, stop), scope)
            if advance := run.record(ticket, value):
                run.recorded(ticket, ticket._advance(advance))

        check_eager("work", work)
        run = Run(job, at)
        with Scope() as scope:
            try:
                ticket = self._acquire_any(run.acquires(), scope)
            except Timeout as error:
                return run.blocked(error)
            with run.holding():
                ticket._run(steps, scope)
        return run.result()

    def acquire(
        self,
        key: Keys,
        *,
        min_work_budget: Duration,
        wait: Duration = 0,
        lease: Duration = 30,
        response_grace: Duration = 1,
        unless_full: bool = False,
        label: str | None = None,
        auto_renew: bool | None = None,
        max_hold: Duration | None = None,
        renewable: bool = False,
        limit: int | None = None,
        shared: bool = False,
    ) -> Ticket:
        """Acquires a lock and returns its ticket. Durations are seconds or `timedelta`.

        Args:
            key: The lock's name: 1 to 128 bytes of UTF-8 without space, LF or CR. A collection of up to 16 keys
                acquires all of them or none.
            min_work_budget: The minimum lease that must remain when the ticket is returned. It should cover the
                work, expected pauses and the commit.
            wait: The time limit for the whole acquire, up to 65,535. 0 makes a single attempt without queueing.
                Above 255, it needs the extended protocol, and `auto_renew` must not be `False`.
            lease: How long the lock is held unless released or renewed, 1 to 250. On the base protocol, time spent
                waiting counts against the ticket's validity, so choose `lease > wait + min_work_budget` there.
            response_grace: How long to wait for the server's reply after `wait` expires, up to 10. This lets an
                ordinary timeout raise `Timeout` instead of `Indeterminate`.
            unless_full: Raise `ClientCapacity` instead of waiting if `max_in_flight` is reached.
            label: Up to 128 bytes that identify the holder to operators. A renewing ticket defaults to `HOST pid N`.
            auto_renew: Whether to renew the lease in the background until the ticket is released or lost. By default,
                the ticket renews if the server can renew. `True` raises `Unsupported` if it cannot.
            max_hold: The limit on the total hold time, including renewals.
            renewable: Raise `Unsupported` instead of acquiring a lock that `renew` could not extend.
            limit: The maximum number of holders of the key while this one holds it, 1 to 65,535. The default is 1,
                an exclusive lock. If holders have different limits, the lowest applies.
            shared: Acquire the read side of a read-write lock. It is the same as the maximum `limit`.

        Raises:
            AcquireError: No ticket was obtained. The subclass gives the reason.
        """
        ticket = self._acquire(
            Terms.check(
                key,
                min_work_budget,
                wait,
                lease,
                response_grace,
                unless_full,
                label,
                auto_renew,
                max_hold,
                renewable,
                limit,
                shared,
            )
        )
        watch_owner(ticket._hold, ticket._engine.broker.holds)
        return ticket

    def lock(
        self,
        key: Keys,
        *,
        min_work_budget: Duration,
        wait: Duration = 0,
        lease: Duration = 30,
        response_grace: Duration = 1,
        unless_full: bool = False,
        label: str | None = None,
        auto_renew: bool | None = None,
        max_hold: Duration | None = None,
        renewable: bool = False,
        limit: int | None = None,
        shared: bool = False,
    ) -> Lock:
        """Returns a reusable context manager and decorator. Each use calls `acquire` with these arguments."""
        return Lock(
            self,
            Terms.check(
                key,
                min_work_budget,
                wait,
                lease,
                response_grace,
                unless_full,
                label,
                auto_renew,
                max_hold,
                renewable,
                limit,
                shared,
            ),
        )

    def _acquire_any(self, acquires: Iterator[Acquire], scope: Scope) -> Ticket:
        try:
            return self._claim(next(acquires), scope)
        except Timeout as first:
            for acquire in acquires:
                try:
                    return self._claim(acquire, scope)
                except Timeout as later:  # noqa: PERF203
                    if later.blocker and not first.unreached:  # a very short wait learns no blocker (SC-1)
                        raise later from None
            raise

    def _acquire(self, terms: Terms) -> Ticket:
        return self._claim(Acquire(terms, now()))

    def _claim(self, acquire: Acquire, scope: Scope | None = None) -> Ticket:
        refuse_eventlet()
        engine = self._engine
        acquire.default_label = engine.default_label
        try:
            hold = engine.direct.acquire(acquire)
            if hold is None:
                hold = claim(acquire, unwrap(engine.driver.wait(acquiring(acquire), Indeterminate())))
                engine.direct.record(acquire)
            refresh = refreshing(acquire, hold) if scope else None
            if refresh:
                engine.driver.wait(refresh, None)
                check_budget(hold)
            ticket = Ticket(engine, hold, _current_owner())
            if scope:
                scope.ticket = ticket
            return ticket
        except BaseException:
            engine.cancel(acquire)
            raise

    def release(self, key: str, token: int) -> Released:
        """Releases a lock by key and token, even if another client acquired it."""
        return unwrap(self._engine.driver.wait(self._release(key, token), Released.UNCONFIRMED))

    def holders(self, key: str, *, timeout: Duration = 5) -> KeyState:
        """Returns the current holders of a key and the length of its queue, without acquiring it.

        Raises:
            Unavailable: No leader replied within `timeout`.
            Unsupported: The servers do not support sharing and watching.
            Forbidden: The credential does not cover the key.
        """
        engine = self._engine
        query = self._holders_query(key, timeout)
        try:
            return cast(KeyState, unwrap(engine.driver.wait(querying(query), Closed())))
        finally:
            engine.stop(query)

    def watch(self, key: str, *, on_stale: Callable[[AcquireError], object] | None = None) -> Watch:
        """Returns an iterator that yields the key's current state, and then a new state whenever its holders change.

        It may skip intermediate states, but never goes back to an older one and always reaches the latest. It waits
        through failovers and outages, and ends when it or the client is closed. Iteration raises `Unsupported`,
        `Auth` or `Forbidden` if the servers refuse the watch.

        If no leader has confirmed the view for 9 s, the iterating thread or task calls `on_stale(cause)` once, and
        keeps waiting. The next confirmed state is then yielded even if it is unchanged.
        """
        return Watch(self, key, on_stale)

    def close(self) -> None:
        """Stops `with_lock` calls and jobs, waits up to 5 s for releases, and closes.

        Each unreleased ticket then shows `Loss.CLOSED`, but its lock keeps renewing until the ticket is released. A
        fixed lease is left to expire.
        """
        self._finish(releases=False)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self._adopt(_has_finished, _current_owner())
        self._finish(releases=True)

    def _finish(self, releases: bool) -> None:
        try:
            self._engine.driver.wait(self._close(_current_owner(), releases), None)
        finally:
            self._engine.report_holds()


class Ticket(BaseTicket):
    """A held lock. It renews until it is released, unless it was acquired with `auto_renew=False`.

    Release even a lost ticket, because closing the client ends the ticket but not its renewal.
    As a context manager, it releases the lock on exit, and raises `LockLost` if the hold had already ended.
    A garbage-collected ticket stops renewing and expires, with an `UnreleasedTicketWarning`.
    """

    def release(self) -> Released:
        """Releases the lock and returns the outcome within 5 s."""
        try:
            engine = self._engine
            is_first = not self._hold.is_released
            self._invalidate()
            if is_first and self._hold.request_id and not engine.driver.is_inherited:
                outcome = unwrap(engine.direct.release(self._hold))
                if outcome:
                    self._is_given_back = True
                    return self._record(outcome)
            return unwrap(engine.driver.wait(self._give_back, Released.UNCONFIRMED))
        except BaseException:  # an interrupt may have come before the release was sent
            self.drop()
            raise

    def renew(self, lease: Duration | None = None) -> float:
        """Extends the hold to at least `lease` from now, by default the acquire's lease. Returns `remaining()`.

        Raises:
            LockLost: The hold has ended.
            Unconfirmed: No server confirmed the renewal within 5 s. The previous validity still applies.
            StorageFailed: The server cannot write its state. This error is also an `Unconfirmed`.
            Unsupported: The lock was acquired over the base protocol.
        """
        unwrap(self._engine.driver.wait(self._renew(lease), Unconfirmed()))
        return self.remaining()

    def wait_lost(self, timeout: Duration | None = None) -> Loss | None:
        """Waits until the lock is lost and returns the reason, or `None` if it is still held after `timeout`.

        For a released ticket it returns `Loss.NOT_HELD`, so a loop on this method never continues without the lock.
        """
        limit = math.inf if timeout is None else seconds("timeout", timeout)
        ended: Mailbox[Loss | None] = Mailbox()
        try:
            self._watch(ended.put)
            ended.wait(limit)
        finally:
            self._unwatch(ended.put)
        return None if self.remaining() else self.loss or Loss.NOT_HELD

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls `callback(reason)` once, in a new thread or greenlet, if the lock is lost before it is released.

        Any exception is logged. `sys.exit()` exits the program, unless the reason is `Loss.CLOSED`.
        """
        self._on_lost(callback, None)

    def _run(self, work: Callable[[threading.Event], T], scope: Scope) -> T:
        stop = Stop(self._hold)
        try:
            self._begin_work(_current_owner())
            self._watch(lambda _: stop.set())
            result = work(stop)
        except BaseException as error:
            if scope.is_running:  # the wait for a future was interrupted, and the scope releases after it
                stop.set()
            else:
                self._leave(stop, error)
            raise
        self._leave(stop, None)
        return result

    def _advance(self, advance: Advance) -> QueryOutcome:
        return self._engine.driver.wait(advancing(advance), Closed())

    def _leave(self, stop: Stop, error: BaseException | None) -> None:
        with self._reporting_loss(error):
            self._end_work()
            stop.set()
            limit = self._release_wait()
            if limit == math.inf:
                self.release()
            elif limit:
                self._release_briefly()
            else:
                self.drop()

    def _release_briefly(self) -> Released:
        """Releases the lock without waiting out an outage."""
        self._invalidate()
        return unwrap(self._engine.driver.wait(self._give_back, Released.UNCONFIRMED, BRIEF_RELEASE))

    def __enter__(self) -> Ticket:
        self._enter(_current_owner(), self._statement)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._leave_block(kind):
            try:
                outcome = self._release_briefly() if self._is_release_late() else self.release()
                self._judge(outcome, error is not None)
            except Rejected as refusal:
                self._refused(refusal, error is not None)

    if not TYPE_CHECKING:
        __exit__ = WatchedExit(__exit__)


class Watch(BaseWatch):
    """An iterator over the states of a key, created by `Client.watch`. As a context manager, it closes on exit."""

    def __iter__(self) -> Watch:
        return self

    def __next__(self) -> KeyState:
        while not self._is_closed:
            with self._querying() as (engine, query):
                state: KeyState = unwrap(engine.driver.wait(querying(query), Closed()))
                if self._advance(state):
                    return state
            self._report_stale()
        raise StopIteration

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Lock(BaseLock[Ticket]):
    """A reusable, thread-safe context manager and decorator, created by `Client.lock`. It is not reentrant."""

    def __init__(self, client: Client, terms: Terms) -> None:
        super().__init__(terms, _current_owner, _has_finished)
        self._client = client

    def __enter__(self) -> Ticket:
        lookup = self._begin()
        ticket = self._client._acquire(self._terms)
        ticket._enter(_current_owner(), lookup.statement if lookup else None)
        return self._add(ticket, lookup, calling_frame())

    if TYPE_CHECKING:

        def __exit__(
            self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
        ) -> None: ...

    else:
        __exit__ = ExitMethod()

    @staticmethod
    def _exit(
        ticket: Ticket | None,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if ticket:
            Ticket.__exit__(ticket, kind, error, traceback)

    def __call__(self, function: F) -> F:
        """Returns a function that holds the lock during each call of `function`, and while its result completes."""
        check_eager("function", function)

        @functools.wraps(function)
        def locked(*args: Any, **kwargs: Any) -> Any:
            with Scope() as scope, self as ticket:
                scope.ticket = ticket
                try:
                    return finish(function(*args, **kwargs), scope)
                finally:
                    if scope.is_running:  # the wait for a future was interrupted, and the scope releases after it
                        ticket._outlive_block()

        return cast(F, locked)


class Once(BaseOnce[Ticket]):
    """A decorator, created by `Client.once` or `Client.once_per`."""

    def __init__(self, client: Client, job: Job, at: object = None) -> None:
        super().__init__(job, at)
        self._client = client

    def __call__(self, function: Callable[P, T]) -> Callable[P, OnceResult[T]]:
        """Returns a function that calls `function` if the job is due, and returns a `OnceResult`."""
        check_eager("function", function)
        receiver = self._admit(function)

        @functools.wraps(function)
        def job(*args: P.args, **kwargs: P.kwargs) -> OnceResult[T]:
            def work(ticket: Ticket, _: threading.Event) -> T:
                with self._providing(ticket):
                    return function(*args, **kwargs)

            self._admit_call(function, receiver, args, kwargs)
            return self._client._run_once(self._job, work)

        return job
