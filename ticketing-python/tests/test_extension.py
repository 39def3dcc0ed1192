"""The extended protocol in simulated time, with the test acting as the servers."""

from __future__ import annotations

import os
import random
import struct
import unittest
from typing import Any, Callable, NamedTuple

from ticketing_client import (
    Indeterminate,
    LockLost,
    Loss,
    Rejected,
    Released,
    Timeout,
    Unavailable,
    Unconfirmed,
    Unsupported,
)
from ticketing_client._broker import Broker
from ticketing_client._config import Config
from ticketing_client._frames import GRANT, encode
from ticketing_client._holds import Hold
from ticketing_client._requests import Acquire, Link
from ticketing_client._sessions import Do
from ticketing_client._terms import Terms

POSITION = b"0123456789abcdef"


class Request(NamedTuple):
    link: Link
    op: str
    id: int
    payload: bytes


class Network:
    """Connects a broker to scripted nodes. `a` starts as the leader; nodes answer pings unless they are frozen."""

    jobs = ""  # the nodes that offer that feature

    def __init__(self, hosts: str = "ab", base: str = "", sharing: str = "", checkpoints: str = "") -> None:
        self.broker = Broker(0, Config([(f"{host}:1", host, 1) for host in hosts]), chance=lambda: 0)
        self.now, self.base, self.sharing, self.frozen = 0.0, base, sharing, ""
        self.checkpoints = checkpoints
        self.dropped: list[tuple[Link, int]] = []  # the sessions that have died silently
        self.links: dict[str, Link] = {}
        self.requests: list[Request] = []
        self.base_frames: list[bytes] = []
        self.closed: list[str] = []
        self.outcomes: list[Any] = []
        self.serve: Callable[[Request], object] = self.requests.append
        self.advance(0)
        if not base:
            self.hint("a", "a")

    def advance(self, until: float) -> None:
        self.flush()
        while (due := self.broker.poll_timeout()) is not None and due <= until:
            self.now = max(self.now, due)
            self.broker.handle_timeout(self.now)
            self.flush()
        self.now = until

    def flush(self) -> None:
        while True:
            if transmit := self.broker.poll_transmit(self.now):
                self.broker.handle_written(transmit[0], len(transmit[1]))
                self._receive(*transmit)
            elif not (action := self.broker.poll_action()):
                return
            elif action.do is not Do.CONNECT:
                self.closed.append(action.link.host)
            elif action.link.host not in self.frozen:
                link = self.links[action.link.host] = action.link
                offer = b"Tkt-Ext_AF" if link.host in self.sharing else b"Tkt-Ext_AB"
                offer = b"Tkt-Ext_AV" if link.host in self.checkpoints else offer
                offer = b"Tkt-Ext_CV" if link.host in self.jobs else offer
                nonce = b"" if link.host in self.base else offer
                self.broker.handle_connected(self.now, link)
                self.broker.handle_data(self.now, link, b"sha256 " + nonce.ljust(43, b"A") + b"\n")
                link.output.clear()

    def _receive(self, link: Link, data: bytes) -> None:
        if not link.is_extended:
            self.base_frames.append(data)
        while data and link.is_extended and link.host not in self.frozen and (link, link.session) not in self.dropped:
            op, length, number = struct.unpack_from(">cHQ", data)
            request, data = Request(link, op.decode(), number, data[11 : 3 + length]), data[3 + length :]
            if op == b"P":
                self.reply(request, "P")
            else:
                self.serve(request)

    def reply(self, request: Request, op: str, payload: bytes = b"") -> None:
        for byte in encode(op.encode(), request.id, payload):
            self.broker.handle_data(self.now, request.link, bytes([byte]))

    def hint(self, source: str, leader: str) -> None:
        self.broker.handle_data(self.now, self.links[source], f"L\0\3{leader}:1".encode())

    def take(self, op: str, after: float = 0) -> Request:
        self.advance(self.now + after)
        assert [request.op for request in self.requests] == [op], self.requests
        return self.requests.pop()

    def acquire(self, wait: int = 60, lease: int = 30, **options: Any) -> Acquire:
        acquire = Acquire(Terms.check("k", 0, wait, lease, 1, False, **options), self.now)
        self.broker.acquire(acquire, lambda outcome: (acquire.take(), self.outcomes.append(outcome)))
        return acquire

    def queue(self, wait: int = 60, **options: Any) -> Request:
        self.acquire(wait, **options)
        request = self.take("A")
        self.reply(request, "Q", POSITION)
        return request

    def hold(self, token: int = 7, auto_renew: bool = True, **options: Any) -> Hold:
        self.reply(self.queue(auto_renew=auto_renew, **options), "A", GRANT.pack(token, 0))
        hold = self.outcomes.pop()
        self.broker.renewals.watch(self.now, hold, self.outcomes.append)
        return hold

    @property
    def kinds(self) -> list[type]:
        return [type(outcome) for outcome in self.outcomes]


class Resuming(unittest.TestCase):
    def test_full_leader_is_retried_and_named(self) -> None:
        net = Network()
        net.serve = lambda request: net.reply(request, "E", b"too_many_connections")
        net.acquire(wait=1)
        net.advance(0.5)
        self.assertEqual(net.outcomes, [])
        net.advance(3)
        self.assertEqual((net.kinds, net.closed), ([Unavailable], []))
        self.assertIn("reached --max-connections", str(net.outcomes[0]))

    def test_hint_moves_a_waiter_and_the_old_grant_is_not_released(self) -> None:
        net = Network()
        first = net.queue()
        net.hint("b", "b")
        second = net.take("A")
        self.assertEqual((second.link.host, second.payload[4:22]), ("b", first.payload[4:20] + b"\0\1"))
        self.assertTrue(second.payload.endswith(POSITION))
        for copy in (second, first):
            net.reply(copy, "A", GRANT.pack(7, 0))
        net.advance(9)  # until just before the first renewal
        self.assertEqual((net.kinds, net.requests), ([Hold], []))

    def test_grant_on_the_real_leader_corrects_a_stale_hint(self) -> None:
        net = Network()
        first = net.queue()
        net.hint("b", "b")
        net.take("A")
        net.reply(first, "A", GRANT.pack(7, 0))
        self.assertEqual(net.take("A").link.host, "a")

    def test_silent_connection_is_abandoned_after_a_ping(self) -> None:
        net = Network()
        net.queue()
        net.frozen = "a"
        net.advance(4.9)
        self.assertEqual(net.closed, [])
        self.assertEqual(net.take("A", after=0.2).link.host, "b")

    def test_waiter_pings_while_it_only_receives(self) -> None:
        net = Network()
        busy, pings = [net.queue() for _ in range(20)], [0.0]
        net.queue()
        reply = net.reply
        net.reply = lambda request, op: (op == "P" and pings.append(net.now), reply(request, op))
        for request in busy:
            net.advance(net.now + 1)
            net.reply(request, "B")
        gaps = [later - earlier for earlier, later in zip(pings, [*pings[1:], net.now])]
        self.assertLess(max(gaps), 5, "the server withholds its replies after 5 s")
        self.assertGreaterEqual(min(gaps[:-1]), 2)
        self.assertEqual(net.closed, [])

    def test_contended_timeout_needs_no_cancel_and_closes_nothing(self) -> None:
        net = Network()
        request = net.queue()
        net.advance(60.1)
        net.reply(request, "T")
        net.advance(100)
        self.assertEqual((net.kinds, net.requests, net.closed), ([Timeout], [], []))

    def test_failure_after_an_unknown_outcome_waits_for_the_cancel(self) -> None:
        for op in "IU":
            net = Network()
            net.reply(net.queue(), op)
            net.reply(net.take("A", after=0.1), "T")
            cancel = net.take("C")
            self.assertEqual(net.outcomes, [])
            net.reply(cancel, "C", b"\2")
            self.assertEqual(net.kinds, [Timeout])

    def test_cancel_and_release_outlast_an_election(self) -> None:
        net = Network()
        net.broker.release(0, b"k", net.hold().token, net.outcomes.append)
        net.reply(net.take("R"), "I")
        net.reply(net.queue(wait=1), "I")
        net.serve = lambda request: net.reply(request, "E", b"no_leader")
        net.advance(20)
        self.assertEqual((net.outcomes[1], net.kinds[2]), (Released.UNCONFIRMED, Indeterminate))
        net.serve = net.requests.append
        net.advance(20.2)
        self.assertEqual(sorted(request.op for request in net.requests), ["C", "R"])
        net.advance(40)
        self.assertEqual((net.broker.is_idle, net.broker.releases.expired), (True, 2))

    def test_long_outage_is_a_definite_failure(self) -> None:
        net = Network()
        net.serve = lambda request: net.reply(request, "E", b"no_leader")
        net.acquire(wait=255)
        net.advance(255)
        self.assertEqual(net.kinds, [Unavailable])

    def test_stale_finished_and_rejected(self) -> None:
        net = Network()
        first = net.queue()
        net.reply(first, "S", b"\0\0\0\5")
        second = net.take("A")
        self.assertEqual(second.payload[:20], b"\0\0\0\5" + first.payload[4:20])
        net.reply(second, "F")
        third = net.take("A", after=0.1)
        self.assertNotEqual(third.payload[4:20], first.payload[4:20])
        net.reply(third, "E", b"future_reason")
        self.assertEqual((net.kinds, net.closed), ([Rejected], []))

    def test_waiting_does_not_use_up_the_lease(self) -> None:
        for waited, reported, remaining in ((50, 50, 29.92), (50, 1000, 29.97), (4000, 4000, None), (50, 0, None)):
            net = Network()
            request = net.queue(wait=65535, auto_renew=True)
            net.advance(waited)
            net.reply(request, "A", GRANT.pack(7, reported * 1000))
            if remaining is None:  # renewed before the ticket is issued
                net.reply(net.take("A"), "A", GRANT.pack(7, 0))
            self.assertAlmostEqual(net.outcomes[0].remaining(net.now), remaining or 29.97)

    def test_load_balancer_is_redialed_until_it_reaches_the_leader(self) -> None:
        for redirect in (("M", b"node:1"), ("M", b"a:1"), ("E", b"no_leader")):
            net, seen = Network("a"), set()
            net.acquire()
            for _ in range(6):
                request = net.take("A", after=0.2)
                seen.add(request.link)
                net.reply(request, *redirect)
            net.reply(net.take("A", after=0.2), "A", GRANT.pack(7, 0))
            self.assertEqual((len(seen), len(list(net.broker.links)), net.kinds), (6, 2, [Hold]))

    def test_extended_request_never_goes_to_a_base_connection(self) -> None:
        net = Network()
        net.queue()
        net.base = "ab"
        for link in net.links.values():
            net.broker.handle_end(0, link, "reset")
        net.advance(10)
        net.base = ""
        net.take("A", after=1.5)
        self.assertEqual(net.base_frames, [])

    def test_upgrade_replaces_base_connections_without_failing_their_waiters(self) -> None:
        net = Network("a", base="a")
        waiter = net.acquire()
        net.acquire(renewable=True)
        net.advance(5)
        self.assertEqual(net.kinds, [Unsupported])
        net.base = ""
        net.queue(renewable=True)
        self.assertEqual(net.kinds, [Unsupported])
        net.broker.handle_end(5, waiter.link, "reset")
        net.advance(10)
        self.assertEqual((net.kinds, net.requests), ([Unsupported, Indeterminate], []))


class Renewing(unittest.TestCase):
    def test_one_broken_hold_does_not_stop_the_others(self) -> None:
        net = Network()
        holds = [net.hold(token) for token in range(1, 101)]
        net.serve = lambda request: net.reply(request, "N" if request.payload[23] == 50 else "K")
        net.advance(100)
        self.assertEqual([hold.token for hold in holds if not hold.remaining(100)], [50])
        self.assertEqual(net.outcomes, [Loss.NOT_HELD])

    def test_cut_off_holder_is_told_before_the_lease_ends(self) -> None:
        net = Network()
        net.hold()
        renewal = net.take("K", after=10.5)
        net.reply(renewal, "K")
        net.frozen = "ab"
        net.advance(39.9)
        self.assertEqual(net.outcomes, [])
        net.advance(39.95)
        self.assertEqual(net.outcomes, [Loss.EXPIRED])

    def test_renewal_survives_errors_and_a_swallowed_request(self) -> None:
        net = Network()
        hold = net.hold()
        net.broker.handle_end(10, net.take("K", after=10).link, "reset")
        for failure in (("E", b"no_leader"), ("I",), ("B",), ("M", b"a:1")):
            net.reply(net.take("K", after=0.2), *failure)
        swallowed, retry = net.take("K", after=0.2), net.take("K", after=1)
        self.assertIsNot(retry.link, swallowed.link)
        self.assertLess(hold.valid_until, 30)
        net.reply(retry, "K")
        self.assertGreater(hold.valid_until, 40)

    def test_short_lease_survives_a_connection_that_drops_traffic(self) -> None:
        for lease in (2, 5, 7, 30):
            net = Network()
            net.hold(lease=lease)
            net.dropped = [(net.links["a"], net.links["a"].session)]
            net.serve = lambda request, net=net: net.reply(
                request, *(["K"] if request.link.host == "a" else ["M", b"a:1"])
            )
            net.advance(60)
            self.assertEqual((net.outcomes, net.closed), ([], ["a"]), lease)

    def test_cancel_at_any_step_stops_renewal(self) -> None:
        steps = [
            lambda net: net.flush(),
            lambda net: net.reply(net.requests[0], "Q", POSITION),
            lambda net: net.reply(net.take("A"), "A", GRANT.pack(7, 0)),
            lambda net: net.advance(10),
            lambda net: net.reply(net.take("K"), "I"),
            lambda net: net.reply(net.take("K", after=0.1), "K"),
        ]
        for count, expected in enumerate(["", *"CCRRRR"]):
            net = Network()
            acquire = net.acquire(auto_renew=True)
            for step in steps[:count]:
                step(net)
            net.broker.cancel(net.now, acquire)
            while net.requests:
                late = net.requests.pop()
                net.reply(late, late.op, GRANT.pack(7, 0) if late.op == "A" else b"")
            net.advance(100)
            self.assertEqual({request.op for request in net.requests}, set(expected))

    def test_late_confirmation_does_not_revive_a_ticket(self) -> None:
        net = Network()
        hold = net.hold(auto_renew=False)
        net.advance(29)
        net.broker.renewals.renew(29, hold, 30, net.outcomes.append)
        renewal = net.take("K")
        hold.remaining(30)  # a caller sees the expiry before the I/O thread does
        net.reply(renewal, "K")
        self.assertEqual((net.kinds, hold.remaining(30)), ([Loss, LockLost], 0))

    def test_unanswered_manual_renewal_extends_nothing(self) -> None:
        net = Network()
        hold = net.hold(auto_renew=False)
        net.broker.renewals.renew(0, hold, 250, net.outcomes.append)
        net.advance(5)
        self.assertEqual((net.kinds, hold.valid_until), ([Unconfirmed], 29.97))

    def test_max_hold_limits_the_ticket_and_the_lease(self) -> None:
        net, ends = Network(), []
        net.hold(max_hold=95)
        net.serve = lambda request: (ends.append(net.now + request.payload[24]), net.reply(request, "K"))
        net.advance(94.9)
        self.assertEqual(net.outcomes, [])
        net.advance(95)
        self.assertEqual(net.outcomes, [Loss.MAX_HOLD])
        self.assertTrue(95 <= max(ends) < 96.1 and len(ends) < 10, ends)


class RandomFaults(unittest.TestCase):
    def test_every_acquire_ends_once_and_no_state_is_left(self) -> None:
        for seed in range(int(os.environ.get("SEEDS", 40))):
            with self.subTest(seed=seed):
                self.run_seed(random.Random(seed))

    def run_seed(self, rng: random.Random) -> None:
        net, acquires, tokens = Network(rng.choice(["a", "abc"])), [], {}
        broker = net.broker

        def reply(request: Request) -> None:
            if request.id not in request.link.pending:
                return
            op = rng.choice({"A": "AAAQQTBFUS", "R": "RRN", "K": "KKKNB", "C": "CC"}[request.op] + "IME")
            token = tokens.setdefault(request.payload[4:20], len(tokens) + 1)
            payloads = {"A": GRANT.pack(token, 0), "Q": POSITION, "S": bytes(4), "C": b"\0"}
            payloads.update(M=rng.choice([b"a:1", b"b:1", b"x:1"]), E=rng.choice([b"no_leader", b"forbidden"]))
            net.reply(request, op, payloads.get(op, b""))
            if op == "Q":
                net.requests.append(request)

        for _ in range(300):
            step, link = rng.randrange(20), rng.choice(list(net.links.values()))
            if step < 2:
                acquires.append(net.acquire(rng.choice([0, 1, 20]), auto_renew=rng.random() < 0.5))
            elif step == 2 and acquires:
                acquire = rng.choice(acquires)
                broker.cancel(net.now, acquire)
                acquire.fail(Timeout())
            elif step == 3:
                broker.handle_end(net.now, link, "reset")
            elif step == 4 and link.is_extended:
                net.hint(link.host, rng.choice("abcx"))
            elif step == 5 and tokens:
                broker.release(net.now, b"k", rng.randint(1, len(tokens)), lambda _: None)
            elif step < 12:
                net.advance(net.now + rng.choice([0, 0.02, 0.2, 2]))
            else:
                net.requests[:] = [request for request in net.requests if request.id in request.link.pending]
                if net.requests:
                    reply(net.requests.pop(rng.randrange(len(net.requests))))
        net.frozen = "abc"
        net.advance(net.now + 21.1)
        self.assertEqual(len(net.outcomes), len(acquires))
        net.advance(net.now + 40)
        self.assertTrue(broker.is_idle)
        self.assertFalse(broker.renewals._active or any(link.pending or link.is_retired for link in broker.links))
