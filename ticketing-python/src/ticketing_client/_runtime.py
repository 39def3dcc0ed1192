"""Threads, sockets and waiting that work across `fork` and with gevent, whenever it patches the process.

The client's own threads are always OS threads that use unpatched primitives. Only callers wait cooperatively.
"""

from __future__ import annotations

import _thread
import asyncio
import codecs
import logging
import os
import select
import signal
import socket
import sys
import time
import weakref
from collections.abc import Collection
from contextlib import suppress
from functools import partial
from types import ModuleType
from typing import Any, Callable, Generic, TypeVar

from ._internals import forget_thread

T = TypeVar("T")

log = logging.getLogger("ticketing_client")

# The resolver imports these on first use. A fork during that import would leave the child a locked module.
for _codec in ("idna", "punycode"):
    codecs.lookup(_codec)

# The clock that advances during suspend (CD-5), which `time.monotonic` does not. Apple's CLOCK_MONOTONIC is derived
# from the wall clock, and can step backwards.
_CLOCK = getattr(time, "CLOCK_MONOTONIC_RAW" if sys.platform in ("darwin", "ios") else "CLOCK_BOOTTIME", None)
now: Callable[[], float] = time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)

LONGEST_SLEEP = 1.0  # before a deadline on that clock, because a timeout does not advance during suspend
_LONGEST_WAIT = 3600.0
# Faults are delivered to the thread that causes them, and `faulthandler` must still see those.
_FAULTS = {getattr(signal, name, None) for name in ("SIGSEGV", "SIGBUS", "SIGFPE", "SIGILL", "SIGABRT")}
_ASYNC_SIGNALS = signal.valid_signals() - _FAULTS
_pid = os.getpid()
_sockets: dict[weakref.ref[socket.socket], tuple[int, int | None]] = {}  # the process that opened each, and its inode
_guards: set[ForkGuard] = set()
_forking: dict[int, float] = {}  # when the pause ends, by forking thread


def original(module: ModuleType, name: str) -> Any:
    """Returns a standard library attribute as it was before gevent patched it, or `None` if it does not exist."""
    current = getattr(module, name, None)
    get_original = getattr(sys.modules.get("gevent.monkey"), "get_original", None)
    return get_original(module.__name__, name) if get_original and current else current


def derives_from(kind: type, module: str, name: str) -> bool:
    """Returns whether `kind` is a subclass of `module.name`, without importing the module."""
    return getattr(sys.modules.get(module), name, None) in kind.__mro__


def active_gevent() -> Any:
    """Returns the gevent package if it has patched this process."""
    if "gevent.monkey" not in sys.modules:
        return None
    is_patched = getattr(sys.modules["gevent.monkey"], "is_module_patched", None)
    return sys.modules["gevent"] if is_patched and (is_patched("socket") or is_patched("threading")) else None


def unwind_greenlets(owners: list[object], timeout: float) -> None:
    """Kills this thread's suspended greenlets among `owners`, and waits until they have left their `with` blocks.

    Unlike `asyncio.run`, gevent leaves them suspended at exit, as in a quick shutdown of gunicorn.
    """
    gevent = active_gevent()
    if not (gevent and owners):
        return
    alive: set[Any] = {owner() for owner in owners if isinstance(owner, weakref.ref)} - {gevent.getcurrent()}
    greenlets = [each for each in alive if getattr(each, "parent", None) is gevent.get_hub()]
    for greenlet in greenlets:
        gevent.kill(greenlet)
    deadline = now() + timeout
    while not all(greenlet.dead for greenlet in greenlets) and now() < deadline:
        gevent.sleep(0.001)


def running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def thread_id() -> int:
    return original(_thread, "get_ident")() if "gevent.monkey" in sys.modules else _thread.get_ident()


def start_thread(function: Callable[..., object], *arguments: object) -> int:
    """Starts a thread that inherits a full signal mask, so that it never takes a signal from the application."""
    before = blocked_signals()
    try:
        set_blocked_signals(_ASYNC_SIGNALS)
        thread = int(original(_thread, "start_new_thread")(_client_thread, (function, arguments)))
        set_blocked_signals(before)
    except BaseException:  # unlike `finally`, this also covers an interrupt just before the mask is restored
        set_blocked_signals(before)
        raise
    return thread


def blocked_signals() -> Collection[int]:
    return signal.pthread_sigmask(signal.SIG_BLOCK, ()) if hasattr(signal, "pthread_sigmask") else ()


def set_blocked_signals(signals: Collection[int]) -> None:
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_SETMASK, signals)


def pause_until(condition: Callable[[], object], timeout: float) -> None:
    """Blocks the OS thread, without holding the GIL, until `condition` is true or the timeout expires."""
    deadline = now() + timeout
    while not condition() and now() < deadline:
        original(time, "sleep")(0.001)


def _client_thread(function: Callable[..., object], arguments: tuple[object, ...]) -> None:
    try:
        function(*arguments)
    finally:
        forget_thread(thread_id())


class Mailbox(Generic[T]):
    """Passes a result from any thread to the thread or greenlet that created the mailbox."""

    def __init__(self, is_cooperative: bool = True) -> None:
        self.values: list[T] = []
        self._is_open = True
        gevent = active_gevent() if is_cooperative else None
        if gevent:
            event = sys.modules["gevent.event"].Event()
            self._signal = partial(gevent.get_hub().loop.run_callback_threadsafe, event.set)
            self._wait = event.wait
        else:
            lock = original(_thread, "allocate_lock")()
            lock.acquire()
            self._signal = lock.release
            self._wait = partial(lock.acquire, True)

    def put(self, value: T) -> None:
        if self._is_open:
            self._is_open = False
            self.values.append(value)
            with suppress(ValueError):  # the caller's gevent hub has been destroyed
                self._signal()

    def wait(self, timeout: float) -> bool:
        deadline = now() + timeout
        # The timer also keeps gevent from raising LoopExit when every greenlet waits for the I/O thread.
        while not self.values:
            left = deadline - now()
            if not left > 0:  # also for a timeout of NaN
                break
            self._wait(min(left, _LONGEST_WAIT))
        return bool(self.values)


def wait_ready(readers: Collection[int], writers: Collection[int], timeout: float | None) -> list[int]:
    """Blocks the OS thread until a descriptor is ready. `writers` must be a subset of `readers`."""
    # Not `selectors`: gevent patches its classes in place, and a forked child would share an epoll instance.
    new_poll = original(select, "poll")
    if new_poll is None:
        readable, writable, _ = original(select, "select")(list(readers), list(writers), [], timeout)
        return list({*readable, *writable})
    poll = new_poll()
    for descriptor in readers:
        poll.register(descriptor, select.POLLIN | select.POLLOUT if descriptor in writers else select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(None if timeout is None else timeout * 1000)]


class ForkGuard:
    """Delays `fork`, by at most 1 s, while a client thread may hold an import, resolver or OpenSSL mutex."""

    def __enter__(self) -> None:
        _guards.add(self)
        # The pause is bounded because a signal handler may call the client during a fork hook, or abort the hook.
        while _forking and now() < max(_forking.copy().values(), default=0):
            _guards.discard(self)
            original(time, "sleep")(0.001)
            _guards.add(self)

    def __exit__(self, *_: object) -> None:
        _guards.discard(self)


def open_socket(family: int, descriptor: int | None = None) -> socket.socket:
    """Returns an unpatched stream socket that a forked child closes."""
    opened: socket.socket = original(socket, "socket")(family, socket.SOCK_STREAM, 0, descriptor)
    sockets = _sockets  # the global may be cleared at exit
    reference = weakref.ref(opened, lambda dead: sockets.pop(dead, None))
    sockets[reference] = os.getpid(), _inode(opened)
    return opened


def _inode(opened: socket.socket) -> int | None:
    with suppress(OSError):
        return os.fstat(opened.fileno()).st_ino
    return None


def _before_fork() -> None:
    _forking[thread_id()] = now() + 1
    pause_until(lambda: not _guards, 1)


def forget_parent() -> None:
    """Discards the state of the parent process. After a fork that skips the hooks, the first use does this."""
    global _pid
    if _pid == os.getpid():
        return
    _pid = os.getpid()
    _forking.clear()
    _guards.clear()
    # An inherited copy would keep the parent's connection, and its waiters, alive after the parent exits.
    for reference, (pid, inode) in _sockets.copy().items():
        if pid == _pid:
            continue
        if inherited := reference():
            _sockets.pop(reference, None)
            with suppress(OSError):
                if _inode(inherited) == inode:
                    inherited.close()
                else:  # the child has closed the descriptor, and may have reused its number
                    inherited.detach()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_before_fork, after_in_parent=lambda: _forking.pop(thread_id(), None), after_in_child=forget_parent
    )
