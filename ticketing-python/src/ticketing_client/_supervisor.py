"""Runs the work of an async scoped call as a task, and cancels that task at most once while the lock is valid.

In the caller's own task, every further cancellation of the caller would interrupt the work's rollback. Work that
outlives its lock loses that protection, because before Python 3.12 `asyncio.wait_for` can swallow a cancellation.
"""

from __future__ import annotations

import asyncio
import math
import weakref
from collections.abc import Awaitable
from contextlib import suppress
from contextvars import ContextVar
from typing import Callable, Generic, TypeVar, cast

from ._base import BaseTicket
from ._internals import has_thread_ended, is_from_anyio, is_shielded, protect_rollback
from ._renewals import ERROR_PAUSE
from ._results import Loss
from ._runtime import LONGEST_SLEEP, log, now, thread_id
from ._scope import Scope

T = TypeVar("T")

ROLLBACK_TIMEOUT = 10.0  # from the end of the lock to the first repeated cancellation
CANCEL_INTERVAL = 1.0
MIN_STOP_TIME = 1.0  # replaces a shorter grace, so that work that stops promptly is never reported
_OVERDUE = "the work has outlived its lock"  # the message of a repeated cancellation
_OVERRUN_AFTER_LOSS = (
    "lock %r (token %d) is lost, but its cancelled work is still running; "
    "from %d s after the loss, it is cancelled every second"
)
_OVERRUN_AFTER_CLOSE = (
    "the client has closed, and the cancelled work under %r (token %d) is still running; "
    "from %d s after its ticket would have expired, it is cancelled every second"
)

# A task that is cancelled while it awaits a thread ends before that thread does.
_UNKNOWN_SHIELD = "this version of anyio does not show whether the cancelled work was shielded"
_BROKEN_SHIELD = "a cancellation interrupted a shielded anyio scope"
_UNPROTECTED = "this event loop's tasks cannot be protected from a second cancellation"


def loop_probe() -> Callable[[], bool]:
    """Returns a thread-safe test of whether the current loop is gone for good. A loop that only stopped may resume."""
    reference = weakref.ref(asyncio.get_running_loop())
    thread = thread_id()

    def is_abandoned() -> bool:
        loop = reference()
        if loop is None or loop.is_closed():
            return True
        return not loop.is_running() and has_thread_ended(thread)

    return is_abandoned


class _Ending(asyncio.Future[None]):
    """What the caller awaits. Like the future of `gather`, it passes a cancellation on and stays pending."""

    def __init__(self, on_cancel: Callable[[object], None]) -> None:
        super().__init__()
        self._on_cancel = weakref.WeakMethod(on_cancel)  # a cycle would keep the work's result alive

    def cancel(self, msg: object = None) -> bool:
        on_cancel = self._on_cancel()
        if self.done() or on_cancel is None:
            return False
        on_cancel(msg)
        return True


class Supervisor(Generic[T]):
    """The task of one scoped call.

    Only the loop and the caller reference it strongly, so the ticket of a discarded loop is collected and expires.
    """

    _task: asyncio.Task[T | None]

    def __init__(self, ticket: BaseTicket, scope: Scope) -> None:
        self._ticket = ticket
        self._scope = scope
        self._loop = asyncio.get_running_loop()
        self._ending = _Ending(self._handle_cancel)
        self._timer: asyncio.TimerHandle | None = None
        self._is_in_work = ContextVar("is_in_work", default=False)  # also in the work's timers and child tasks
        self._has_cancelled = False
        self._stop_by = math.inf  # a grace after the first cancellation
        self._cancel_again_at = math.inf
        self._is_overdue = False  # the work has outlived its lock and its grace
        self._has_work_ended = False
        self.cancellation: asyncio.CancelledError | None = None  # of the caller
        self.interrupt: BaseException | None = None  # a `KeyboardInterrupt` or `SystemExit` of the task

    @property
    def was_cancelled(self) -> bool:
        """Whether a cancellation of the caller may have cut the work short."""
        return self._has_cancelled and self.cancellation is not None

    @property
    def _is_working(self) -> bool:
        return not (self._has_work_ended or self._task.done())

    @property
    def failure(self) -> BaseException | None:
        """The exception of the finished task, other than its cancellation."""
        return self.interrupt or (None if self._task.cancelled() else self._task.exception())

    def result(self) -> T:
        """Returns the result of the finished task, or raises its exception or the caller's cancellation."""
        if error := self.failure or self.cancellation:
            raise error
        return cast(T, self._task.result())

    def note_cancellation(self, message: object = None, *_: object) -> None:
        """Keeps a cancellation for the caller. One from anyio never replaces another, because anyio repeats it."""
        if self.cancellation is None or not is_from_anyio(message):
            self.cancellation = asyncio.CancelledError() if message is None else asyncio.CancelledError(message)

    def end_work(self) -> None:
        """Lets the task finish undisturbed, so that a job can record its number."""
        self._has_work_ended = True

    async def run(self, work: Callable[[], Awaitable[T]]) -> None:
        """Returns once `work` has ended, however often the caller is cancelled."""
        try:
            self._task = self._loop.create_task(self._perform(work))
            self._task.add_done_callback(self._finish)  # a task that is cancelled early never starts
            await self._ending
        except asyncio.CancelledError as error:  # the task had already ended
            self.note_cancellation(*error.args)
        except BaseException:
            if hasattr(self, "_task"):  # the call was interrupted or closed, and its scope releases after the task
                self.note_cancellation()
                self._call_soon(self._cancel)
            raise

    async def _perform(self, work: Callable[[], Awaitable[T]]) -> T | None:
        try:
            try:
                self._is_in_work.set(True)
                task = cast("asyncio.Task[object]", asyncio.current_task())
                self._scope.running = [task]
                self._ticket._begin_work(weakref.ref(task))
                self._watch()
                return await work()
            finally:
                self._ticket._end_work()
        except (KeyboardInterrupt, SystemExit) as error:
            # From a task these would stop the loop, and bypass the caller's handlers.
            self._ticket.drop()
            self.interrupt = error
            return None

    def _watch(self) -> None:
        reference = weakref.ref(self)
        hold = self._ticket._hold

        def tell(loss: object) -> None:
            if not loss:
                return
            if supervisor := reference():
                supervisor._call_soon(supervisor._check)

        self._ticket._engine.direct.defer(lambda broker, at: None if hold.is_released else broker.watch(at, hold, tell))
        self._check_later(hold.time_to_signal(now()))

    def _check(self) -> None:
        """Times the grace on the loop, so that nothing on the I/O thread can delay it."""
        self._check_later(ERROR_PAUSE)  # in case the rest raises an exception
        hold = self._ticket._hold
        at = now()
        left = hold.time_to_signal(at)
        if hold.loss or hold.is_signalled:
            self._cancel()
        # After a close, the rollback has the validity that was left then, although the hold keeps renewing.
        if hold.loss and (hold.loss is not Loss.CLOSED or at >= hold.valid_until):
            self._check_overrun(at)
        # Even after the signal, because the timer keeps the call alive.
        self._check_later(left or min(self._cancel_again_at - at, CANCEL_INTERVAL))

    def _check_overrun(self, at: float) -> None:
        """Reports and cancels work that continues although its lock has gone."""
        self._cancel_again_at = min(self._cancel_again_at, at + ROLLBACK_TIMEOUT)
        is_due = at >= self._cancel_again_at
        if self._is_working and not self._is_overdue and (is_due or at >= self._stop_by):
            self._is_overdue = True
            log.warning(
                _OVERRUN_AFTER_CLOSE if self._ticket._hold.loss is Loss.CLOSED else _OVERRUN_AFTER_LOSS,
                self._ticket.key,
                self._ticket.token,
                ROLLBACK_TIMEOUT,
            )
        if is_due:
            self._cancel_again_at = at + CANCEL_INTERVAL
            self._cancel_overdue()

    def _check_later(self, delay: float) -> None:
        previous = self._timer
        if not self._ending.done():
            self._timer = self._loop.call_later(min(delay, LONGEST_SLEEP), self._check)
        if previous:
            previous.cancel()

    def _call_soon(self, callback: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(callback)

    def _handle_cancel(self, message: object) -> None:
        self.note_cancellation(message)
        if self._task.done():  # an interrupt has hit its callback
            self._finish()
        elif message is _OVERDUE:  # an enclosing call has lost its lock
            self._cancel_overdue()
        elif self._is_working and (self._is_overdue or not self._has_cancelled):
            is_in_shield = is_shielded(self._task)
            if is_from_anyio(message):
                if is_in_shield:
                    return
                if is_in_shield is None:
                    self._ticket._hold.doubts |= {_UNKNOWN_SHIELD}
            elif is_in_shield and message is not None:  # anyio may have changed its message
                self._ticket._hold.doubts |= {_BROKEN_SHIELD}
            if self._is_overdue:
                self._task.cancel()
            else:
                self._cancel()

    def _cancel(self) -> None:
        if self._has_cancelled or self._has_work_ended:
            return
        self._stop_by = now() + max(self._ticket._hold.terms.grace, MIN_STOP_TIME)
        self._has_cancelled = self._task.cancel()
        if self._has_cancelled and not protect_rollback(self._task, self._admits_cancellation):
            self._ticket._hold.doubts |= {_UNPROTECTED}

    def _cancel_overdue(self) -> None:
        if self._is_working and not is_shielded(self._task):
            self._is_overdue = True
            self._has_cancelled = True
            self._task.cancel(_OVERDUE)

    def _admits_cancellation(self, message: object) -> bool:
        """Returns whether a cancellation may interrupt the rollback. The work's own timeouts and scopes always do."""
        return self._is_overdue or self._is_in_work.get() or is_from_anyio(message)

    def _finish(self, _: object = None) -> None:
        if self._timer:
            self._timer.cancel()
        if not self._ending.done():
            self._ending.set_result(None)
