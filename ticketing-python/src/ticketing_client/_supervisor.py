"""Runs the work of an async scoped call as a task, and cancels that task at most once.

In the caller's own task, every further cancellation of the caller would interrupt the work's rollback.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable
from contextlib import suppress
from contextvars import ContextVar
from typing import Callable, Generic, TypeVar, cast

from ._base import BaseTicket
from ._internals import has_thread_ended, is_from_anyio, is_shielded, protect_rollback
from ._runtime import LONGEST_SLEEP, now, thread_id
from ._scope import Scope

T = TypeVar("T")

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

    Only the loop and the caller reference it strongly, so the ticket of a discarded loop is collected and released.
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
        self._has_work_ended = False
        self.cancellation: asyncio.CancelledError | None = None  # of the caller
        self.interrupt: BaseException | None = None  # a `KeyboardInterrupt` or `SystemExit` of the task

    @property
    def was_cancelled(self) -> bool:
        """Whether a cancellation of the caller may have cut the work short."""
        return self._has_cancelled and self.cancellation is not None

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
                self._cancel_soon()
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
        except GeneratorExit:
            self._ticket.drop()
            raise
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
                supervisor._cancel_soon()

        self._ticket._engine.direct.defer(lambda broker, at: None if hold.is_released else broker.watch(at, hold, tell))
        self._check_later(hold.time_to_signal(now()))

    def _check(self) -> None:
        """Times the grace on the loop, so that nothing on the I/O thread can delay it."""
        hold = self._ticket._hold
        left = hold.time_to_signal(now())
        if hold.loss or hold.is_signalled:
            self._cancel()
        self._check_later(left or LONGEST_SLEEP)  # even after the signal, because the timer keeps the call alive

    def _check_later(self, delay: float) -> None:
        if not self._ending.done():
            self._timer = self._loop.call_later(min(delay, LONGEST_SLEEP), self._check)

    def _cancel_soon(self) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._cancel)

    def _handle_cancel(self, message: object) -> None:
        self.note_cancellation(message)
        if self._task.done():  # an interrupt has hit its callback
            self._finish()
        elif not (self._has_cancelled or self._has_work_ended):
            is_in_shield = is_shielded(self._task)
            if is_from_anyio(message):
                if is_in_shield:
                    return
                if is_in_shield is None:
                    self._ticket._hold.doubts |= {_UNKNOWN_SHIELD}
            elif is_in_shield and message is not None:  # anyio may have changed its message
                self._ticket._hold.doubts |= {_BROKEN_SHIELD}
            self._cancel()

    def _cancel(self) -> None:
        if self._has_cancelled or self._has_work_ended:
            return
        self._has_cancelled = self._task.cancel()
        if self._has_cancelled and not protect_rollback(self._task, self._is_in_work):
            self._ticket._hold.doubts |= {_UNPROTECTED}

    def _finish(self, _: object = None) -> None:
        if self._timer:
            self._timer.cancel()
        if not self._ending.done():
            self._ending.set_result(None)
