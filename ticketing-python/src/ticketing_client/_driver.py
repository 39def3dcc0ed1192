"""The thread that a client has: it alone has the broker, and carries bytes between that and sockets."""

from __future__ import annotations

import atexit
import errno
import os
import selectors
import socket
import struct
import sys
import threading
import time
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Callable, TypeVar

from ._broker import CLOSE_TIMEOUT, Action, Broker, Do
from ._link import Link, State
from ._requests import Tell

T = TypeVar("T")
U = TypeVar("U")

# Something to be done to the broker, and one of which somebody is told what becomes of it.
Order = Callable[[Broker, float], object]
Question = Callable[[Broker, float, Tell[T]], object]

# A select does not count the time that the host sleeps, and so must not last long.
LONGEST_SELECT = 1.0

# The clock that goes on while the host sleeps (CD-5), where `time.monotonic` does not.
_CLOCK = time.CLOCK_MONOTONIC if sys.platform == "darwin" else getattr(time, "CLOCK_BOOTTIME", None)


def now() -> float:
    """Seconds of the client's clock."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


_running: set[Driver] = set()


class Driver:
    """A broker with its sockets.

    Whoever wants something of the broker leaves an order to the thread, and waits in a queue of his own. So no lock is
    ever held where a signal's handler or the garbage collector may call again, or an interrupt may end the call.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._orders: SimpleQueue[Order] = SimpleQueue()
        self._is_over = False
        self._is_inherited = False
        self._selector = selectors.DefaultSelector()
        self._sockets: dict[Link, socket.socket] = {}
        self._wake, self._waker = socket.socketpair()
        self._wake.setblocking(False)
        self._waker.setblocking(False)
        self._selector.register(self._wake, selectors.EVENT_READ)
        self._thread = threading.Thread(target=self._run, name="ticketing-client", daemon=True)
        self._thread.start()
        _running.add(self)
        _end_with_worker()

    def order(self, order: Order) -> None:
        """Has something done soon. A process that has forked leaves it to its parent."""
        if self._is_inherited:
            return
        self._orders.put(order)
        if self._is_over:
            self._obey()
            return
        # Where that fails it is full, and so awake; or closed.
        with suppress(OSError):
            self._waker.send(b"!")

    def ask(self, question: Question[T], tell: Tell[T]) -> None:
        """The same, for who wants to be told what becomes of it."""
        if self._is_inherited:
            raise RuntimeError("cannot use a client after fork; create one in each process")
        self.order(lambda broker, at: question(broker, at, tell))

    def wait(self, question: Question[T], unheard: U) -> T | U:
        """The same, and waits for it. On the thread itself, where the garbage collector may call, that is `unheard`."""
        told: SimpleQueue[T] = SimpleQueue()
        self.ask(question, told.put)
        return unheard if threading.current_thread() is self._thread else told.get()

    def leave_to_parent(self) -> None:
        """After a fork: the thread is in the parent alone, and copies of its sockets would keep connections open."""
        self._is_inherited = True
        for connection in self._sockets.values():
            connection.close()

    def _run(self) -> None:
        timeout: float | None = 0
        try:
            while not self._broker.is_closed:
                # Deadlines are judged by a time from before the look at the sockets: what was there by then is used,
                # however late this thread is (CA-7).
                at = now()
                for key, _ in self._selector.select(timeout):
                    if key.data is None:
                        self._wake.recv(4096)
                    else:
                        self._read(key.data)
                timeout = self._serve(at)
        finally:
            # Also where a fault has ended this, nobody waits for ever.
            for connection in (*self._sockets.values(), self._wake, self._waker):
                _hang_up(connection)
            self._selector.close()
            self._broker.end(now())
            self._is_over = True
            _running.discard(self)
            self._obey()

    def _obey(self) -> None:
        with suppress(Empty):
            while True:
                self._orders.get_nowait()(self._broker, now())

    def _serve(self, at: float) -> float | None:
        """All that is to do now; gives how long nothing else will be, unless something happens."""
        self._obey()
        self._broker.handle_timeout(at)
        while True:
            if action := self._broker.poll_action():
                self._do(action)
            elif transmit := self._broker.poll_transmit(now()):
                self._write(*transmit)
            else:
                break
        due = self._broker.poll_timeout()
        return None if due is None else min(max(due - now(), 0), LONGEST_SELECT)

    def _write(self, link: Link, data: bytes) -> None:
        try:
            taken = self._sockets[link].send(data)
        except BlockingIOError:
            taken = 0
        except OSError as error:
            self._broker.handle_write_error(now(), link, _reason(error))
            return
        self._broker.handle_written(link, taken)
        if taken < len(data):
            self._selector.modify(self._sockets[link], selectors.EVENT_READ | selectors.EVENT_WRITE, link)

    def _read(self, link: Link) -> None:
        connection = self._sockets.get(link)
        if connection is None:
            return
        if link.is_full:
            self._broker.handle_writable(link)
            self._selector.modify(connection, selectors.EVENT_READ, link)
        try:
            data = connection.recv(65536)
        except BlockingIOError:
            return
        except OSError as error:
            self._broker.handle_end(now(), link, _reason(error))
            return
        if data:
            self._broker.handle_data(now(), link, data)
        else:
            self._broker.handle_end(now(), link, "connection closed by the server")

    def _do(self, action: Action) -> None:
        link = action.link
        if action.do is Do.CONNECT:
            try:
                threading.Thread(target=self._connect, args=(link, link.session), daemon=True).start()
            except RuntimeError as error:  # there are as many threads as there may be
                self._broker.handle_end(now(), link, _reason(error))
            return
        connection = self._sockets.get(link)
        if connection is None:
            return
        # Who does not hear it has gone.
        with suppress(OSError):
            connection.send(action.last_words)
            if action.do is Do.SHUT_DOWN:
                connection.shutdown(socket.SHUT_WR)
        if action.do is Do.RESET:
            with suppress(OSError):
                _end_with_reset(connection)
        if action.do is not Do.SHUT_DOWN:
            self._selector.unregister(connection)
            del self._sockets[link]
            _hang_up(connection)

    def _connect(self, link: Link, session: int) -> None:
        """On a thread, as looking up a name blocks."""
        made, why = None, ""
        try:
            made = _reach(link, session)
        except (OSError, ValueError) as error:  # the latter for names that cannot be one
            why = _reason(error)
        self.order(lambda broker, at: self._use(link, session, made, why))

    def _use(self, link: Link, session: int, made: socket.socket | None, why: str) -> None:
        is_wanted = not self._is_over and link.session == session and link.state is State.CONNECTING
        if made and is_wanted:
            self._sockets[link] = made
            self._selector.register(made, selectors.EVENT_READ, link)
            self._broker.handle_connected(now(), link)
            return
        if made:
            _hang_up(made)
        if is_wanted:
            self._broker.handle_end(now(), link, why)


def _reach(link: Link, session: int) -> socket.socket:
    """Tries the addresses that a name has: at the end those that were of no use, and then those not reached (CC-4)."""
    found = {each[-1]: each[0] for each in socket.getaddrinfo(link.host, link.port, type=socket.SOCK_STREAM)}
    link.resolved = list(found)
    link.tried = [address for address in link.tried if address in found]
    failure = OSError("hostname resolved to no addresses")
    in_turn = [*(address for address in found if address not in link.tried), *link.tried]
    for address in sorted(in_turn, key=lambda address: link.is_unreachable(now(), address)):
        if link.session != session:
            break
        link.tried = [*(other for other in link.tried if other != address), address]
        try:
            return _connect_to(found[address], address)
        except OSError as error:
            link.unreached[address], failure = now(), error
    raise failure


def _connect_to(family: int, address: tuple[Any, ...]) -> socket.socket:
    made = socket.socket(family, socket.SOCK_STREAM)
    try:
        made.settimeout(3)
        made.connect(address)
        if made.getsockname() == made.getpeername():
            # Where no server listens, the system may give this side the port of the other, and so connect it to itself.
            # Any other end than a reset would keep that port from the server for a minute.
            _end_with_reset(made)
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        _set_options(made)
    except OSError:
        made.close()
        raise
    return made


def _end_with_reset(connection: socket.socket) -> None:
    """Has the connection end so once it is closed."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def _hang_up(connection: socket.socket) -> None:
    # A process that was forked off may have a copy, which to close alone would leave open.
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
    connection.close()


def _set_options(made: socket.socket) -> None:
    made.setblocking(False)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # TR-1
    made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # TR-11
    # Not every system has all of them.
    for name, value in (("KEEPIDLE", 60), ("KEEPINTVL", 10), ("KEEPCNT", 3), ("USER_TIMEOUT", 90_000)):
        option = getattr(socket, f"TCP_{name}", None)
        if option is not None:
            made.setsockopt(socket.IPPROTO_TCP, option, value)


def _reason(error: Exception) -> str:
    return str(getattr(error, "strerror", None) or error).lower()


@atexit.register
def _end_all() -> None:
    """What a program leaves held when it ends is given back, as it is when a ticket is dropped."""
    ended: SimpleQueue[None] = SimpleQueue()
    drivers = list(_running)
    for driver in drivers:
        driver.ask(Broker.abandon, ended.put)
    with suppress(Empty):
        for _ in drivers:
            ended.get(timeout=CLOSE_TIMEOUT + 1)


_worker: int | None = None


def _end_with_worker() -> None:
    """A worker of `multiprocessing` ends without what `atexit` has, but not without what that module has."""
    global _worker
    processes = sys.modules.get("multiprocessing.process")
    if processes and processes.parent_process() and _worker != os.getpid():
        from multiprocessing.util import Finalize

        _worker = os.getpid()
        # Below 0: behind the end of the worker's own workers.
        Finalize(None, _end_all_of_worker, exitpriority=-1)


def _end_all_of_worker() -> None:
    """Threads that are waited for after this may work under their locks still: those are left to their leases."""
    if all(thread.daemon or thread is threading.current_thread() for thread in threading.enumerate()):
        _end_all()


def _leave_all_to_parent() -> None:
    while _running:
        _running.pop().leave_to_parent()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_leave_all_to_parent)
