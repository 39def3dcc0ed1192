"""The client for asyncio."""

from __future__ import annotations

import asyncio
import functools
import inspect
import math
import weakref
from collections.abc import Awaitable, Coroutine, Generator, Iterator
from contextlib import suppress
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
from ._broker import Broker
from ._client import Client, Ticket
from ._direct import Direct
from ._driver import Driver, Question
from ._holds import Hold
from ._internals import calling_frame
from ._jobs import watch_owner
from ._lazy import finish_async, outlast
from ._lock import BaseLock, ExitMethod
from ._once import NO_WORK, BaseOnce, Job, OnceOptions, OnceResult, PeriodOptions, Run
from ._periods import Period
from ._reader import Reader
from ._requests import Acquire, Advance, QueryOutcome, Tell
from ._results import AcquireError, Loss, Rejected, Released, TicketingError, Timeout
from ._runtime import now
from ._scope import Scope, scoped_acquires
from ._state import KeyState
from ._statements import Statement, WatchedExit
from ._supervisor import Supervisor, loop_probe
from ._terms import Duration, Keys, Terms, seconds, wrong_type
from ._uwsgi import is_uwsgi_master
from ._watch import BaseWatch

if TYPE_CHECKING:
    from typing_extensions import ParamSpec, Unpack

    P = ParamSpec("P")

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])


def _current_owner() -> object:
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no running event loop
        return None
    return weakref.ref(task) if task else None


def _has_finished(owner: Any) -> bool:
    task = owner()
    return task is None or task.done()


def _is_stranded(owner: Any, is_loop_gone: Callable[[], bool]) -> bool:
    """Returns whether a task can never resume, because its event loop went away first."""
    task = owner() if owner else None
    return task is not None and not task.done() and is_loop_gone()


def _promise(raises: bool = True, driver: Driver | None = None) -> tuple[asyncio.Future[Any], Tell[Any]]:
    """Returns a future and a thread-safe function that completes it.

    Unless it `raises`, an error is its result. With a `driver`, the result may wait for others of the same step.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[Any] = loop.create_future()

    def hear(outcome: object) -> None:
        if future.done():
            return
        if raises and isinstance(outcome, TicketingError):
            future.set_exception(outcome)
        else:
            future.set_result(outcome)

    def tell(outcome: object) -> None:
        if driver:
            driver.reply(loop, (hear, outcome))
            return
        with suppress(RuntimeError):  # the loop is closed, so no task is waiting
            loop.call_soon_threadsafe(hear, outcome)

    return future, tell


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


def _ask(driver: Driver, question: Question[T | TicketingError]) -> asyncio.Future[T]:
    future, tell = _promise(driver=driver)
    if is_uwsgi_master():
        future.add_done_callback(lambda _: driver.settle())
    driver.ask(question, tell)
    return future


async def _acquire_directly(direct: Direct, acquire: Acquire) -> Hold | None:
    """Returns the hold, or `None` if the broker must continue."""
    outcome, tell = _promise(raises=False)
    exchange = direct.start_acquire(acquire, tell)
    if exchange is None:
        return None
    loop = outcome.get_loop()
    ready = loop.create_future()
    outcome.add_done_callback(lambda _: _wake(ready))

    def read() -> None:
        if exchange:
            direct.read(exchange)
            _wake(ready)

    try:
        if not Reader.call(loop, exchange.connection, read):
            direct.delegate()
        await ready
        # The task takes the reply, not the callback, so that a loop that stops in between leaves no grant unclaimed.
        if frame := direct.take(exchange, "ATB"):
            return direct.conclude_acquire(acquire, exchange.connection, frame)
        return claim(acquire, unwrap(await outcome))
    finally:
        exchange = None
        del outcome, tell  # an error would form a cycle through them, which keeps the caller's tickets alive


class AsyncClient(BaseClient):
    __doc__ = BaseClient.__doc__

    async def with_lock(
        self,
        key: Keys,
        work: Callable[[AsyncTicket], Awaitable[T]],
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
        """Holds a lock with automatic renewal while `await work(ticket)` runs as a task, and returns its result.

        The task is cancelled once when the lock is lost, the grace begins, the client starts to close or this call is
        cancelled. The lock is released only after the task has finished. Tasks that `work` returns are part of
        it. Other tasks that it starts are not cancelled, and should stop when `ticket.wait_lost()` returns, which it
        also does on release. The options are those of `Client.with_lock`.

        If the task outlives its lock and its grace, the client logs a warning and lets further cancellations through.
        From 10 s after the lock has gone, it cancels the task every second, except inside a shielded anyio scope.

        Raises:
            AcquireError: The lock was not acquired, and `work` did not run.
            LockLost: The hold ended, or the grace began, before `work` ended. Its `__cause__` is the exception of
                `work`, if any.
        """

        async def run() -> T:
            return cast("T", await finish_async(work(ticket), scope))

        if not callable(work):
            raise wrong_type("work", "callable", work)
        acquires = scoped_acquires(key, min_work_budget, wait, lease, label, max_hold, limit, shared, grace)
        with Scope() as scope:
            ticket = await self._acquire_any(acquires, scope)
            supervisor: Supervisor[T] = Supervisor(ticket, scope)
            return await ticket._run(run, supervisor)

    @overload
    def once(
        self, key: str, number: int, work: Callable[[AsyncTicket], Awaitable[T]], **options: Unpack[OnceOptions]
    ) -> Coroutine[Any, Any, OnceResult[T]]: ...

    @overload
    def once(self, key: str, number: int, **options: Unpack[OnceOptions]) -> AsyncOnce: ...

    def once(self, key: str, number: int, work: Any = NO_WORK, **options: Any) -> object:
        """Like `Client.once`, but runs `await work(ticket)` as `with_lock` does.

        Work that is cancelled is not recorded, even if it returns. If the call is cancelled after the work has
        returned, it records the number before it raises `CancelledError`.
        """
        job = Job(key, number, **options)
        return AsyncOnce(self, job) if work is NO_WORK else self._run_once(job, work)

    @overload
    def once_per(
        self,
        key: str,
        period: Duration,
        work: Callable[[AsyncTicket], Awaitable[T]],
        *,
        at: datetime | float | None = None,
        **options: Unpack[PeriodOptions],
    ) -> Coroutine[Any, Any, OnceResult[T]]: ...

    @overload
    def once_per(self, key: str, period: Duration, **options: Unpack[PeriodOptions]) -> AsyncOnce: ...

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
        """Like `Client.once_per`, but runs `await work(ticket)` as `once` does."""
        job = Job(key, Period.check(period, zone), **options)
        return AsyncOnce(self, job, at) if work is NO_WORK else self._run_once(job, work, at)

    async def _run_once(
        self, job: Job, work: Callable[[AsyncTicket], Awaitable[T]], at: datetime | float | None = None
    ) -> OnceResult[T]:
        async def steps() -> None:
            if not run.is_due(ticket, await ticket._advance(run.read(ticket))):
                return
            advance = run.claim(ticket)
            if advance and not run.is_claimed(ticket, await ticket._advance(advance)):
                return
            with run.working(ticket):
                value = await finish_async(work(ticket), scope)
            supervisor.end_work()
            if supervisor.was_cancelled:
                run.fail(ticket, asyncio.CancelledError)
            elif advance := run.record(ticket, value):
                run.recorded(ticket, await outlast(ticket._advance(advance)))

        if not callable(work):
            raise wrong_type("work", "callable", work)
        run = Run(job, at)
        with Scope() as scope:
            try:
                ticket = await self._acquire_any(run.acquires(), scope)
            except Timeout as error:
                return run.blocked(error)
            supervisor: Supervisor[None] = Supervisor(ticket, scope)
            with run.holding():
                await ticket._run(steps, supervisor)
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
    ) -> Acquiring:
        check = functools.partial(
            Terms.check,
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
        use = _Use()
        return Acquiring(self._acquire(check, _current_owner(), use), use)

    acquire.__doc__ = Client.acquire.__doc__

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
    ) -> AsyncLock:
        """Returns a reusable async context manager and decorator. Each use calls `acquire` with these arguments."""
        return AsyncLock(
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

    async def _acquire_any(self, acquires: Iterator[Acquire], scope: Scope) -> AsyncTicket:
        try:
            return await self._claim(next(acquires), _current_owner(), scope)
        except Timeout as first:
            for acquire in acquires:
                try:
                    return await self._claim(acquire, _current_owner(), scope)
                except Timeout as later:  # noqa: PERF203
                    if later.blocker and not first.unreached:  # a very short wait learns no blocker (SC-1)
                        raise later from None
            raise

    async def _acquire(self, check: Callable[[], Terms], owner: object, use: _Use | None = None) -> AsyncTicket:
        ticket = await self._claim(Acquire(check(), now()), owner)
        if use and not use.is_block:
            watch_owner(ticket._hold, ticket._engine.broker.holds)
        return ticket

    async def _claim(self, acquire: Acquire, owner: object, scope: Scope | None = None) -> AsyncTicket:
        refuse_eventlet()
        engine = self._engine
        acquire.default_label = engine.default_label
        if scope:
            acquire.is_abandoned = loop_probe()
        try:
            hold = await _acquire_directly(engine.direct, acquire) if engine.direct.admits_exchange() else None
            if hold is None:
                hold = claim(acquire, await _ask(engine.driver, acquiring(acquire)))
                engine.direct.record(acquire)
            refresh = refreshing(acquire, hold) if scope else None
            if refresh:
                ended, tell = _promise(raises=False)
                engine.driver.ask(refresh, tell)
                await ended
                check_budget(hold)
            ticket = AsyncTicket(engine, hold, owner)
            if scope:
                scope.ticket = ticket
            return ticket
        except BaseException:
            engine.cancel(acquire)
            raise

    def release(self, key: str, token: int) -> asyncio.Future[Released]:
        """Releases a lock by key and token, even if another client acquired it."""
        return _ask(self._engine.driver, self._release(key, token))

    async def holders(self, key: str, *, timeout: Duration = 5) -> KeyState:
        engine = self._engine
        query = self._holders_query(key, timeout)
        try:
            return cast(KeyState, await _ask(engine.driver, querying(query)))
        finally:
            engine.stop(query)

    holders.__doc__ = Client.holders.__doc__

    def watch(self, key: str, *, on_stale: Callable[[AcquireError], object] | None = None) -> AsyncWatch:
        return AsyncWatch(self, key, on_stale)

    watch.__doc__ = Client.watch.__doc__

    async def close(self) -> None:
        await self._finish(releases=False)

    close.__doc__ = Client.close.__doc__

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is GeneratorExit:
            self._engine.driver.order(Broker.close)  # a finalizer cannot await
            self._engine.report_holds()
        else:
            self._adopt(_has_finished, _current_owner())
            await self._finish(releases=True)

    async def _finish(self, releases: bool) -> None:
        try:
            await _ask(self._engine.driver, self._close(_current_owner(), releases))
        finally:  # the close cancels scoped work that awaits it
            self._engine.report_holds()


class AsyncTicket(BaseTicket):
    """A held lock. It renews until it is released, unless it was acquired with `auto_renew=False`.

    Release even a lost ticket, because closing the client ends the ticket but not its renewal.
    As a context manager, it releases the lock on exit, and raises `LockLost` if the hold had already ended.
    A garbage-collected ticket stops renewing and expires, with an `UnreleasedTicketWarning`.
    """

    def release(self) -> asyncio.Future[Released]:
        """Starts releasing the lock immediately. The returned future resolves to the outcome within 5 s."""
        engine = self._engine
        self._invalidate()
        is_direct = not self._is_given_back and self._hold.request_id and engine.direct.admits_exchange()
        outcome = self._release_directly(engine.direct) if is_direct and not engine.driver.is_inherited else None
        return outcome or _ask(engine.driver, self._give_back)

    def _release_directly(self, direct: Direct) -> asyncio.Future[Released] | None:
        outcome, tell = _promise()
        exchange = direct.start_release(self._hold, self._recording(tell))
        if exchange is None:
            return None
        self._is_given_back = True

        def read() -> None:
            if frame := direct.take(exchange, "RN"):
                released = self._record(direct.conclude_release(self._hold, exchange.connection, frame))
                if not outcome.done():
                    outcome.set_result(released)

        if not Reader.call(outcome.get_loop(), exchange.connection, read):
            direct.delegate()
        return outcome

    async def renew(self, lease: Duration | None = None) -> float:
        await _ask(self._engine.driver, self._renew(lease))
        return self.remaining()

    renew.__doc__ = Ticket.renew.__doc__

    async def wait_lost(self, timeout: Duration | None = None) -> Loss | None:
        limit = None if timeout is None else seconds("timeout", timeout)
        ended, tell = _promise()
        try:
            self._watch(tell)
            await asyncio.wait([ended], timeout=limit)
        finally:
            self._unwatch(tell)
        return None if self.remaining() else self.loss or Loss.NOT_HELD

    wait_lost.__doc__ = Ticket.wait_lost.__doc__

    def on_lost(self, callback: Callable[[Loss], object]) -> None:
        """Calls `callback(reason)` once, on the current event loop, if the lock is lost before it is released.

        A coroutine runs as a task. An exception, a cancellation or a loop that does not run the callback is logged.
        """
        self._on_lost(callback, asyncio.get_running_loop())

    def _advance(self, advance: Advance) -> asyncio.Future[QueryOutcome]:
        reply, tell = _promise(raises=False)

        def tell_twice(outcome: QueryOutcome) -> None:
            # An interrupt can abort one callback of the loop, and no cancellation ends the wait for a job's record.
            tell(outcome)
            tell(outcome)

        self._engine.driver.ask(advancing(advance), tell_twice)
        return reply

    async def _run(self, work: Callable[[], Awaitable[T]], supervisor: Supervisor[T]) -> T:
        await supervisor.run(work)
        with self._reporting_loss(supervisor.failure or supervisor.cancellation):
            if not supervisor.interrupt:
                try:
                    await self._release_after_work()
                except asyncio.CancelledError as error:  # the release continues in the background
                    if supervisor.cancellation is None:
                        raise error from supervisor.failure
                    supervisor.note_cancellation(*error.args)  # a repeat must not hide the error of the rollback
        return supervisor.result()

    async def _release_after_work(self) -> None:
        limit = self._release_wait()
        if limit == math.inf:
            await self.release()
        elif limit:
            await self._release_briefly()
        else:
            self.drop()

    async def _release_briefly(self) -> Released:
        """Releases the lock without waiting out an outage."""
        self._invalidate()
        outcome, tell = _promise(raises=False)
        self._engine.driver.ask(self._give_back, tell)
        await asyncio.wait([outcome], timeout=BRIEF_RELEASE)
        return unwrap(outcome.result()) if outcome.done() else Released.UNCONFIRMED

    def _enter_task(self, statement: Statement | None) -> None:
        owner = _current_owner()
        self._enter(owner, statement)
        self._hold.is_abandoned = functools.partial(_is_stranded, owner, loop_probe())

    async def __aenter__(self) -> AsyncTicket:
        self._enter_task(self._statement)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._leave_block(kind):
            try:
                outcome = await (self._release_briefly() if self._is_release_late() else self.release())
                self._judge(outcome, error is not None)
            except Rejected as refusal:
                self._refused(refusal, error is not None)

    if not TYPE_CHECKING:
        __aexit__ = WatchedExit(__aexit__)


class _Use:
    """Tells an acquire how its caller uses it, which is known only when it starts."""

    is_block = False


class Acquiring(Coroutine[Any, Any, AsyncTicket]):
    """A pending acquire, for use with `await` or `async with`. If it is cancelled, any late grant is released."""

    def __init__(self, acquiring: Coroutine[Any, Any, AsyncTicket], use: _Use) -> None:
        self._acquiring = acquiring
        self._use = use
        self._ticket: AsyncTicket | None = None
        self._statement: Statement | None = None  # see `WatchedExit`

    def __await__(self) -> Generator[Any, Any, AsyncTicket]:
        return self._acquiring.__await__()

    def send(self, value: Any) -> Any:
        return self._acquiring.send(value)

    def throw(self, *error: Any) -> Any:
        return self._acquiring.throw(*error)

    def close(self) -> None:
        self._acquiring.close()

    async def __aenter__(self) -> AsyncTicket:
        self._use.is_block = True
        self._ticket = await self._acquiring
        self._ticket._enter_task(self._statement)
        return self._ticket

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._ticket:
            await AsyncTicket.__aexit__(self._ticket, kind, error, traceback)

    if not TYPE_CHECKING:
        __aexit__ = WatchedExit(__aexit__)


class AsyncWatch(BaseWatch):
    """An async iterator over the states of a key, created by `AsyncClient.watch`.

    Cancelling a wait for the next state loses nothing. As an async context manager, it closes on exit.
    """

    def __aiter__(self) -> AsyncWatch:
        return self

    async def __anext__(self) -> KeyState:
        while not self._is_closed:
            with self._querying() as (engine, query):
                state: KeyState = await _ask(engine.driver, querying(query))
                if self._advance(state):
                    return state
            reporting = self._report_stale()
            if inspect.isawaitable(reporting):
                await reporting
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """Calls `close`, for use with `contextlib.aclosing`."""
        self.close()

    async def __aenter__(self) -> AsyncWatch:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class AsyncLock(BaseLock[AsyncTicket]):
    """A reusable async context manager and decorator, created by `AsyncClient.lock`. It is not reentrant."""

    def __init__(self, client: AsyncClient, terms: Terms) -> None:
        super().__init__(terms, _current_owner, _has_finished)
        self._client = client

    async def __aenter__(self) -> AsyncTicket:
        lookup = self._begin()
        frame = calling_frame()
        ticket = await self._client._acquire(lambda: self._terms, _current_owner())
        ticket._enter_task(lookup.statement if lookup else None)
        return self._add(ticket, lookup, frame)

    if TYPE_CHECKING:

        async def __aexit__(
            self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
        ) -> None: ...

    else:
        __aexit__ = ExitMethod()

    @staticmethod
    async def _exit(
        ticket: AsyncTicket | None,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if ticket:
            await AsyncTicket.__aexit__(ticket, kind, error, traceback)

    def __call__(self, function: F) -> F:
        """Returns a coroutine function that holds the lock during each call, and while the call's result completes."""
        if not inspect.iscoroutinefunction(function):
            raise TypeError("function must be an `async def` without `yield`; use Client.lock for regular functions")

        @functools.wraps(function)
        async def locked(*args: Any, **kwargs: Any) -> Any:
            scope = Scope()
            async with self as scope.ticket:
                return await finish_async(function(*args, **kwargs), scope)

        return cast(F, locked)


class AsyncOnce(BaseOnce[AsyncTicket]):
    """A decorator, created by `AsyncClient.once` or `AsyncClient.once_per`."""

    def __init__(self, client: AsyncClient, job: Job, at: object = None) -> None:
        super().__init__(job, at)
        self._client = client

    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, T]]
    ) -> Callable[P, Coroutine[Any, Any, OnceResult[T]]]:
        """Returns a coroutine function that calls `function` if the job is due, and returns a `OnceResult`."""
        if not inspect.iscoroutinefunction(function):
            raise TypeError("function must be an `async def` without `yield`; use Client for regular functions")
        receiver = self._admit(function)

        @functools.wraps(function)
        async def job(*args: P.args, **kwargs: P.kwargs) -> OnceResult[T]:
            async def work(ticket: AsyncTicket) -> T:
                with self._providing(ticket):
                    return await function(*args, **kwargs)

            self._admit_call(function, receiver, args, kwargs)
            return await self._client._run_once(self._job, work)

        return job
