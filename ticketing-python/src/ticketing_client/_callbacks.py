"""Runs `on_lost` callbacks, and logs each one that fails, is delayed or never finishes."""

from __future__ import annotations

import asyncio
import inspect
import os
import threading
from collections.abc import Awaitable
from functools import partial
from typing import Any, Callable

from ._exit import exit_program, limit_thread_wait
from ._holds import Hold
from ._results import Loss
from ._runtime import active_gevent, blocked_signals, log, pause_until, set_blocked_signals
from ._workers import Job, Workers

START_TIMEOUT = 2.0  # until a callback that has not started is reported
EXIT_TIMEOUT = 5.0

_unfinished: set[LossCallback] = set()


class LossCallback:
    """A callback for `loop`, or else for a new greenlet or thread. It must be created by the registering thread."""

    def __init__(
        self, hold: Hold, callback: Callable[[Loss], object], loop: asyncio.AbstractEventLoop | None, workers: Workers
    ) -> None:
        if not callable(callback):
            raise TypeError(f"callback must be callable, not {type(callback).__name__}")
        if loop is None and inspect.iscoroutinefunction(callback):
            raise TypeError("callback must be a regular function; use AsyncClient for a coroutine function")
        if inspect.isgeneratorfunction(callback) or inspect.isasyncgenfunction(callback):
            raise TypeError("callback must not be a generator function, because calling it would not run its body")
        self._hold = hold
        self._callback = callback
        self._loop = loop
        self._pid = os.getpid()
        self._workers = workers
        self._name = f"the on_lost callback of {hold.key.decode()!r} (token {hold.token})"
        self._has_started = False
        self._uses_thread = False
        self._task: asyncio.Future[Any] | None = None  # the loop keeps only a weak reference
        self._spawn: Callable[[Callable[[], None]], object]
        if loop:
            self._spawn = loop.call_soon_threadsafe
        elif gevent := active_gevent():
            self._spawn = partial(gevent.get_hub().loop.run_callback_threadsafe, gevent.spawn)
        else:
            self._spawn = partial(_run_in_thread, workers, blocked_signals())
            self._uses_thread = True
            workers.reserve()

    def start(self, loss: Loss) -> None:
        _unfinished.add(self)
        try:
            self._spawn(partial(self._run, loss))
        except (RuntimeError, ValueError) as error:  # the event loop is closed, or the client without a free thread
            _unfinished.discard(self)
            report = partial(log.error, "the lock is lost, but %s cannot run: %s", self._name, str(error))
            try:
                self._workers.run(report)  # a slow log handler must not delay the I/O thread
            except RuntimeError:  # that thread has stopped
                report()

    def delay_warning(self) -> str | None:
        if self._has_started or self not in _unfinished:
            return None
        if self._loop and self._loop.is_closed():
            _unfinished.discard(self)
        return f"the lock is lost, but {self._name} has not started; its event loop or thread is blocked or stopped"

    def _run(self, loss: Loss) -> None:
        self._has_started = True
        try:
            result = self._callback(loss)
            if self._loop and inspect.iscoroutine(result):
                self._task = self._loop.create_task(self._await(result, loss))
                self._task.add_done_callback(lambda _: result.close())  # a cancelled task may never await it
                self._task.add_done_callback(self._task_ended)
            elif inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
                log.error("%s returned a %s, whose code will not run", self._name, type(result).__name__)
        except BaseException as error:
            log.error("%s raised %r", self._name, error)
            if not (isinstance(error, SystemExit) and self._uses_thread):
                self._supervise_exit(error, loss)
                raise  # for `threading.excepthook`, the loop or the hub; the last two also act on SystemExit
            if loss is not Loss.CLOSED:  # a program closes its client on a normal exit, which keeps its status
                exit_program(error, None if self._hold.is_released else self._hold.owner)
        finally:
            if self._task is None:
                _unfinished.discard(self)

    async def _await(self, result: Awaitable[object], loss: Loss) -> None:
        try:
            await result
        except SystemExit as error:
            log.error("%s raised %r", self._name, error)  # the loop stops, so `_task_ended` may never run
            self._supervise_exit(error, loss)
            raise

    def _supervise_exit(self, error: BaseException, loss: Loss) -> None:
        if isinstance(error, SystemExit) and loss is not Loss.CLOSED:
            limit_thread_wait(error, threading.current_thread() if self._loop else threading.main_thread())

    def _task_ended(self, task: asyncio.Future[Any]) -> None:
        _unfinished.discard(self)
        if task.cancelled():
            log.error("%s was cancelled", self._name)
            return
        error = task.exception()
        if error and not isinstance(error, SystemExit):
            log.error("%s raised %r", self._name, error, exc_info=error)


def _run_in_thread(workers: Workers, signals: Any, call: Job) -> None:
    def run() -> None:
        # Client threads block signals, and a subprocess that the callback starts would inherit that mask.
        before = blocked_signals()
        set_blocked_signals(signals)
        try:
            call()
        finally:
            set_blocked_signals(before)

    workers.run(run, lambda job: threading.Thread(target=job, name="ticketing-callback", daemon=True).start())


def finish_callbacks() -> None:
    """Gives callback threads time to finish at exit, and logs the callbacks that the exit cuts off."""

    def own() -> list[LossCallback]:
        return [callback for callback in _unfinished.copy() if callback._pid == os.getpid()]

    pause_until(lambda: not any(callback._uses_thread for callback in own()), EXIT_TIMEOUT)
    for callback in own():
        _unfinished.discard(callback)
        log.error("exiting before %s has %s", callback._name, "finished" if callback._has_started else "started")
