"""A client's I/O thread, which owns the broker and moves bytes between it and the sockets."""

from __future__ import annotations

import asyncio
import atexit
import math
import os
import socket
import sys
import threading
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Callable, TypeVar

from ._broker import CLOSE_TIMEOUT, Broker
from ._callbacks import finish_callbacks
from ._channel import State
from ._internals import at_worker_exit
from ._replies import Replies, Reply, send
from ._requests import Link, Tell
from ._runtime import (
    LONGEST_SLEEP,
    ForkGuard,
    Mailbox,
    forget_parent,
    log,
    now,
    open_socket,
    pause_until,
    start_thread,
    thread_id,
    unwind_greenlets,
    wait_ready,
)
from ._sessions import Action, Do
from ._sockets import NO_SIGPIPE, end_with_reset, hang_up, reach, reason, reraise_if_interrupt
from ._uwsgi import UNSAFE_FORK, is_uwsgi_master, may_fork_unsafely
from ._workers import RETRY_INTERVAL, Workers

T = TypeVar("T")
U = TypeVar("U")

# Functions that run on the I/O thread. A question also gets a callback for its result.
Order = Callable[[Broker, float], object]
Question = Callable[[Broker, float, Tell[T]], object]

SETTLE_TIMEOUT = 5.0
LOG_TIMEOUT = 2.0  # for pending warnings at exit
LATE_RELEASE_TIMEOUT = 0.5  # at exit, for a release that follows the close

_running: set[Driver] = set()
_logging: dict[Callable[[], None], int] = {}  # the unfinished jobs that log, each with its process id


class Driver:
    """A broker with its sockets.

    A caller queues a function for the I/O thread and waits on its own mailbox. It never holds a mutex, so a signal
    handler or finalizer may reenter the client, and an interrupt may end a call at any point.

    The thread runs the loss timers, so lookups, TLS handshakes, file reads and logging are jobs for other threads.

    A fork that skips Python's hooks hangs its child if another thread holds or awaits the GIL. In a uWSGI master
    the thread is therefore dormant, ignoring sockets and timers, whenever it has no work.
    """

    def __init__(self, broker: Broker) -> None:
        forget_parent()
        self._broker = broker
        self.pid = os.getpid()
        self.on_close: Callable[[], None] = lambda: None
        self.before_order: Callable[[], None] = lambda: None
        self.supervise: Callable[[float], float] = lambda _: math.inf  # returns when to call it again
        self._orders: deque[Order] = deque()
        self._is_over = False
        self._is_obeying = False
        self._is_exiting = False  # the exit handler has run
        self._has_warned = False  # about a uWSGI master
        self._is_parked = False  # the thread is blocked and does not need the GIL
        self._naps: set[object] = set()  # identifies the thread's current wait, until a caller has ended it
        self._replies = Replies()
        self._thread = 0
        self._jobs: set[Callable[[], None]] = set()  # running on other threads
        self._checks: deque[tuple[float, Callable[[], str | None]]] = deque()
        self._sockets: dict[Link, socket.socket] = {}
        self._paused: set[socket.socket] = set()  # not read while another thread advances their TLS handshake
        self.workers = Workers()
        self._wake, self._waker = (open_socket(end.family, end.detach()) for end in socket.socketpair())
        self._wake.setblocking(False)
        self._waker.setblocking(False)
        if sys.is_finalizing():  # a new thread would never run
            self._stop()
            return
        try:
            self._thread = start_thread(self._run)
        except RuntimeError:  # no more threads
            self._stop()
            raise
        _running.add(self)
        _end_with_worker()

    @property
    def is_inherited(self) -> bool:
        return self.pid != os.getpid()

    @property
    def is_idle(self) -> bool:
        return not (self._orders or self._is_obeying)

    def order(self, order: Order) -> None:
        """Queues a function for the I/O thread. It does nothing in a forked child."""
        self._post(order)
        if is_uwsgi_master():
            self.settle()

    def dispose(self, order: Order) -> None:
        """Orders a background release or cancel. After the exit handler has run, it waits for the result too."""
        self.order(order)
        if self._is_exiting and not (self.is_inherited or sys.is_finalizing() or thread_id() == self._thread):
            pause_until(partial(self._may_exit, now()), CLOSE_TIMEOUT)
            self._is_exiting = self._has_finished()  # an outage delays the exit only once

    def _may_exit(self, waiting_since: float) -> bool:
        """Returns whether the exit has waited enough. A close has already had its time, so it gets little more."""
        return self._has_finished() or (self._broker.is_closed and now() >= waiting_since + LATE_RELEASE_TIMEOUT)

    def _has_finished(self) -> bool:
        """Returns whether no release, cancel or close is pending."""
        broker = self._broker
        return self._is_over or (self.is_idle and broker.is_idle and bool(broker.holds or not broker.is_closing))

    def _post(self, order: Order) -> None:
        if self.is_inherited:
            return
        self._orders.append(order)
        if self._is_over:
            self._obey()
            return
        # `copy` takes the set's lock even without the GIL, so it either sees the nap or precedes the test in `_park`.
        for nap in self._naps.copy():
            self.wake()
            self._naps.discard(nap)  # last, so that an interrupt leaves the wake-up to the next caller

    def reply(self, loop: asyncio.AbstractEventLoop, reply: Reply) -> None:
        """Runs a reply on its loop. The I/O thread sends the replies of one step together."""
        if thread_id() == self._thread and not self._is_over:
            self._replies.add(loop, reply)
        else:
            send(loop, deque([reply]))

    def wake(self) -> None:
        # The send fails only if the socket is closed, or is full and will wake the thread anyway.
        try:
            self._waker.send(b"!", NO_SIGPIPE)
        except OSError as error:
            reraise_if_interrupt(error)

    def ask(self, question: Question[T], tell: Tell[T]) -> None:
        """Like `order`, but passes the result to `tell`."""
        if self.is_inherited:
            raise RuntimeError("this ticket belongs to the parent process; acquire a new one after fork")
        self.order(lambda broker, at: question(broker, at, tell))

    def wait(self, question: Question[T], unheard: U, timeout: float = math.inf) -> T | U:
        """Like `ask`, but waits for the result.

        Returns `unheard` after `timeout`, or if the I/O thread cannot reply: a finalizer may run on it, or after Python
        has stopped it.
        """
        can_wait = not sys.is_finalizing() and (self._is_over or thread_id() != self._thread)
        told: Mailbox[T] = Mailbox(is_cooperative=can_wait)
        self.ask(question, told.put)
        is_told = told.wait(timeout if can_wait else 0)
        if is_uwsgi_master():
            self.settle()
        return told.values.pop() if is_told else unheard

    def settle(self) -> None:
        """Waits until no thread of this client needs the GIL, so that the process can fork without hooks."""
        if self._is_over or self.is_inherited or sys.is_finalizing() or thread_id() == self._thread:
            return
        was_quiet = False

        def stays_quiet() -> bool:
            # A thread sets its flag just before it releases the GIL, so one observation is not enough.
            nonlocal was_quiet
            before = was_quiet
            was_quiet = self._is_parked and not (self._orders or self._jobs or self._broker.releases)
            return self._is_over or (before and was_quiet)

        pause_until(stays_quiet, SETTLE_TIMEOUT)

    def check_later(self, delay: float, check: Callable[[], str | None]) -> None:
        """Logs the warning that `check` returns after `delay`, if any. Checks run in the order of these calls."""
        self._post(lambda _, at: self._checks.append((at + delay, check)))

    def _park(self, readers: list[int], writers: list[int], timeout: float | None) -> list[int]:
        self._naps.add(object())
        self._is_parked = True
        ready = wait_ready(readers, writers, 0 if self._orders else timeout)
        self._is_parked = False
        self._naps.clear()
        return ready

    def _has_work(self) -> bool:
        broker = self._broker
        is_timed = any((hold.is_renewing or hold.watchers) and not hold.is_over for hold in broker.holds.snapshot())
        has_requests = broker.renewals or broker.queries or not broker.is_idle
        return bool(is_timed or has_requests or self._checks or broker.is_closing)

    def _run(self) -> None:
        timeout: float | None = 0
        try:
            while not self._broker.is_stopped:
                if is_uwsgi_master() and not self._has_work():
                    self._park([self._wake.fileno()], [], None)
                    timeout = 0
                # Read the clock before polling, so that a reply that arrived before a deadline is used even if this
                # thread runs late (CA-7).
                at = now()
                links = {it.fileno(): link for link, it in self._sockets.items() if it not in self._paused}
                full = [descriptor for descriptor, link in links.items() if link.is_full]
                ready = self._park([self._wake.fileno(), *links], full, timeout)
                with ForkGuard():
                    for descriptor in ready:
                        if descriptor in links:
                            self._read(links[descriptor])
                        else:
                            self._wake.recv(4096)
                    self._replies.flush()
                    timeout = self._serve(at)
                    self._replies.flush()
        finally:
            # Even after a bug, no caller may wait forever.
            self._stop()

    def _stop(self) -> None:
        for connection in (*self._sockets.values(), self._wake, self._waker):
            hang_up(connection)
        self.on_close()
        self._broker.end(now())
        self._is_over = True
        _running.discard(self)
        self._replies.flush()
        self._obey()
        self.workers.stop()

    def _obey(self) -> None:
        while self._orders:
            try:
                order = self._orders.popleft()
            except IndexError:  # after the thread has stopped, callers run their own orders concurrently
                return
            self.before_order()
            order(self._broker, now())

    def _serve(self, at: float) -> float | None:
        """Runs all pending work, and returns the timeout for the next poll."""
        self._is_obeying = True  # a direct acquire must not overtake the cancel or release that an order starts
        self._obey()
        supervise_at = self.supervise(at)
        self._is_obeying = False
        self._broker.handle_timeout(at, current=now())
        if self._broker.is_closed:
            self.on_close()
        is_master = is_uwsgi_master()
        if is_master and not self._has_warned and self._has_work() and may_fork_unsafely():
            self._has_warned = True
            self._broker.warnings.append(UNSAFE_FORK)
        while True:
            if action := self._broker.poll_action():
                self._do(action)
            elif transmit := self._broker.poll_transmit(now()):
                self._write(*transmit)
            elif action := self._broker.poll_action():
                self._do(action)
            else:
                break
        if self._broker.config.secret.start_reread():
            refused_at = now() if self._broker.links.are_refused else -math.inf
            self._start_job(partial(self._reread_secret, refused_at))
        while self._checks and at >= self._checks[0][0]:
            _, check = self._checks.popleft()
            if warning := check():
                self._broker.warnings.append(warning)
        if self._broker.warnings:
            self._log_warnings()
        timer = self._broker.poll_timeout()
        due = min(supervise_at, math.inf if timer is None else timer)
        if self.workers.retry():
            due = min(due, now() + RETRY_INTERVAL)
        if self._checks:
            due = min(due, self._checks[0][0])
        if due == math.inf:
            return None
        # A uWSGI master also wakes once a second, so regular wake-ups would tend to coincide with its forks.
        longest = math.inf if is_master else LONGEST_SLEEP
        return min(max(due - now(), 0), longest)

    def _log_warnings(self) -> None:
        """Logs on another thread, because a slow log handler must not delay renewals."""
        messages = list(self._broker.warnings)
        self._broker.warnings.clear()

        def write() -> None:
            try:
                for message in messages:
                    log.warning("%s", message)
            finally:
                del _logging[write]

        _logging[write] = self.pid
        self._start_job(write)

    def _reread_secret(self, refused_at: float) -> None:
        value = self._broker.config.secret.read()
        self._post(lambda broker, at: broker.handle_secret(at, value, refused_at))

    def _start_job(self, job: Callable[[], None]) -> None:
        def run() -> None:
            try:
                job()
            finally:
                self._jobs.discard(job)

        self._jobs.add(job)
        self.workers.run(run)

    def _write(self, link: Link, data: bytes) -> None:
        try:
            taken = self._sockets[link].send(data, NO_SIGPIPE)
        except BlockingIOError:
            taken = 0
        except OSError as error:
            self._broker.handle_write_error(now(), link, reason(error))
            return
        self._broker.handle_written(link, taken)

    def _read(self, link: Link) -> None:
        connection = self._sockets.get(link)
        if connection is None:
            return
        if link.is_full:
            self._broker.handle_writable(link)
        try:
            data = connection.recv(65536)
        except BlockingIOError:
            return
        except OSError as error:
            self._broker.handle_end(now(), link, reason(error))
            return
        if not data:
            self._broker.handle_end(now(), link, "connection closed by the server")
        elif step := link.handshake_step(data):
            self._paused.add(connection)
            self._start_job(partial(self._shake_hands, link, connection, step))
        else:
            self._broker.handle_data(now(), link, data)

    def _shake_hands(self, link: Link, connection: socket.socket, step: Callable[[], None]) -> None:
        def resume(broker: Broker, at: float) -> None:
            self._paused.discard(connection)
            if self._sockets.get(link) is connection and not broker.is_stopped:
                broker.handle_data(at, link, b"")

        with ForkGuard():
            step()
        self._post(resume)

    def _do(self, action: Action) -> None:
        link = action.link
        if action.do is Do.CONNECT:
            if not self._broker.is_stopped:
                self._start_job(partial(self._connect, link, link.session))
            return
        connection = self._sockets.get(link)
        if connection is None:
            return
        # An error means that the peer has already closed the connection.
        with suppress(OSError):
            connection.send(action.last_words, NO_SIGPIPE)
            if action.do is Do.SHUT_DOWN:
                connection.shutdown(socket.SHUT_WR)
        if action.do is Do.RESET:
            with suppress(OSError):
                end_with_reset(connection)
        if action.do is not Do.SHUT_DOWN:
            del self._sockets[link]
            hang_up(connection)

    def _connect(self, link: Link, session: int) -> None:
        """Connects on a separate thread, because name resolution blocks."""
        made = None
        why = ""
        try:
            made = reach(link, session)
        except (OSError, ValueError) as error:  # `ValueError` for an invalid hostname
            why = reason(error)
        self._post(lambda broker, at: self._use(link, session, made, why))

    def _use(self, link: Link, session: int, made: socket.socket | None, why: str) -> None:
        is_wanted = not self._is_over and link.session == session and link.state is State.CONNECTING
        if made and is_wanted:
            self._sockets[link] = made
            self._broker.handle_connected(now(), link)
            return
        if made:
            hang_up(made)
        if is_wanted:
            self._broker.handle_end(now(), link, why)


@atexit.register
def _end_all() -> None:
    """Finishes pending releases and cancels at exit.

    Live tickets keep renewing, because child processes, later handlers and unflushed files may still need their locks.
    """
    drivers = [driver for driver in _running.copy() if not (driver.is_inherited or driver._is_exiting)]
    for driver in drivers:
        driver._is_exiting = True
        driver.order(Broker.prepare_exit)
    started = now()
    pause_until(lambda: all(driver._may_exit(started) for driver in drivers), CLOSE_TIMEOUT + 1)
    # Work that has outlasted a close or its ticket may hang, and must not delay the exit.
    brokers = [driver._broker for driver in drivers if not driver._broker.is_closed]
    holds = [hold for broker in brokers for hold in broker.holds.snapshot() if hold.delays_close and not hold.is_kept]
    unwind_greenlets([hold.owner for hold in holds if hold.is_entered], CLOSE_TIMEOUT)
    if count := sum(hold.remaining(now()) > 0 for hold in holds):
        log.warning(
            "exiting with %d lock(s) held; unless a later exit handler releases them, they stay held until their "
            "leases expire; use `with` to release a lock when its work ends",
            count,
        )
    finish_callbacks()
    pause_until(lambda: os.getpid() not in _logging.copy().values(), LOG_TIMEOUT)


_worker: int | None = None


def _end_with_worker() -> None:
    """Registers the exit handler once in each `multiprocessing` worker."""
    global _worker
    parent_process = getattr(sys.modules.get("multiprocessing"), "parent_process", None)
    if parent_process and parent_process() and _worker != os.getpid():
        _worker = os.getpid()
        at_worker_exit(_end_all_of_worker)


def _end_all_of_worker() -> None:
    """Runs the exit handler, unless a non-daemon thread may still need a client. The worker joins it only later."""
    if all(thread.daemon or thread is threading.current_thread() for thread in threading.enumerate()):
        _end_all()
