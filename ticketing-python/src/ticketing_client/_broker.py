"""All of a client but its sockets, its clock and its thread: bytes and time go in, bytes and results come out.

Whoever drives it, on one thread, tells it what happens (`handle_...`), and then does what `poll_action` and
`poll_transmit` say, until they say nothing. `now` is in seconds, on a clock that never goes back.
"""

from __future__ import annotations

import enum
import random
import ssl
from collections import deque
from typing import Callable, NamedTuple

from ._link import Failure, Kind, Link, State
from ._links import Links
from ._releases import Releases, retry_pause
from ._requests import MAX_ID, Acquire, AcquireOutcome, Grant, Release, Tell
from ._results import (
    AcquireError,
    Auth,
    Busy,
    ClientCapacity,
    Closed,
    Indeterminate,
    InsufficientLease,
    OwnersExhausted,
    Rejected,
    Released,
    Timeout,
)
from ._timers import Timers
from ._wire import ProtocolError, Reply, acquire_frame, is_key, release_frame, response, take_line, take_replies

CONNECT_TIMEOUT = 10.0  # CC-4
DRAIN_TIMEOUT = 2.0  # CA-5
ANSWER_TIMEOUT = 5.0  # CR-2
CLOSE_TIMEOUT = 5.0  # CC-6
LONGEST_PAUSE = 3.2  # CC-3


class Do(enum.Enum):
    """What the driver has to do with a link's transport."""

    CONNECT = enum.auto()
    SHUT_DOWN = enum.auto()  # for writing
    HANG_UP = enum.auto()
    RESET = enum.auto()  # to hang up, so that what the server still writes fails


class Action(NamedTuple):
    do: Do
    link: Link
    last_words: bytes = b""  # to be written before, if that does not block


class _Offer(NamedTuple):
    """A frame that the transport was given, and may have taken nothing of."""

    request: Acquire | Release
    link: Link
    frame: bytes
    at: float


class Broker:
    """The requests of one client, over all its connections."""

    def __init__(
        self,
        now: float,
        addresses: list[tuple[str, str, int]],
        secret: bytes = b"",
        tls: ssl.SSLContext | None = None,
        max_in_flight: int = 1024,
        first_owner: int = 1,
        chance: Callable[[], float] = random.random,
    ) -> None:
        self._secret, self._tls, self._max_in_flight, self._chance = secret, tls, max_in_flight, chance
        self._links, self._timers = Links(now, addresses), Timers()
        self._releases = Releases(self._links, self._timers)
        self._next_owner = first_owner
        self._acquires: dict[int, Acquire] = {}  # by owner
        self._unsent: dict[int, Acquire] = {}  # those of them that want a link now
        self._offer: _Offer | None = None
        self._actions: deque[Action] = deque()
        self._closing_until: float | None = None
        self._closers: list[Tell[None]] = []
        self.is_closed = False
        for link in self._links:
            self._timers.wake(now, link)

    # What the application wants.

    def acquire(self, acquire: Acquire, tell: Tell[AcquireOutcome]) -> None:
        if refusal := self._refusal(acquire.terms.unless_full):
            tell(refusal)
            return
        acquire.owner, acquire.tell = self._next_owner, tell
        self._next_owner += 1
        self._acquires[acquire.owner] = self._unsent[acquire.owner] = acquire
        self._timers.wake(acquire.deadline, acquire)
        if acquire.terms.grace:
            self._timers.wake(acquire.deadline + acquire.terms.grace, acquire)

    def _refusal(self, unless_full: bool) -> AcquireError | None:
        if self._closing_until is not None:
            return Closed()
        if self._links.are_refused:
            return Auth()
        if unless_full and len(self._acquires) >= self._max_in_flight:
            return ClientCapacity(self._max_in_flight)
        return OwnersExhausted() if self._next_owner > MAX_ID else None  # CO-1

    def cancel(self, now: float, acquire: Acquire) -> None:
        """Nobody waits for it any more (CA-11). A ticket that it has become is given back."""
        acquire.is_wanted = False
        if acquire.grant:
            self.discard(now, acquire.grant.key, acquire.grant.token)
            acquire.grant = None
        elif acquire.link is None:
            self._forget(acquire)

    def release(self, now: float, key: bytes, token: int, tell: Tell[Released]) -> None:
        if self.is_closed:
            tell(Released.UNCONFIRMED)
        else:
            self._releases.begin(now, key, token, tell)

    def discard(self, now: float, key: bytes, token: int, is_dropped: bool = False) -> None:
        """Gives a lock back, and nobody waits for what becomes of that (CR-3)."""
        if self.is_closed:
            self._releases.given_up += 1
        else:
            self._releases.compensate(now, key, token, self._releases.tickets.pop((key, token), None), is_dropped)

    def close(self, now: float, tell: Tell[None] = lambda _: None) -> None:
        """CC-6"""
        if self.is_closed:
            tell(None)
        else:
            self._closers.append(tell)
        if self._closing_until is None:
            self._closing_until = now + CLOSE_TIMEOUT
            for acquire in list(self._acquires.values()):
                acquire.is_wanted = False
                if acquire.link is None:
                    self._end(acquire, Closed())
                else:
                    acquire.tell(Indeterminate())

    def abandon(self, now: float, tell: Tell[None]) -> None:
        """Closes without waiting for tickets that somebody may still have: they are given back."""
        for key, token in list(self._releases.tickets):
            self.discard(now, key, token)
        self.close(now, tell)

    def end(self, now: float) -> None:
        """Nothing carries bytes any more, for whatever reason: nobody may wait for what they would bring.

        What is wanted behind this is answered at once, and may be on any thread.
        """
        self.close(now)
        self._releases.end_all()
        self.is_closed = True
        for tell in self._closers:
            tell(None)

    @property
    def given_up(self) -> int:
        return self._releases.given_up

    # What the network and the clock bring.

    def handle_connected(self, now: float, link: Link) -> None:
        link.state = State.GREETING
        link.expect_first_byte(now)
        if link.first_byte_until is not None:
            self._timers.wake(link.first_byte_until, link)
        if self._tls:
            try:
                link.secure(self._tls)
            except ProtocolError as error:
                self._end_session(now, link, Failure(Kind.PROTOCOL, f"{link.address}: {error}"))

    def handle_data(self, now: float, link: Link, data: bytes) -> None:
        try:
            link.receive(data)
            if link.state is State.GREETING:
                self._greet(now, link)
            if link.state is not State.GREETING:
                for reply in take_replies(link.input):
                    self._handle_reply(now, link, reply)
                    if link.state not in (State.READY, State.DRAINING):
                        return
        except ProtocolError as error:
            self._end_session(now, link, Failure(Kind.PROTOCOL, f"{link.address}: {error}"))
        else:
            if link.is_ended:
                self.handle_end(now, link, "connection closed by the server")
            else:
                self._end_drained(now, link)

    def handle_end(self, now: float, link: Link, why: str) -> None:
        """The stream has ended, or could not be made."""
        self._end_session(now, link, Failure(Kind.LOST, f"{link.address}: {why}"))

    def handle_write_error(self, now: float, link: Link, why: str) -> None:
        """That is no proof that nothing more can be read (CA-9)."""
        self._offer = None
        if link.state is State.GREETING:
            self.handle_end(now, link, why)
        else:
            self._drain(now, link, Failure(Kind.LOST, f"{link.address}: {why}"))

    def handle_written(self, link: Link, count: int) -> None:
        """How much was taken of what `poll_transmit` gave. Of what nothing was taken, nothing was sent (CA-3)."""
        offer, self._offer = self._offer, None
        if offer is None:
            del link.output[:count]
            link.is_full = bool(link.output)
            return
        link.is_full = count < len(offer.frame)
        if count:
            link.output += offer.frame[count:]
            self._handed_out(offer)

    def handle_writable(self, link: Link) -> None:
        link.is_full = False

    def handle_timeout(self, now: float) -> None:
        """To be called behind all input that was there at `now`: an answer that is there is used (CA-7)."""
        while timed := self._timers.take_due(now):
            if isinstance(timed, Acquire):
                self._look_at_acquire(now, timed)
            elif isinstance(timed, Release):
                self._releases.look_at(now, timed)
            elif isinstance(timed, Link):
                self._look_at_link(now, timed)
        if self._closing_until is not None:
            is_busy = self._acquires or self._releases or self._releases.tickets
            if now >= self._closing_until or not is_busy:
                self.is_closed = True
                for link in self._links:
                    self._hang_up(link)
                    link.state = State.CLOSED

    # What comes out.

    def poll_action(self) -> Action | None:
        return self._actions.popleft() if self._actions else None

    def poll_transmit(self, now: float) -> tuple[Link, bytes] | None:
        """Bytes for a link's transport; `handle_written` or `handle_write_error` has to follow."""
        self._links.probe_suspects(now, self._timers)
        for link in self._links:
            if link.output and not link.is_full and link.state in (State.GREETING, State.READY):
                return link, bytes(link.output)
        offer = self._offer_release(now) or self._offer_acquire(now)  # CR-4
        if offer is None:
            return None
        if offer.link.is_secure:
            # To enter TLS is to be handed out (CA-3).
            offer.link.write(offer.frame)
            self._handed_out(offer)
            return offer.link, bytes(offer.link.output)
        self._offer = offer
        return offer.link, offer.frame

    def poll_timeout(self) -> float | None:
        """When `handle_timeout` may have something to do, if nothing else happens."""
        return min((at for at in (self._timers.next(), self._closing_until) if at is not None), default=None)

    # Sending.

    def _offer_release(self, now: float) -> _Offer | None:
        if found := self._releases.poll():
            release, link = found
            return _Offer(release, link, release_frame(release.token, release.key), now)
        return None

    def _offer_acquire(self, now: float) -> _Offer | None:
        if sum(len(link.acquires) for link in self._links) >= self._max_in_flight:  # CC-5
            return None
        for acquire in self._unsent.values():
            if now >= acquire.deadline:
                continue
            if self._links.awaits_leader(now, acquire, self._timers):
                continue
            link = self._links.route()
            if link is None:
                return None
            terms = acquire.terms
            frame = acquire_frame(acquire.wait_left(now), terms.lease, acquire.owner, terms.key)
            return _Offer(acquire, link, frame, now)
        return None

    def _handed_out(self, offer: _Offer) -> None:
        request, link = offer.request, offer.link
        if isinstance(request, Acquire):
            del self._unsent[request.owner]
            link.acquires[request.owner] = request
            request.link, request.sent_at = link, offer.at
        else:
            link.releases[request] = offer.at
            self._releases.sent(offer.at, request, link)
            self._timers.wake(offer.at + ANSWER_TIMEOUT, link)

    # What is due.

    def _look_at_acquire(self, now: float, acquire: Acquire) -> None:
        if acquire.is_answered:
            if now >= acquire.deadline and acquire.take():  # its caller is late (CA-7)
                self.cancel(now, acquire)
        elif acquire.link is None:
            if now >= acquire.deadline:
                self._end(acquire, self._links.why_unsent(acquire))
            elif now >= acquire.pauses_until:
                self._unsent[acquire.owner] = acquire
        elif now >= acquire.deadline + acquire.terms.grace:
            acquire.tell(Indeterminate())
            failure = Failure(Kind.OVERDUE, f"{acquire.link.address}: request timed out")
            self._drain(now, acquire.link, failure)

    def _look_at_link(self, now: float, link: Link) -> None:
        if link.until is not None and now >= link.until:
            if link.state is State.WAITING:
                link.session += 1
                link.state, link.until = State.CONNECTING, now + CONNECT_TIMEOUT
                self._timers.wake(link.until, link)
                self._actions.append(Action(Do.CONNECT, link))
            else:
                text = f"{link.address}: connect or handshake timed out after 10 s"
                self._end_session(now, link, Failure(Kind.HANDSHAKE, text))
        elif link.first_byte_until is not None and now >= link.first_byte_until:
            link.double_first_byte_timeout()
            self._end_session(now, link, Failure(Kind.HANDSHAKE, f"{link.address}: connected but received no data"))
        elif link.probe.has_failed(now) and self._links.is_suspect(link):
            text = f"{link.address}: node is unresponsive and another node is the leader"
            self._end_session(now, link, Failure(Kind.UNRESPONSIVE, text))
        elif any(now >= at + ANSWER_TIMEOUT for at in link.releases.values()):
            # A connection that leaves a release unanswered for so long does not serve.
            self._drain(now, link, Failure(Kind.UNRESPONSIVE, f"{link.address}: release timed out"))

    def _hang_up(self, link: Link) -> None:
        # A server that was frozen will read the acquires yet, and takes back only what it cannot deliver (OP-7). Of
        # releases a reset might lose some.
        do = Do.RESET if link.acquires and not link.releases else Do.HANG_UP
        self._actions.append(Action(do, link, link.farewell()))

    def _end(self, acquire: Acquire, error: AcquireError) -> None:
        self._forget(acquire)
        acquire.tell(error)

    def _forget(self, acquire: Acquire) -> None:
        self._acquires.pop(acquire.owner, None)
        self._unsent.pop(acquire.owner, None)
        if acquire.link:
            acquire.link.acquires.pop(acquire.owner, None)
        acquire.is_answered = True

    # Answers.

    def _greet(self, now: float, link: Link) -> None:
        line = take_line(link.input)
        if line is not None:
            link.write(response(self._secret, line))
            link.state, link.until, link.ready_at, link.failure = State.READY, None, now, None

    def _handle_reply(self, now: float, link: Link, reply: Reply) -> None:
        link.probe.handle_reply(reply)
        if reply.op == b"A":
            self._handle_grant(now, link, reply)
        elif reply.op in b"TB":
            acquire = link.acquires.get(reply.number)
            if acquire is None or acquire.terms.key != reply.body:
                raise ProtocolError("reply matches no request")
            self._end(acquire, Timeout() if reply.op == b"T" else Busy())  # CA-8
        elif reply.op in b"RN":
            if not is_key(reply.body):
                raise ProtocolError("invalid key in reply")
            for release in [one for one in link.releases if (one.key, one.token) == (reply.body, reply.number)]:
                del link.releases[release]
            self._releases.answered(link, reply.body, reply.number, reply.op == b"R")
        elif reply.op in b"ML":
            leader = reply.body.decode().lower()
            self._links.set_leader(leader)  # CC-2
            if reply.op == b"M":
                link.was_moved = True
                self._redirect(now, link, Failure(Kind.REDIRECTED, f"{link.address}: redirected to leader {leader}"))
            elif leader:
                link.named_leader = leader
        else:
            self._handle_error(now, link, reply.body.decode())

    def _handle_grant(self, now: float, link: Link, reply: Reply) -> None:
        acquire = link.acquires.get(reply.number)
        if acquire is None or acquire.terms.key != reply.body:
            # Its token is known, and so it is released first, unless it is that of a live ticket (CA-13).
            key = reply.body if is_key(reply.body) else acquire.terms.key if acquire else None
            if key and all(token != reply.token for _, token in self._releases.tickets):
                self._releases.compensate(now, key, reply.token, None)
            raise ProtocolError("grant matches no request")
        terms, origin = acquire.terms, (link, link.session)
        valid_until = acquire.sent_at + terms.lease - terms.lease / 1000  # CD-3
        left = valid_until - now
        self._forget(acquire)
        if acquire.is_wanted and now < acquire.deadline and left >= terms.budget and left > 0:
            self._releases.tickets[terms.key, reply.token] = origin
            acquire.succeed(Grant(terms.key, reply.token, valid_until))
            return
        self._releases.compensate(now, terms.key, reply.token, origin)
        if now >= acquire.deadline:
            acquire.tell(Indeterminate())  # CA-7
        else:
            acquire.tell(InsufficientLease(terms.budget, max(left, 0), reply.token))

    def _handle_error(self, now: float, link: Link, reason: str) -> None:
        if reason == "auth_failed":
            text = f"{link.address}: authentication failed: wrong secret"
            self._redirect(now, link, Failure(Kind.AUTH, text))
        elif reason in ("not_active", "no_leader"):
            link.was_moved = False
            text = f"{link.address}: node is not serving requests ({reason})"
            self._redirect(now, link, Failure(Kind.REDIRECTED, text))
        elif reason in ("bad_key", "bad_lease") and len(link.acquires) == 1 and not link.releases:
            for acquire in list(link.acquires.values()):
                self._end(acquire, Rejected(reason))
        else:
            raise ProtocolError(f"error matches no request: {reason}")  # FR-10

    # Sessions and their ends.

    def _redirect(self, now: float, link: Link, failure: Failure) -> None:
        """A final answer: of what is unanswered nothing was executed (CA-10)."""
        for acquire in list(link.acquires.values()):
            if not acquire.is_wanted or now >= acquire.deadline:
                self._end(acquire, self._links.redirect_timeout(failure.text))
                continue
            del link.acquires[acquire.owner]
            acquire.link = acquire.awaits_leader_until = None
            acquire.pauses_until = now + retry_pause(acquire.pauses)
            acquire.pauses += 1
            acquire.sent_away = failure.text
            self._timers.wake(acquire.pauses_until, acquire)
        releases, link.releases = link.releases, {}
        for release in releases:
            self._releases.lost(release, link, now + retry_pause(release.pauses))
            release.pauses += 1
        self._end_session(now, link, failure)

    def _drain(self, now: float, link: Link, failure: Failure) -> None:
        """Writing is shut down at once; what the server had under way is read for 2 s (CA-5)."""
        if link.state is not State.READY:
            return
        link.state, link.until, link.failure = State.DRAINING, now + DRAIN_TIMEOUT, failure
        self._timers.wake(link.until, link)
        self._actions.append(Action(Do.SHUT_DOWN, link, link.farewell()))
        self._end_drained(now, link)

    def _end_drained(self, now: float, link: Link) -> None:
        if link.state is State.DRAINING and not link.is_waited_for and link.failure:
            self._end_session(now, link, link.failure)

    def _end_session(self, now: float, link: Link, failure: Failure) -> None:
        if link.state in (State.WAITING, State.CLOSED):
            return
        if link.state is State.DRAINING and link.failure:
            failure = link.failure
        has_lived = link.state in (State.READY, State.DRAINING) and now - link.ready_at >= 1
        self._hang_up(link)
        for acquire in list(link.acquires.values()):
            self._end(acquire, Indeterminate())  # CA-9
        releases, link.releases = link.releases, {}
        for release in releases:
            release.may_be_done = True
            self._releases.lost(release, link, now)
        # CC-3
        is_failed = failure.kind is Kind.AUTH or not (has_lived or failure.kind in (Kind.REDIRECTED, Kind.OVERDUE))
        link.failures = min(link.failures + 1, 6) if is_failed else 0
        if not is_failed and failure.kind not in (Kind.REDIRECTED, Kind.OVERDUE, Kind.UNRESPONSIVE):
            del link.tried[-1:]  # it was of use (CC-4)
        pause = LONGEST_PAUSE if failure.kind is Kind.AUTH else 0.1 * 2 ** max(0, link.failures - 1)
        link.clear()
        link.failure, link.state = failure, State.WAITING
        link.until = now + pause * (1 + self._chance() / 2)
        self._timers.wake(link.until, link)
        if self._links.are_refused:
            for acquire in [acquire for acquire in self._acquires.values() if acquire.link is None]:
                self._end(acquire, Auth())
