"""Exits the program from another thread, where `sys.exit()` would end only that thread."""

from __future__ import annotations

import os
import sys
import threading
import weakref

from ._internals import interrupt_threads
from ._runtime import log, pause_until, start_thread

DELIVERY_TIMEOUT = 2.0
THREAD_TIMEOUT = 2.0

_interrupted: weakref.WeakSet[threading.Thread] = weakref.WeakSet()


class _PendingExit:
    """Raises `error` when the main thread tests its truth value. A `ctypes` callback could not raise."""

    def __init__(self, error: SystemExit) -> None:
        self.error = error
        self.is_delivered = False

    def __bool__(self) -> bool:
        self.is_delivered = threading.main_thread().is_alive()
        # A second lost lock must not interrupt the cleanup that the first one started.
        if self.is_delivered and not isinstance(sys.exc_info()[1], SystemExit):
            raise self.error
        return False


def exit_program(error: SystemExit, holder: object) -> None:
    """Raises `error` in the main thread, and `SystemExit` in the thread whose id is `holder`.

    Exits without cleanup if the main thread is blocked or has returned, or a finalizer swallows the error.
    """
    pending = _PendingExit(error)
    previous_hook = sys.unraisablehook

    def hook(unraisable: sys.UnraisableHookArgs) -> None:
        if issubclass(unraisable.exc_type, SystemExit):
            _exit_now(error, "a finalizer ignored SystemExit")
        previous_hook(unraisable)

    sys.unraisablehook = hook
    others = set(threading.enumerate()) - {threading.main_thread(), threading.current_thread(), *_interrupted}
    holders = [thread for thread in others if thread.ident == holder]
    _interrupted.update(holders)
    if not interrupt_threads(pending, [thread.ident for thread in holders if thread.ident]):
        _exit_now(error, "this Python cannot raise SystemExit in another thread")
    pause_until(lambda: pending.is_delivered, DELIVERY_TIMEOUT)
    if not pending.is_delivered:
        _exit_now(error, "the main thread is blocked or has returned")
    limit_thread_wait(error, threading.main_thread())


def limit_thread_wait(error: SystemExit, exiting: threading.Thread) -> None:
    """Exits without cleanup if a non-daemon thread other than `exiting` outlasts `THREAD_TIMEOUT`.

    The interpreter, executors and `asyncio.run` all wait for such threads, which would keep working without the lock.
    """

    def has_workers() -> bool:
        return any(not thread.daemon and thread is not exiting for thread in threading.enumerate())

    def watch() -> None:
        pause_until(lambda: not has_workers(), THREAD_TIMEOUT)
        if has_workers():
            _exit_now(error, "other threads are still running")

    try:
        start_thread(watch)
    except RuntimeError:  # no more threads, or Python 3.12 after the main thread has returned
        if threading.current_thread() is exiting and has_workers():
            _exit_now(error, "no thread is available to supervise the exit")
        watch()


def _exit_now(error: SystemExit, reason: str) -> None:
    try:
        log.error("exiting without cleanup, because %s", reason)
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
    finally:
        os._exit(error.code & 0xFF if isinstance(error.code, int) else int(error.code is not None))
