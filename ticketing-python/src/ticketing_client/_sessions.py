"""The life cycle of connections: connecting, timing out, draining and reconnecting (CC)."""

from __future__ import annotations

import enum
from collections import deque
from typing import Callable, NamedTuple

from ._channel import NO_CHALLENGE, REFUSED, Failure, Kind, State
from ._config import Config
from ._links import Links
from ._requests import Link
from ._timers import Timers
from ._wire import ProtocolError

CONNECT_TIMEOUT = 10.0  # CC-4
DRAIN_TIMEOUT = 2.0  # CA-5
ANSWER_TIMEOUT = 5.0  # CR-2
LONGEST_PAUSE = 3.2  # CC-3
# A server refuses a connection as it accepts it. A TLS or HTTP port closes later, after waiting for the client.
REFUSAL_TIME = 1.0


class Do(enum.Enum):
    """An operation that the driver must perform on a link's socket."""

    CONNECT = enum.auto()
    SHUT_DOWN = enum.auto()  # for writing
    HANG_UP = enum.auto()
    RESET = enum.auto()  # close with a TCP reset, so that the server's later writes fail


class Action(NamedTuple):
    do: Do
    link: Link
    last_words: bytes = b""  # written first, unless that would block


class Sessions:
    """Calls `on_lost` for the requests of a closed connection, and `on_refused` if no server accepts the secret."""

    def __init__(
        self,
        config: Config,
        links: Links,
        timers: Timers,
        chance: Callable[[], float],
        on_lost: Callable[[float, Link, Failure], None],
        on_refused: Callable[[float], None],
    ) -> None:
        self._config = config
        self._links = links
        self._timers = timers
        self._chance = chance
        self._on_lost = on_lost
        self._on_refused = on_refused
        self.actions: deque[Action] = deque()

    def handle_connected(self, now: float, link: Link) -> None:
        link.state = State.GREETING
        link.connected_at = now
        link.step_started_at = now
        link.wants_forwarding = self._links.has_shared_address and not self._config.base_protocol
        self._links.watch_handshake(link)
        link.expect_first_byte(now)
        if link.first_byte_until is not None:
            self._timers.wake(link.first_byte_until, link)
        if self._config.tls:
            try:
                link.secure(self._config.tls, self._config.tls_name)
            except ProtocolError as error:
                self.end(now, link, Failure(Kind.PROTOCOL, f"{link.address}: {error}"))

    def handle_timeout(self, now: float, link: Link) -> None:
        if link.until is not None and now >= link.until:
            if link.state is State.WAITING:
                link.session += 1
                link.state = State.CONNECTING
                link.until = now + CONNECT_TIMEOUT
                link.step_started_at = now
                self._timers.wake(link.until, link)
                self._links.watch_handshake(link)
                self.actions.append(Action(Do.CONNECT, link))
            else:
                text = f"{link.address}: connect or handshake timed out after 10 s"
                self.end(now, link, Failure(Kind.HANDSHAKE, text))
        elif link.first_byte_until is not None and now >= link.first_byte_until:
            link.double_first_byte_timeout()
            self.end(now, link, Failure(Kind.HANDSHAKE, f"{link.address}: connected but received no data"))
        elif now >= self._links.stalls_at(link):
            if self._links.is_foremost(link):
                link.step_started_at = now
                self._links.watch_handshake(link)
            else:
                self.end(now, link, Failure(Kind.STALLED, f"{link.address}: no challenge received"))
        elif link.is_extended:
            if not link.check_liveness(now):
                self.end(now, link, Failure(Kind.UNRESPONSIVE, f"{link.address}: no reply to a ping"))
                self._links.doubt_all(now)
        elif link.probe.has_failed(now) and self._links.is_suspect(link):
            text = f"{link.address}: node is unresponsive and another node is the leader"
            self.end(now, link, Failure(Kind.UNRESPONSIVE, text))
        elif any(now >= at + ANSWER_TIMEOUT for at in link.releases.values()):
            # A connection that leaves a release unanswered for 5 s is considered dead.
            self.drain(now, link, Failure(Kind.UNRESPONSIVE, f"{link.address}: release timed out"))

    def hang_up(self, link: Link) -> None:
        # A frozen server still executes the acquires when it resumes, and revokes only the grants that it cannot
        # deliver (OP-7). A reset makes delivery fail, but could also discard pending releases.
        ops = {sent.op for sent in link.pending.values()} - {b"O"}
        is_acquiring = link.acquires or (ops and ops <= {b"A", b"G"})
        do = Do.RESET if is_acquiring and not link.releases else Do.HANG_UP
        self.actions.append(Action(do, link, link.farewell()))

    def drain(self, now: float, link: Link, failure: Failure) -> None:
        """Half-closes the connection, and reads the replies in flight for up to 2 s (CA-5)."""
        if link.state is not State.READY:
            return
        link.state = State.DRAINING
        link.until = now + DRAIN_TIMEOUT
        link.failure = failure
        self._timers.wake(link.until, link)
        self.actions.append(Action(Do.SHUT_DOWN, link, link.farewell()))
        self.end_drained(now, link)

    def end_drained(self, now: float, link: Link) -> None:
        if link.state is State.DRAINING and not link.is_waited_for and link.failure:
            self.end(now, link, link.failure)

    def end(self, now: float, link: Link, failure: Failure) -> None:
        if link.state in (State.WAITING, State.CLOSED):
            return
        if link.state is State.DRAINING and link.failure:
            failure = link.failure
        if link.state is State.GREETING and not (link.is_forwarded or link.input):
            if failure.kind is Kind.LOST and now - link.connected_at < REFUSAL_TIME:
                failure = Failure(failure.kind, f"{failure.text} ({REFUSED})")
            elif failure.kind not in (Kind.PROTOCOL, Kind.WRONG_SERVICE) and not link.is_secure:
                failure = Failure(failure.kind, f"{failure.text} ({NO_CHALLENGE})")
        has_lived = link.state in (State.READY, State.DRAINING) and now - link.ready_at >= 1
        self.hang_up(link)
        self._on_lost(now, link, failure)
        if link.is_retired:
            link.clear()
            link.state = State.CLOSED
            self._links.remove(link)
            return
        # CC-3
        is_failed = failure.kind is Kind.AUTH or not (has_lived or failure.kind in (Kind.REDIRECTED, Kind.OVERDUE))
        is_failed |= link.state is State.GREETING  # a follower that cannot forward must not be reconnected in a loop
        link.failures = link.failures + 1 if is_failed else 0
        if not is_failed and failure.kind not in (Kind.REDIRECTED, Kind.OVERDUE, Kind.UNRESPONSIVE):
            del link.tried[-1:]  # the address worked, so prefer it again (CC-4)
        pause = LONGEST_PAUSE if failure.kind is Kind.AUTH else 0.1 * 2 ** min(max(0, link.failures - 1), 5)
        link.clear()
        link.state = State.WAITING
        if failure.kind is Kind.STALLED:
            pause = 0  # the other connection reports the cause, if there is one
        else:
            link.failure = failure
        link.until = now + pause * (1 + self._chance() / 2)
        self._timers.wake(link.until, link)
        if self._links.is_refusal_final:
            self._on_refused(now)
