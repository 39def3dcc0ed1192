"""All connections of a client: over which one a request goes (CC-2)."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from ._link import Kind, Link, State
from ._requests import Acquire
from ._results import AcquireError, Auth, Protocol, Timeout
from ._timers import Timers


class Links:
    def __init__(self, now: float, addresses: list[tuple[str, str, int]]) -> None:
        each = 2 if len(addresses) == 1 else 1  # CC-1
        self._links = [Link(*address, now) for address in addresses for _ in range(each)]
        self._leader: str | None = None
        self._hint: str | None = None  # the last leader that any node named, configured or not
        self._turns = 0

    def __iter__(self) -> Iterator[Link]:
        return iter(self._links)

    def set_leader(self, address: str) -> None:
        """Only a configured address can be gone to; any other clears what was known."""
        self._leader = address if any(link.address == address for link in self._links) else None
        self._hint = address or self._hint

    def is_suspect(self, link: Link) -> bool:
        """Returns whether acquires are pending on a node that seems unaware of the latest leader (CC-7)."""
        is_informed = self._hint in (None, link.address, link.named_leader)
        return link.state is State.READY and bool(link.acquires) and not is_informed

    def probe_suspects(self, now: float, timers: Timers) -> None:
        for link in self._links:
            if not self.is_suspect(link):
                link.probe.cancel()
                continue
            due = link.probe.due
            if frame := link.probe.poll(now):
                link.write(frame)
            if link.probe.due is not None and link.probe.due != due:
                timers.wake(link.probe.due, link)

    def redirect_timeout(self, reason: str) -> Timeout:
        """Returns the error for an acquire that no node served, naming the leader if it is not configured (CC-2)."""
        if any(link.was_moved for link in self._links) and all(link.address != self._hint for link in self._links):
            reason = (
                f"redirected to leader {self._hint}, which is not a configured address; "
                "add it to the client's addresses"
            )
        return Timeout(reason)

    def route(self, avoided: Collection[Link] = ()) -> Link | None:
        """The leader's, if it is known, else the usable ones in turn; None if that takes nothing now."""
        ready = [link for link in self._links if link.state is State.READY and link not in avoided]
        ready = [link for link in ready if link.address == self._leader] or ready
        free = [link for link in ready if link.takes_frames]
        self._turns += 1
        return free[self._turns % len(free)] if free else None

    def awaits_leader(self, now: float, acquire: Acquire, timers: Timers) -> bool:
        """Whether a leader that is only being connected to is waited for: a tenth of the wait, 250 ms at most."""
        states = {link.state for link in self._links if link.address == self._leader}
        if not acquire.terms.wait or State.READY in states or not states & {State.CONNECTING, State.GREETING}:
            return False
        if acquire.awaits_leader_until is None:
            acquire.awaits_leader_until = now + min((acquire.deadline - now) / 10, 0.25)
            timers.wake(acquire.awaits_leader_until, acquire)
        return now < acquire.awaits_leader_until

    @property
    def are_refused(self) -> bool:
        """Whether none can carry an acquire, as the secret is wrong (CC-3)."""
        return all(link.failure and link.failure.kind is Kind.AUTH for link in self._links)

    def why_unsent(self, acquire: Acquire) -> AcquireError:
        """How an acquire ends that no server has (CA-4)."""
        is_any_ready = any(link.state is State.READY for link in self._links)
        failures = [link.failure for link in self._links if link.failure and not is_any_ready]
        for failure in failures:
            if failure.kind is Kind.AUTH:
                return Auth()
            if failure.kind is Kind.PROTOCOL:
                return Protocol(failure.text)
        if acquire.sent_away:
            return self.redirect_timeout(acquire.sent_away)
        if is_any_ready:
            return Timeout()
        if any(failure.kind is Kind.REDIRECTED for failure in failures):
            return self.redirect_timeout(failures[0].text)
        return Timeout(failures[0].text if failures else "no server has responded yet")
