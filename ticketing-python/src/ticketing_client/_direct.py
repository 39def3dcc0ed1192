"""The fast path: a connection on which the calling thread or event loop does its own I/O.

A signal handler, `KeyboardInterrupt` or greenlet kill can interrupt a caller at any instruction, so callers never
run the broker. A caller takes the connection with an atomic `pop` and puts it back only after a complete exchange.
The broker takes over any request without a prompt, ordinary reply, and resumes or cancels it by request id.

An event loop may be blocked or stopped while its request is in flight, so it publishes an `Exchange`. The I/O thread
completes one that is overdue, and also before it runs any order, which keeps requests in the order of their calls.
"""

from __future__ import annotations

import math
import select
import socket
import sys
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Callable

from ._broker import Broker
from ._channel import State
from ._driver import Driver, Order
from ._frames import GRANT, Frame, encode, release_payload, take_frame
from ._holds import Hold
from ._requests import Acquire, AcquireOutcome, Link, ReleaseOutcome, Tell
from ._results import AcquireError, Busy, Indeterminate, Loss, Released, Timeout
from ._runtime import ForkGuard, active_gevent, now, original, start_thread
from ._sockets import NO_SIGPIPE, reach, reraise_if_interrupt
from ._uwsgi import is_uwsgi_master
from ._wire import ProtocolError

TIMEOUT = 0.1  # until the broker takes over
WARM_UP = 8  # fast acquires before the extra connection is worth opening
FAST = 0.01  # above this latency, the thread hop is insignificant
REOPEN_PAUSE = 1.0
OVERLAP_PAUSE = 0.25  # for which an event loop uses the broker after its requests have overlapped or queued
HANDSHAKE_TIMEOUT = 3.0


class Connection:
    """An extended connection with at most one outstanding request. It closes when its last reference is dropped."""

    def __init__(self, stream: socket.socket, link: Link, epoch: int) -> None:
        self.stream = stream
        self.link = link
        self.epoch = epoch
        self.descriptor = stream.fileno()
        self.poll = original(select, "poll")()
        self.poll.register(stream, select.POLLIN)

    def __del__(self) -> None:
        with suppress(OSError):
            self.stream.close()

    def receive(self) -> None:
        data = self.stream.recv(4096)
        self.link.receive(data)
        if not data or self.link.is_ended:
            raise ProtocolError("connection closed by the server")

    def flush(self) -> None:
        self.stream.sendall(self.link.output, NO_SIGPIPE)
        self.link.output.clear()

    def is_alive(self) -> bool:
        """Detects a closed connection before a request is sent, which keeps the request's failure definite."""
        try:
            while self.poll.poll(0):
                self.receive()
                while frame := take_frame(self.link.input, self.link.features):
                    if frame.op == "E":
                        return False
        except (OSError, ProtocolError) as error:
            reraise_if_interrupt(error)
            return False
        return True

    def exchange(self, op: bytes, payload: bytes, deadline: float) -> Frame | None:
        """Returns the final reply, or `Q` if still queued at the deadline. After `None` the connection is unusable."""
        return self.reply(deadline) if self.send(op, payload) else None

    def send(self, op: bytes, payload: bytes) -> bool:
        link = self.link
        link.last_id += 1
        request = encode(op, link.last_id, payload)
        try:
            if link.is_secure:
                link.write(request)
                self.flush()
            else:
                self.stream.sendall(request, NO_SIGPIPE)
        except (OSError, ProtocolError) as error:
            reraise_if_interrupt(error)
            return False
        return True

    def reply(self, deadline: float, waits_in_queue: bool = True) -> Frame | None:
        """Waits for the reply to the latest request. It reads once even if the deadline has passed."""
        link = self.link
        queued = None
        left = deadline - now()
        try:
            while self._wait(left):
                self.receive()
                while frame := take_frame(link.input, link.features):
                    if frame.id == link.last_id or (frame.op, frame.payload) == ("E", b"auth_failed"):
                        if frame.op != "Q":
                            return frame
                        queued = frame
                left = deadline - now()
                if left <= 0 or (queued and not waits_in_queue):
                    break
        except (OSError, ProtocolError) as error:
            reraise_if_interrupt(error)
            return None
        return queued

    def _wait(self, timeout: float) -> bool:
        if timeout <= 0:
            return True  # the read does not block
        if active_gevent():
            return bool(sys.modules["gevent.select"].select([self.stream], [], [], timeout)[0])
        return bool(self.poll.poll(timeout * 1000))


class Exchange:
    """An event loop's request in flight. The I/O thread calls `conclude` with the reply, unless the loop uses it."""

    def __init__(self, connection: Connection, conclude: Callable[[Frame | None], object]) -> None:
        self.connection = connection
        self.conclude = conclude
        self.deadline = now() + TIMEOUT
        self._frame: Frame | None = None
        self._is_read = False

    def reply(self, deadline: float) -> Frame | None:
        if not self._is_read:
            self._frame = self.connection.reply(deadline, waits_in_queue=False)
            self._is_read = True
        return self._frame


class Direct:
    """One client's direct connection, opened once the client has proved to be busy."""

    def __init__(self, driver: Driver, broker: Broker) -> None:
        self._driver = driver
        self._broker = broker
        self._idle: deque[Connection] = deque(maxlen=1)
        self._fast_acquires = 0
        self._used_at = -math.inf
        self._exchanges: dict[Exchange, bool] = {}  # whoever pops one, its loop or the I/O thread, reads the reply
        self._deferred: deque[Order] = deque()
        self._is_supervised = False  # the I/O thread will call `_supervise` within `TIMEOUT`
        self._due_at = -math.inf  # the deadline of the latest exchange, or of the deferred orders
        self._paused_until = -math.inf
        driver.on_close = self._idle.clear
        driver.before_order = self._complete
        driver.supervise = self._supervise

    def acquire(self, acquire: Acquire) -> Hold | None:
        """Returns the hold, or `None` if the broker must continue. The caller must cancel after any exception."""
        if connection := self._send_acquire(acquire):
            frame = connection.reply(min(acquire.sent_at + TIMEOUT, acquire.deadline))
            return self.conclude_acquire(acquire, connection, frame)
        return None

    def _send_acquire(self, acquire: Acquire) -> Connection | None:
        broker = self._broker
        connection = self._take() if self._driver.is_idle and broker.is_idle else None
        if connection is None:
            return None
        if not connection.link.supports(acquire.features) or broker.is_exiting or broker.links.wrong_service():
            self._idle.append(connection)
            return None
        sent_at = now()
        acquire.sent_at = sent_at
        self._used_at = sent_at
        acquire.reset_request_id()
        acquire.may_hold = True
        # Whoever pops this entry, the caller or a closing broker, is responsible for the request.
        broker.direct[acquire] = True
        if broker.is_closing:
            acquire.may_hold = False
            return None
        return connection if connection.send(*acquire.next_copy(acquire.sent_at, connection.link.stamp)) else None

    def conclude_acquire(self, acquire: Acquire, connection: Connection, frame: Frame | None) -> Hold | None:
        broker = self._broker
        if frame is None:
            return None
        if frame.op == "S":
            connection.link.stamp = int.from_bytes(frame.payload, "big")
        if frame.op in "AQTBS":
            self._idle.append(connection)
        if frame.op == "A":
            return self._accept(acquire, frame)
        acquire.may_hold = frame.op not in "TBSME"
        if frame.op in "TB":
            broker.direct.pop(acquire, None)
            raise Timeout(blocker=broker.holds.mark_own(frame.blocker)) if frame.op == "T" else Busy()
        if frame.op == "Q":
            acquire.position = frame.payload
        return None

    def _accept(self, acquire: Acquire, frame: Frame) -> Hold | None:
        broker = self._broker
        at = now()
        token, queued_ms = GRANT.unpack(frame.payload)
        hold = acquire.hold(at, acquire.sent_at, token, queued_ms, frame.slot)
        if at >= acquire.deadline or hold.remaining(at) <= acquire.terms.budget:
            return None
        acquire.grant = hold
        broker.holds.add(hold)
        if not broker.direct.pop(acquire, False):
            raise Indeterminate
        if not broker.is_idle:  # another acquire may be waiting for the in-flight slot
            self._driver.wake()
        if hold.is_renewing:
            self.defer(lambda broker, _: broker.renewals.schedule(hold))
        return hold

    def release(self, hold: Hold) -> ReleaseOutcome | None:
        """Returns the outcome, or `None` if nothing was executed."""
        # The broker wakes the hold's watchers before it sends the release.
        connection = self._take() if self._broker.is_idle and not hold.watchers else None
        if connection is None:
            return None
        frame = connection.exchange(b"R", release_payload(hold.token, hold.key), now() + TIMEOUT)
        if frame is None or frame.op not in "RN":
            return None if frame and frame.op in "ME" else self._release_again(hold, connection)
        return self.conclude_release(hold, connection, frame)

    def conclude_release(self, hold: Hold, connection: Connection, frame: Frame) -> Released:
        self._idle.append(connection)
        self._broker.holds.remove(hold)
        if hold.watchers or self._broker.is_closing:
            self._driver.order(lambda *_: hold.lose(Loss.NOT_HELD))  # also ends a renewal that a close has kept
        return Released.RELEASED if frame.op == "R" else Released.NOT_HELD

    def _release_again(self, hold: Hold, connection: Connection) -> ReleaseOutcome:
        """Repeats an unconfirmed release through the broker."""

        def release(broker: Broker, at: float, tell: Tell[ReleaseOutcome]) -> None:
            broker.release(at, hold.key, hold.token, tell)

        return self._refine(connection, self._driver.wait(release, Released.UNCONFIRMED))

    @staticmethod
    def _refine(connection: Connection, outcome: ReleaseOutcome) -> ReleaseOutcome:
        """Returns the outcome of a release whose second copy had `outcome`."""
        if outcome not in (Released.NOT_HELD, Released.OVER):
            return outcome
        # Only the late reply to the first copy tells whether that copy ended the hold or the lock had been lost.
        late = connection.reply(now() + TIMEOUT)
        if late is None or late.op not in "RNME":
            return Released.OVER
        return Released.RELEASED if late.op == "R" else outcome

    def admits_exchange(self) -> bool:
        """Returns whether an event loop should try `start_acquire` or `start_release`."""
        is_open = bool(self._idle) and not self._exchanges and now() >= self._paused_until
        return is_open and self._driver.is_idle and self._broker.is_idle and not active_gevent()

    def start_acquire(self, acquire: Acquire, tell: Tell[AcquireOutcome]) -> Exchange | None:
        """Sends an event loop's acquire, unless the broker must. The caller must cancel after any exception."""
        # An exact deadline may come before the I/O thread would take over.
        connection = None if acquire.is_exact else self._send_acquire(acquire)
        if connection is None:
            return None
        return self._publish(Exchange(connection, partial(self._rescue_acquire, acquire, connection, tell)))

    def _rescue_acquire(
        self, acquire: Acquire, connection: Connection, tell: Tell[AcquireOutcome], frame: Frame | None
    ) -> None:
        try:
            hold = self.conclude_acquire(acquire, connection, frame)
        except AcquireError as error:
            tell(error.with_traceback(None))
            return
        if hold:
            self._broker.offer_grant(acquire, hold, tell)
        else:
            self._broker.acquire(acquire, tell)

    def start_release(self, hold: Hold, tell: Tell[ReleaseOutcome]) -> Exchange | None:
        """Sends an event loop's release, unless the broker must."""
        connection = None if hold.watchers else self._take()
        if connection is None:
            return None
        connection.send(b"R", release_payload(hold.token, hold.key))  # after a failure, reading fails too
        return self._publish(Exchange(connection, partial(self._rescue_release, hold, connection, tell)))

    def _rescue_release(
        self, hold: Hold, connection: Connection, tell: Tell[ReleaseOutcome], frame: Frame | None
    ) -> None:
        def refine(outcome: ReleaseOutcome) -> None:
            tell(outcome if frame and frame.op in "ME" else self._refine(connection, outcome))

        if frame and frame.op in "RN":
            tell(self.conclude_release(hold, connection, frame))
        else:
            self._broker.release(now(), hold.key, hold.token, refine)

    def read(self, exchange: Exchange) -> None:
        """Reads the reply from a readable connection, and keeps it for whoever takes the exchange."""
        if self._exchanges.pop(exchange, False):
            try:
                exchange.reply(0)
            finally:
                self._publish(exchange)

    def take(self, exchange: Exchange, ops: str) -> Frame | None:
        """Returns the reply if its op is in `ops`. Otherwise the I/O thread concludes the exchange."""
        if not self._exchanges.pop(exchange, False):
            return None
        frame = exchange.reply(0)
        if frame and frame.op in ops:
            return frame
        self._paused_until = now() + OVERLAP_PAUSE
        self._driver.order(lambda *_: exchange.conclude(frame))
        return None

    def delegate(self) -> None:
        """Makes the I/O thread conclude the exchange in flight now, as it does before any order."""
        self._driver.order(lambda *_: None)

    def _publish(self, exchange: Exchange) -> Exchange:
        self._due_at = exchange.deadline
        self._exchanges[exchange] = True
        self._ensure_supervised()
        return exchange

    def defer(self, order: Order) -> None:
        """Queues an order that can wait for `TIMEOUT`. If the I/O thread is due by then, this does not wake it."""
        if self._is_supervised:
            self._deferred.append(order)
            self._ensure_supervised()
            return
        if not is_uwsgi_master():  # where the thread may become dormant
            self._due_at = now() + TIMEOUT  # so that the next orders need no wake-up
        self._driver.order(order)

    def _ensure_supervised(self) -> None:
        if self._broker.is_closing:
            self.delegate()  # the I/O thread may have stopped
        elif not self._is_supervised:
            self._driver.wake()

    def _complete(self, due_by: float = math.inf) -> None:
        """Runs deferred orders, and concludes the exchange in flight, which can block for up to `TIMEOUT`."""
        while self._deferred:
            try:
                order = self._deferred.popleft()
            except IndexError:  # after the thread has stopped, callers run this concurrently
                break
            order(self._broker, now())
        for exchange in self._exchanges.copy():
            if exchange.deadline <= due_by and self._exchanges.pop(exchange, False):
                self._paused_until = now() + OVERLAP_PAUSE
                exchange.conclude(exchange.reply(exchange.deadline))

    def _supervise(self, at: float) -> float:
        """Concludes an overdue exchange, and returns when to call again. A busy loop need not wake the thread."""
        self._is_supervised = False  # first, so that a new exchange is either seen here or wakes the thread
        self._complete(at)
        if not self._exchanges and at >= self._due_at:
            return math.inf
        self._is_supervised = True
        return self._due_at

    def record(self, acquire: Acquire) -> None:
        """Notes an acquire that the broker completed, and opens the connection after enough fast ones."""
        at = now()
        links = self._broker.links
        if self._idle or at - acquire.started > FAST or not hasattr(select, "poll") or is_uwsgi_master():
            return
        self._fast_acquires += 1
        epoch = links.epoch
        leader = links.serving
        if leader and self._fast_acquires >= WARM_UP and at >= self._used_at + REOPEN_PAUSE:
            self._fast_acquires = 0
            self._used_at = at
            with suppress(RuntimeError):  # no more threads
                start_thread(self._open, leader.sibling(at), epoch)

    def _take(self) -> Connection | None:
        try:
            connection = self._idle.pop()
        except IndexError:
            return None
        return connection if connection.epoch == self._broker.links.epoch and connection.is_alive() else None

    def _open(self, link: Link, epoch: int) -> None:
        """Connects on a background thread. After a failure, calls keep using the broker, which reports errors."""
        config = self._broker.config
        with suppress(OSError, ValueError, ProtocolError):
            connection = Connection(reach(link, link.session), link, epoch)
            link.state = State.GREETING
            with ForkGuard():
                if config.tls:
                    link.secure(config.tls, config.tls_name)
            while link.state is State.GREETING:
                connection.flush()
                if not connection.poll.poll(HANDSHAKE_TIMEOUT * 1000):
                    return
                with ForkGuard():
                    connection.receive()
                    if link.greet(now(), config):
                        return
            connection.flush()
            # The server does not acknowledge a secret, so a ping tells whether it accepted this one.
            reply = connection.exchange(b"P", b"", now() + HANDSHAKE_TIMEOUT) if link.is_extended else None
            if reply and reply.op == "E":
                self._driver.order(lambda *_: config.secret.request_reread())
            elif reply:
                self._idle.append(connection)
            if self._broker.is_closing:
                self._idle.clear()
