"""The fast path of the blocking client: a connection on which the calling thread does its own I/O.

A signal handler, `KeyboardInterrupt` or greenlet kill can interrupt a caller at any instruction, so callers never
run the broker. A caller takes the connection with an atomic `pop` and puts it back only after a complete exchange.
The broker takes over any request without a prompt, ordinary reply, and resumes or cancels it by request id.
"""

from __future__ import annotations

import math
import select
import socket
import sys
from collections import deque
from contextlib import suppress

from ._broker import Broker
from ._channel import State
from ._driver import Driver
from ._frames import GRANT, Frame, encode, release_payload, take_frame
from ._holds import Hold
from ._requests import Acquire, Link, ReleaseOutcome, Tell
from ._results import Busy, Indeterminate, Released, Timeout
from ._runtime import ForkGuard, active_gevent, now, original, start_thread
from ._sockets import NO_SIGPIPE, reach, reraise_if_interrupt
from ._uwsgi import is_uwsgi_master
from ._wire import ProtocolError

TIMEOUT = 0.1  # until the broker takes over
WARM_UP = 8  # fast acquires before the extra connection is worth opening
FAST = 0.01  # above this latency, the thread hop is insignificant
REOPEN_PAUSE = 1.0
HANDSHAKE_TIMEOUT = 3.0


class _Connection:
    """An extended connection with at most one outstanding request. It closes when its last reference is dropped."""

    def __init__(self, stream: socket.socket, link: Link, epoch: int) -> None:
        self.stream, self.link, self.epoch = stream, link, epoch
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
            return None
        return self.reply(deadline)

    def reply(self, deadline: float) -> Frame | None:
        """Waits for the reply to the latest request."""
        link, queued = self.link, None
        try:
            while self._wait(deadline - now()):
                self.receive()
                while frame := take_frame(link.input, link.features):
                    if frame.id == link.last_id or (frame.op, frame.payload) == ("E", b"auth_failed"):
                        if frame.op != "Q":
                            return frame
                        queued = frame
        except (OSError, ProtocolError) as error:
            reraise_if_interrupt(error)
            return None
        return queued

    def _wait(self, timeout: float) -> bool:
        if timeout <= 0:
            return False
        if active_gevent():
            return bool(sys.modules["gevent.select"].select([self.stream], [], [], timeout)[0])
        return bool(self.poll.poll(timeout * 1000))


class Direct:
    """One client's direct connection, opened once the client has proved to be busy."""

    def __init__(self, driver: Driver, broker: Broker) -> None:
        self._driver, self._broker = driver, broker
        self._idle: deque[_Connection] = deque(maxlen=1)
        self._fast_acquires = 0
        self._used_at = -math.inf
        driver.on_stop = self._idle.clear

    def acquire(self, acquire: Acquire) -> Hold | None:
        """Returns the hold, or `None` if the broker must continue. The caller must cancel after any exception."""
        broker = self._broker
        connection = self._take() if broker.is_idle and self._driver.is_idle else None
        if connection is None:
            return None
        if not connection.link.supports(acquire.features):
            self._idle.append(connection)
            return None
        sent_at = self._used_at = now()
        acquire.reset_request_id()
        acquire.may_hold = True
        # Whoever pops this entry, the caller or a closing broker, is responsible for the request.
        broker.direct[acquire] = True
        if broker.is_closing:
            acquire.may_hold = False
            return None
        copy = acquire.next_copy(sent_at, connection.link.stamp)
        frame = connection.exchange(*copy, min(sent_at + TIMEOUT, acquire.deadline))
        if frame is None:
            return None
        if frame.op == "S":
            connection.link.stamp = int.from_bytes(frame.payload, "big")
        if frame.op in "AQTBS":
            self._idle.append(connection)
        if frame.op == "A":
            return self._accept(acquire, sent_at, frame)
        acquire.may_hold = frame.op not in "TBSME"
        if frame.op in "TB":
            broker.direct.pop(acquire, None)
            raise Timeout(blocker=broker.holds.mark_own(frame.blocker)) if frame.op == "T" else Busy()
        if frame.op == "Q":
            acquire.position = frame.payload
        return None

    def _accept(self, acquire: Acquire, sent_at: float, frame: Frame) -> Hold | None:
        broker, at = self._broker, now()
        token, queued_ms = GRANT.unpack(frame.payload)
        hold = acquire.hold(at, sent_at, token, queued_ms, frame.slot)
        if at >= acquire.deadline or hold.remaining(at) <= acquire.terms.budget:
            return None
        acquire.grant = hold
        broker.holds.add(hold)
        if not broker.direct.pop(acquire, False):
            raise Indeterminate
        if hold.terms.auto_renew or not broker.is_idle:  # another acquire may be waiting for the in-flight slot
            self._driver.order(lambda broker, _: broker.renewals.schedule(hold))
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
        self._idle.append(connection)
        self._broker.holds.remove(hold)
        if hold.watchers or self._broker.is_closing:
            self._driver.order(lambda *_: hold.notify())
        return Released.RELEASED if frame.op == "R" else Released.NOT_HELD

    def _release_again(self, hold: Hold, connection: _Connection) -> ReleaseOutcome:
        """Repeats an unconfirmed release through the broker."""

        def release(broker: Broker, at: float, tell: Tell[ReleaseOutcome]) -> None:
            broker.release(at, hold.key, hold.token, tell)

        outcome = self._driver.wait(release, Released.UNCONFIRMED)
        if outcome not in (Released.NOT_HELD, Released.OVER):
            return outcome
        # Only the late reply to the first copy tells whether that copy ended the hold or the lock had been lost.
        late = connection.reply(now() + TIMEOUT)
        if late is None or late.op not in "RNME":
            return Released.OVER
        return Released.RELEASED if late.op == "R" else outcome

    def record(self, acquire: Acquire) -> None:
        """Notes an acquire that the broker completed, and opens the connection after enough fast ones."""
        at, links = now(), self._broker.links
        if self._idle or at - acquire.started > FAST or not hasattr(select, "poll") or is_uwsgi_master():
            return
        self._fast_acquires += 1
        epoch, leader = links.epoch, links.serving
        if leader and self._fast_acquires >= WARM_UP and at >= self._used_at + REOPEN_PAUSE:
            self._fast_acquires, self._used_at = 0, at
            with suppress(RuntimeError):  # no more threads
                start_thread(self._open, leader.sibling(at), epoch)

    def _take(self) -> _Connection | None:
        try:
            connection = self._idle.pop()
        except IndexError:
            return None
        return connection if connection.epoch == self._broker.links.epoch and connection.is_alive() else None

    def _open(self, link: Link, epoch: int) -> None:
        """Connects on a background thread. After a failure, calls keep using the broker, which reports errors."""
        config = self._broker.config
        with suppress(OSError, ValueError, ProtocolError):
            connection = _Connection(reach(link, link.session), link, epoch)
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
                self._driver.order(lambda *_: config.secret.reread())
            elif reply:
                self._idle.append(connection)
            if self._broker.is_closing:
                self._idle.clear()
