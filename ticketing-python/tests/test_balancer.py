"""One address in front of a cluster, in simulated time: forwarding (XP) and stalled handshakes (CC-8)."""

from __future__ import annotations

import itertools
import unittest
from collections.abc import Iterable

from test_extension import POSITION, Network

from ticketing_client import Auth, Unavailable
from ticketing_client._requests import Link
from ticketing_client._sessions import Do

LEADER, FOLLOWER = (b"sha256 " + offer.ljust(43, b"A") + b"\n" for offer in (b"Tkt-Ext_AB", b"Tkt-Ext_AD"))
DIRECT, FORWARDED, FROZEN = [LEADER], [FOLLOWER, LEADER], []


class Balancer(Network):
    """Gives each new connection the handshake lines of the next node in `nodes`."""

    def __init__(self, nodes: Iterable[list[bytes]], hosts: str = "x", leader: str = "a") -> None:
        self.nodes, self.leader = iter(nodes), leader
        self.dead: set[tuple[Link, int]] = set()
        self.connected_at: list[float] = []
        self.selections: list[bytes] = []
        super().__init__(hosts, base="no initial hint")

    def flush(self) -> None:
        while True:
            if transmit := self.broker.poll_transmit(self.now):
                self.broker.handle_written(transmit[0], len(transmit[1]))
                if (transmit[0], transmit[0].session) not in self.dead:
                    self._receive(*transmit)
            elif not (action := self.broker.poll_action()):
                return
            elif action.do is Do.CONNECT:
                self._connect(action.link)

    def _connect(self, link: Link) -> None:
        self.connected_at.append(self.now)
        self.broker.handle_connected(self.now, link)
        for line in next(self.nodes):
            if not link.is_extended:
                self.broker.handle_data(self.now, link, line)
                self.selections.append(bytes(link.output[44:]).strip())
                link.output.clear()
        if link.is_extended:
            self.broker.handle_data(self.now, link, f"L\0\3{self.leader}:1".encode())


class Forwarding(unittest.TestCase):
    def test_a_single_address_is_forwarded(self) -> None:
        net = Balancer(itertools.repeat(FORWARDED))
        self.assertEqual((net.hold().token, net.selections), (7, [b"AD", b"AB"] * 2))

    def test_a_list_is_only_forwarded_if_it_lacks_the_leader(self) -> None:
        for leader, expected in (("b", [b"AB", b"AB"]), ("z", [b"AB", b"AD", b"AB"])):
            self.assertEqual(Balancer(itertools.repeat(FORWARDED), "ab", leader).selections, expected)

    def test_a_direct_connection_is_preferred(self) -> None:
        for nodes in ([FORWARDED, DIRECT], [DIRECT, FORWARDED]):
            self.assertFalse(Balancer(nodes).queue().link.is_forwarded)

    def test_a_wrong_secret_is_reported_by_the_follower(self) -> None:
        net = Balancer(itertools.repeat([FOLLOWER, b"Eauth_failed\n"]))
        net.acquire()
        self.assertEqual(net.kinds, [Auth])

    def test_a_follower_that_refuses_the_handshake_is_reported(self) -> None:
        net = Balancer(itertools.repeat([FOLLOWER, b"Ebad_request\n"]))
        net.acquire(wait=2)
        net.advance(3)
        self.assertIn("PROXY header", str(net.outcomes[0]))

    def test_a_follower_that_cannot_forward_gives_a_definite_timeout_and_a_backoff(self) -> None:
        net = Balancer(itertools.repeat([FOLLOWER, b"Eno_leader\n"]))
        net.acquire(wait=5)
        net.advance(5)
        self.assertEqual(net.kinds, [Unavailable])
        self.assertLessEqual(len(net.connected_at), 12)

    def test_a_waiter_resumes_when_its_forwarded_connection_closes(self) -> None:
        net = Balancer(itertools.repeat(FORWARDED))
        first = net.queue()
        for link in net.broker.links:
            net.broker.handle_end(net.now, link, "closed")
        second = net.take("A", after=0.5)
        self.assertEqual(second.payload[4:20], first.payload[4:20])
        self.assertTrue(second.payload.endswith(POSITION))


class Stalls(unittest.TestCase):
    def test_a_lease_survives_a_frozen_leader_that_accepts_several_connections(self) -> None:
        net = Balancer(itertools.chain([DIRECT] * 2, [FROZEN] * 5, itertools.repeat(FORWARDED)))
        hold = net.hold(lease=15)
        net.dead, net.leader = {(link, link.session) for link in net.broker.links}, "b"
        net.serve = lambda request: net.reply(request, "K")
        net.advance(60)
        self.assertEqual(net.outcomes, [])
        self.assertGreater(hold.remaining(60), 0)

    def test_a_new_client_replaces_one_stalled_handshake_and_waits_for_the_other(self) -> None:
        net = Balancer(itertools.repeat(FROZEN))
        net.advance(9.9)
        self.assertEqual(net.connected_at, [0, 0, 2, 4, 6, 8])
        self.assertEqual([link.session for link in net.broker.links], [1, 5])

    def test_the_timeout_grows_until_a_slow_node_can_answer(self) -> None:
        net = Balancer(itertools.chain([DIRECT], itertools.repeat(FROZEN)))
        net.advance(9)
        self.assertEqual(net.connected_at, [0, 0, 0.5, 1, 1.5, 2, 3, 4, 5, 6, 8])

    def test_a_follower_that_is_connecting_to_the_leader_is_not_stalled(self) -> None:
        net = Balancer([DIRECT, [FOLLOWER]])
        net.advance(9.9)
        self.assertEqual(net.connected_at, [0, 0])
