"""The rules of `once` and `once_per` (ON, JB), which the blocking and asyncio clients share."""

from __future__ import annotations

import asyncio
import enum
import functools
import inspect
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import asdict, dataclass
from datetime import datetime, tzinfo
from types import FunctionType
from typing import Any, Callable, Generic, NamedTuple, TypedDict, TypeVar

from ._base import BaseTicket, Handle
from ._driver import Driver
from ._frames import CHECKPOINTS, JOBS, MAX_LABEL, MAX_NUMBER, Result
from ._holds import Hold
from ._periods import Period
from ._requests import Acquire, Advance, QueryOutcome
from ._results import (
    DURING_WORK,
    ClockAhead,
    InvalidJob,
    LockLost,
    Loss,
    NotRun,
    TicketingError,
    Timeout,
    Unavailable,
    Unrecorded,
)
from ._runtime import derives_from, log, now
from ._scope import scoped_acquires
from ._state import Blocker, Checkpoint
from ._terms import Duration, Terms, check_grace, seconds, wrong_type

T = TypeVar("T")
K = TypeVar("K", bound=BaseTicket)

MAX_EXPECT_NEXT = 50 * 366 * 86400  # JB-9
EXIT_UNRECORDED = 82  # as in the CLI
STOPPED = b"stopped"  # the reason of work that was told to stop, in every library

NO_WORK = object()
"""Selects the decorator. `None` is refused instead, because it is usually the result of calling the work by mistake."""


class OnceStatus(str, enum.Enum):
    """What a call of `once` or `once_per` did."""

    RAN = "ran"
    """This call ran the work, and the number is recorded."""
    ALREADY_DONE = "already_done"
    """This number or a higher one was already recorded."""
    RUNNING_ELSEWHERE = "running_elsewhere"
    """The lock did not become free within `wait`. The work may still fail there."""


@dataclass(frozen=True)
class OnceResult(Generic[T]):
    """The result of `once` or `once_per`."""

    status: OnceStatus
    number: int
    """The number that this call was for."""
    value: T | None = None
    """The result of the work, if this call ran it."""
    checkpoint: Checkpoint | None = None
    """The key's checkpoint, unless the work is running elsewhere."""
    blocker: Blocker | None = None
    """The holder of the lock, if the work is running elsewhere and a server reported it."""

    def __json__(self) -> dict[str, Any]:
        """Lets Celery store the result of a decorated task."""
        return {
            **vars(self),
            "checkpoint": self.checkpoint and asdict(self.checkpoint),
            "blocker": self.blocker and asdict(self.blocker),
        }


class OnceOptions(TypedDict, total=False):
    wait: Duration
    lease: Duration
    min_work_budget: Duration
    label: str | None
    max_hold: Duration | None
    grace: Duration | None
    at_most_once: bool
    expect_next: Duration | None


class PeriodOptions(OnceOptions, total=False):
    zone: str | tzinfo | None


class Job:
    """The validated arguments of `once` or `once_per`."""

    def __init__(
        self,
        key: str,
        numbering: int | Period,
        *,
        wait: Duration = 0,
        lease: Duration = 30,
        min_work_budget: Duration = 0,
        label: str | None = None,
        max_hold: Duration | None = None,
        grace: Duration | None = None,
        at_most_once: bool = False,
        expect_next: Duration | None = None,
        **others: object,
    ) -> None:
        if not isinstance(key, str) or others.keys() & {"limit", "shared"}:
            raise TypeError("a job needs an exclusive lock on one key; pass a str as key, and omit limit and shared")
        if others:
            raise TypeError(f"unexpected keyword argument {next(iter(others))!r}")
        if not isinstance(at_most_once, bool):
            raise wrong_type("at_most_once", "a bool", at_most_once)
        if not isinstance(numbering, Period):
            if not isinstance(numbering, int) or isinstance(numbering, bool):
                raise wrong_type("number", "an int", numbering)
            if not 1 <= numbering <= MAX_NUMBER:
                raise InvalidJob(f"number is {numbering}; it must be between 1 and 2^53 - 1")
        terms = Terms.check(key, min_work_budget, wait, lease, 1, False, label, True, max_hold)
        self.key = key
        self.numbering = numbering
        self.at_most_once = at_most_once
        self.expect_next = None if expect_next is None else _check_expect_next(expect_next)
        self._terms = terms
        self._grace = check_grace(grace, terms.lease)
        self._wait = wait
        self._label = label
        self._max_hold = max_hold

    def acquires(self) -> Iterator[Acquire]:
        terms = self._terms
        return scoped_acquires(
            self.key,
            terms.budget,
            self._wait,
            terms.lease,
            self._label,
            self._max_hold,
            None,
            False,
            self._grace,
            JOBS if self.expect_next else CHECKPOINTS,
        )


def _check_expect_next(given: Duration) -> int:
    length = seconds("expect_next", given)
    if not 1 <= length <= MAX_EXPECT_NEXT or length % 1:
        raise InvalidJob(f"expect_next is {length!r} s; it must be a whole number of seconds, from 1 s to 50 years")
    return int(length)


class Run:
    """One call of a job. It decides each step, and the client performs the step under the lock.

    The outcome is stored instead of raised, so that the scoped call cannot replace it with `LockLost`.
    """

    def __init__(self, job: Job, at: datetime | float | None) -> None:
        self._job = job
        self._is_sent = False
        self._number = job.numbering.number(at) if isinstance(job.numbering, Period) else job.numbering
        self._checkpoint: Checkpoint | None = None
        self._value: object = None
        self._is_working = False
        self._worker_pid: int | None = None  # the process that started the work
        self._has_finished = False  # the work returned without a signal
        self._outcome: OnceResult[Any] | TicketingError | None = None

    def acquires(self) -> Iterator[Acquire]:
        for acquire in self._job.acquires():
            yield acquire
            self._is_sent |= acquire.attempt > 0

    def blocked(self, error: Timeout) -> OnceResult[Any]:
        """Returns the result for an acquire that timed out, or raises `error` if no holder was the cause."""
        if isinstance(error, Unavailable) or not self._is_sent:
            raise error
        self._outcome = OnceResult(OnceStatus.RUNNING_ELSEWHERE, self._number, blocker=error.blocker)
        return self.result()

    def read(self, ticket: BaseTicket) -> Advance:
        return Advance(ticket._hold, now(), 0, 0, self._due(max(int(time.time()), 0)))

    def is_due(self, ticket: BaseTicket, reply: QueryOutcome) -> bool:
        """Takes the reply to `read`, and returns whether to continue."""
        job = self._job
        if isinstance(reply, TicketingError):
            self._outcome = reply
        elif isinstance(reply, Checkpoint) and reply.number >= self._number:
            if isinstance(job.numbering, Period) and reply.number > job.numbering.highest():
                self._outcome = ClockAhead(job.key, reply)
            else:
                self._outcome = OnceResult(OnceStatus.ALREADY_DONE, self._number, checkpoint=reply)
        return self._outcome is None and _may_start(ticket)

    def claim(self, ticket: BaseTicket) -> Advance | None:
        """Returns the advance that must precede the work, if any (ON-3)."""
        if not self._job.at_most_once:
            return None
        self._outcome = NotRun(self._job.key, self._number)
        return self._advance(ticket._hold, Result.START)

    def is_claimed(self, ticket: BaseTicket, reply: QueryOutcome) -> bool:
        """Takes the reply to `claim`, and returns whether to start the work."""
        if isinstance(reply, Checkpoint) and reply.number >= self._number and reply.token != ticket.token:
            self._outcome = OnceResult(OnceStatus.ALREADY_DONE, self._number, checkpoint=reply)
        elif isinstance(reply, Checkpoint) and reply.number == self._number and _may_start(ticket):
            self._outcome = None
            self._checkpoint = reply
        else:
            self._outcome = NotRun(self._job.key, self._number, _cause(ticket, reply))
        return self._outcome is None

    @contextmanager
    def working(self, ticket: BaseTicket) -> Iterator[None]:
        """Surrounds the work, and reports its failure (JB-6)."""
        hold = ticket._hold
        driver = ticket._engine.driver  # a watcher must not keep the ticket alive

        def tell(loss: Loss | None) -> None:
            # The server's hold outlasts a loss only briefly, if at all, and the work may be slow to stop or may hang.
            if self._is_working and loss is not None:
                self._report(driver, hold, Result.FAILURE, STOPPED)

        self._is_working = True
        self._worker_pid = os.getpid()
        ticket._watch(tell)
        try:
            yield
        except BaseException as error:
            self.fail(ticket, type(error))
            raise
        finally:
            self._is_working = False

    def fail(self, ticket: BaseTicket, kind: type[BaseException]) -> None:
        """Reports that the work raised an exception or was told to stop."""
        driver = ticket._engine.driver
        if driver.is_inherited:  # a child of the work is exiting
            return
        hold = ticket._hold
        hold.time_to_signal(now())  # records a signal or a loss that is due
        lost = hold.work_error()
        self._report(driver, hold, Result.FAILURE, STOPPED if lost or kind is asyncio.CancelledError else _name(kind))
        # An exit or a cancellation usually leaves no traceback. After a loss, the call raises or logs that instead.
        if (not issubclass(kind, Exception) or _is_click_exit(kind)) and not lost:
            effect = "is used up" if self._job.at_most_once else "stays due, so the next call runs the work again"
            log.warning(
                "job %r failed, because its work ended with %s instead of returning; number %d %s",
                self._job.key,
                kind.__name__,
                self._number,
                effect,
            )

    def record(self, ticket: BaseTicket, value: object) -> Advance | None:
        """Takes the result of the work, and returns the advance that must follow it, if any."""
        hold = ticket._hold
        hold.end_grace(now())  # recording may use the whole validity
        self._value = value
        error = hold.work_error()
        if error:
            self.fail(ticket, LockLost)
        if self._checkpoint is None:
            self._has_finished = error is None
            self._outcome = Unrecorded(self._job.key, self._number, error)
            return None if hold.is_signalled else self._advance(hold, Result.SUCCESS)
        if hold.time_to_signal(now()):  # otherwise the signal may have cut the work short
            self._outcome = OnceResult(OnceStatus.RAN, self._number, value, self._checkpoint)
        if error is None:
            self._report(ticket._engine.driver, hold, Result.SUCCESS)
        return None

    def recorded(self, ticket: BaseTicket, reply: QueryOutcome) -> None:
        """Takes the reply to `record`."""
        if isinstance(reply, Checkpoint) and reply.number >= self._number:
            self._outcome = OnceResult(OnceStatus.RAN, self._number, self._value, reply)
            return
        cause = _cause(ticket, reply)
        if self._has_finished and isinstance(cause, LockLost):
            cause.args = (str(cause).replace(DURING_WORK, "before the record was confirmed"),)
        self._outcome = Unrecorded(self._job.key, self._number, cause)

    def _advance(self, hold: Hold, result: Result, reason: bytes = b"", is_best_effort: bool = False) -> Advance:
        at = max(int(time.time()), 0)
        return Advance(hold, now(), self._number, at, self._due(at), result, reason, is_best_effort)

    def _due(self, at: int) -> int:
        return at + self._job.expect_next if self._job.expect_next else 0

    def _report(self, driver: Driver, hold: Hold, result: Result, reason: bytes = b"") -> None:
        """Sends a result in the background, ahead of the release (JB-8)."""
        if self._job.at_most_once and not hold.uses_reports:
            return  # a plain advance has recorded the number, so the run is not started (JB-7)
        report = self._advance(hold, result, reason, is_best_effort=True)
        driver.order(lambda broker, _: broker.report(report))

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Surrounds the scoped call. Once the outcome is known, a lost lock no longer matters."""
        try:
            yield
        except LockLost:
            if self._outcome is None:
                raise
        except BaseException as error:
            if isinstance(self._outcome, (Unrecorded, NotRun)):
                log.warning("%s", self._outcome)  # an interrupt or a cancellation must reach the caller
            may_repeat = not (self._job.at_most_once or isinstance(self._outcome, OnceResult))
            if may_repeat and self._worker_pid == os.getpid():
                _fail_exit(error)
            raise

    def result(self) -> OnceResult[Any]:
        # With `at_most_once`, there is no outcome if the work released the ticket itself.
        result = self._outcome or OnceResult(OnceStatus.RAN, self._number, self._value, self._checkpoint)
        if isinstance(result, TicketingError):
            raise result
        status = result.status.value
        if result.checkpoint and result.checkpoint.number > self._number:  # JB-5
            status += f", because the higher number {result.checkpoint.number} is recorded"
        log.info("job %r, number %d: %s", self._job.key, self._number, status)
        return result


def _fail_exit(error: BaseException) -> None:
    """Replaces the code of a successful exit that has cut a job short.

    An exit from a signal handler or another task stops the event loop, and `asyncio.run` cancels the job while it
    handles that exit. Raising a new exception would then abort the cleanup of the other tasks.
    """
    cause: Any = error.__context__ if isinstance(error, asyncio.CancelledError) else error
    if isinstance(cause, SystemExit) and (cause.code is None or cause.code == 0):
        cause.code = EXIT_UNRECORDED
        cause.args = (EXIT_UNRECORDED,)
    elif _is_click_exit(type(cause)) and not cause.exit_code:
        cause.exit_code = EXIT_UNRECORDED


def _is_click_exit(kind: type) -> bool:
    """Recognizes the exception that Click or Typer turns into `SystemExit` only after the job has ended."""
    return derives_from(kind, "click.exceptions", "Exit") or derives_from(kind, "typer", "Exit")


def _may_start(ticket: BaseTicket) -> bool:
    return ticket._hold.time_to_signal(now()) > 0


def _name(kind: type[BaseException]) -> bytes:
    """Returns an exception's type as a reason. Its text could contain secrets (JB-6)."""
    name = kind.__qualname__
    if kind.__module__ not in ("builtins", "__main__"):
        name = f"{kind.__module__}.{name}"
    return name.encode(errors="replace")[:MAX_LABEL].decode(errors="ignore").encode()


def _cause(ticket: BaseTicket, reply: QueryOutcome) -> TicketingError:
    if isinstance(reply, TicketingError):
        return reply
    return ticket._hold.work_error() or ticket._hold.lost_error(ticket.loss)


def _parameters(function: Callable[..., object]) -> list[inspect.Parameter]:
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):  # an annotation may name what is not defined yet, or only for type checkers
        from annotationlib import Format

        options["annotation_format"] = Format.FORWARDREF
    try:
        return list(inspect.signature(function, **options).parameters.values())
    except ValueError:  # a built-in function may have no signature
        return []


def _is_required(parameter: inspect.Parameter) -> bool:
    is_variadic = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    return parameter.default is parameter.empty and not is_variadic


def _is_method(function: object, receiver: object) -> bool:
    """Returns whether a method of `receiver`, or a class method if that is a class, wraps `function`."""
    owner = receiver if isinstance(receiver, type) else type(receiver)
    members = [member for base in owner.__mro__ for member in vars(base).values()]
    if owner is receiver:
        members = [member.__func__ for member in members if type(member) is classmethod]
    methods = [member for member in members if type(member) is FunctionType]  # `isinstance` would load a lazy proxy
    return any(inspect.unwrap(method, stop=lambda inner: inner is function) is function for method in methods)


class _Work(NamedTuple):
    """What tells one decorated function from another."""

    name: str
    code: object = None  # of a lambda, which has no name of its own
    arguments: object = None  # of a partial

    @classmethod
    def of(cls, function: Callable[..., object]) -> _Work:
        if isinstance(function, functools.partial):
            return cls.of(function.func)._replace(arguments=(function.args, function.keywords))
        qualified = getattr(function, "__qualname__", type(function).__qualname__)
        code = getattr(function, "__code__", None) if qualified.endswith("<lambda>") else None
        return cls(f"{getattr(function, '__module__', None)}.{qualified}", code)


class BaseOnce(Handle, Generic[K]):
    """The part of a job's decorator that the blocking and asyncio clients share."""

    _UNPICKLABLE = "use a module-level decorator"

    def __init__(self, job: Job, at: object) -> None:
        if at is not None:
            raise TypeError("a decorator derives the period at each call; to pass at, also pass work")
        self._job = job
        self._ticket: ContextVar[K] = ContextVar("ticket")
        self._decorated: _Work | None = None

    def _admit(self, function: Callable[..., object]) -> str | None:
        """Refuses a function whose calls may do different work, because one record would stand for all of them.

        Returns the name of its first parameter, if that is `self` or `cls`.
        """
        work = _Work.of(function)
        parameters = _parameters(function)
        receiver = parameters[0].name if parameters and parameters[0].name in ("self", "cls") else None
        for parameter in parameters:
            if parameter.name != receiver and _is_required(parameter):
                raise self._refusal(f"{work.name} takes {parameter.name!r}, so only its first call would run")
        first = self._decorated or work
        if first != work:
            raise self._refusal(f"it decorates both {first.name} and {work.name}, so only one of them would run")
        self._decorated = work
        return receiver

    def _admit_call(
        self, function: object, receiver: str | None, args: tuple[object, ...], kwargs: dict[str, object]
    ) -> None:
        """Refuses a call of the decorated function that passes anything but `self` or `cls`."""
        # A wrapper without `functools.wraps` hides the name of a method's first parameter.
        passes_receiver = bool(args) and (receiver is not None or _is_method(function, args[0]))
        others = args[1:] if passes_receiver else args
        if others or kwargs.keys() - {receiver}:
            raise self._refusal("this call passes arguments, so only the first such call would run")

    def _refusal(self, why: str) -> TypeError:
        key = self._job.key
        call = (
            "once_per({}, period, work, ...)" if isinstance(self._job.numbering, Period) else "once({}, number, work)"
        )
        for_each = call.format(f"f{key + '/{name}'!r}")
        return TypeError(
            f"the decorator of job {key!r} records one run for everything that it wraps, but {why}. Pass the work "
            f"instead: client.{for_each} runs once for each name, and client.{call.format(repr(key))} once in all"
        )

    @property
    def ticket(self) -> K:
        """The ticket of the call that is running, inside a decorated function and the functions that it calls."""
        try:
            return self._ticket.get()
        except LookupError:
            raise RuntimeError(f"no call of job {self._job.key!r} is running in this thread or task") from None

    @contextmanager
    def _providing(self, ticket: K) -> Iterator[None]:
        previous = self._ticket.set(ticket)
        try:
            yield
        finally:
            self._ticket.reset(previous)
