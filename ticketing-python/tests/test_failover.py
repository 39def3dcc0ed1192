"""Failover from frozen nodes (CC-4, CC-7) and redirects to unconfigured addresses (CC-2)."""

from __future__ import annotations

import socket
import struct
import unittest
from unittest import mock

from ticketing_client import Client, Indeterminate, Timeout
from ticketing_client._broker import Broker
from ticketing_client._channel import State
from ticketing_client._config import Config
from ticketing_client._holds import Hold
from ticketing_client._requests import Acquire, AcquireOutcome, Link
from ticketing_client._sessions import Action, Do
from ticketing_client._terms import Terms

CHALLENGE = b"sha256 01234567\n"
PROBE = b"R" + bytes(8) + b"probe\n"
PROBE_REPLY = b"N" + PROBE[1:]
GRANT = b"A" + struct.pack(">QQ", 7, 1) + b"k\n"
FIRST, SECOND = ("127.0.0.1", 1), ("127.0.0.1", 2)


class Network:
    """Drives a broker for the nodes `a:1` and `b:1` in simulated time. Each name has two addresses."""

    def __init__(self, greets: bool = True) -> None:
        self.broker = Broker(0, Config([("a:1", "a", 1), ("b:1", "b", 1)]), chance=lambda: 0)
        self.greets = greets
        self.now = 0.0
        self.links: dict[str, Link] = {}
        self.sent: list[tuple[str, bytes]] = []
        self.closed: list[tuple[float, str, Do]] = []
        self.outcomes: list[AcquireOutcome] = []
        self.advance(0)
        self.sent.clear()

    def advance(self, until: float) -> None:
        while (due := self.broker.poll_timeout()) is not None and due <= until:
            self.now = max(self.now, due)
            self.broker.handle_timeout(self.now)
            self.flush()
        self.now = until

    def flush(self) -> None:
        while True:
            if action := self.broker.poll_action():
                self.perform(action)
            elif transmit := self.broker.poll_transmit(self.now):
                link, data = transmit
                self.sent.append((link.host, data))
                self.broker.handle_written(link, len(data))
            else:
                return

    def perform(self, action: Action) -> None:
        link = self.links[action.link.host] = action.link
        if action.do is not Do.CONNECT:
            self.closed.append((self.now, link.host, action.do))
            return
        link.resolved, link.tried = [FIRST, SECOND], [FIRST]
        self.broker.handle_connected(self.now, link)
        if self.greets:
            self.broker.handle_data(self.now, link, CHALLENGE)

    def receive(self, host: str, data: bytes) -> None:
        self.broker.handle_data(self.now, self.links[host], data)
        self.flush()

    def wait_on_a(self, wait: int = 60) -> Network:
        self.receive("a", b"La:1\n")
        self.broker.acquire(Acquire(Terms.check("k", 0, wait, 250, 0, False), self.now), self.outcomes.append)
        self.flush()
        assert [host for host, _ in self.sent] == ["a"]
        self.sent.clear()
        return self


class FrozenLeader(unittest.TestCase):
    def test_waiter_fails_within_three_seconds_and_is_not_resent(self) -> None:
        for hint in (b"Lb:1\n", b"Lunconfigured:1\n", b"Lb:1\nL\n", b"Munconfigured:1\n"):
            with self.subTest(hint):
                network = Network().wait_on_a()
                network.receive("b", hint)
                network.advance(2.5)
                self.assertIn(("a", PROBE), network.sent)
                self.assertIn((2.5, "a", Do.RESET), network.closed)
                self.assertEqual(network.links["a"].tried, [FIRST])
                network.advance(70)
                self.assertEqual([type(outcome) for outcome in network.outcomes], [Indeterminate])
                self.assertEqual([data for _, data in network.sent if data.endswith(b"\x01k\n")], [])

    def test_stale_hint_does_not_fail_a_waiter_on_a_live_leader(self) -> None:
        network = Network().wait_on_a()
        network.receive("b", b"Lb:1\n")
        for probes in range(1, 6):
            network.advance(2 * probes)
            self.assertEqual(network.sent, [("a", PROBE)] * probes)
            network.receive("a", PROBE_REPLY)
        network.receive("a", GRANT)
        self.assertIsInstance(network.outcomes[0], Hold)

    def test_no_probe_when_nodes_agree_on_an_alias(self) -> None:
        network = Network().wait_on_a()
        network.receive("a", b"Lalias:1\n")
        network.receive("b", b"LALIAS:1\n")
        network.advance(30)
        self.assertEqual((network.sent, network.outcomes), ([], []))

    def test_corrected_hint_cancels_the_probe_timeout(self) -> None:
        network = Network().wait_on_a()
        network.receive("b", b"Lb:1\n")
        network.advance(1)
        network.receive("b", b"La:1\n")
        network.advance(30)
        self.assertEqual((network.sent, network.outcomes), ([("a", PROBE)], []))

    def test_paused_client_gives_the_probe_its_full_timeout(self) -> None:
        network = Network().wait_on_a()
        network.receive("b", b"Lb:1\n")
        network.now = 20
        network.advance(30)
        self.assertEqual(network.closed, [(22, "a", Do.RESET)])


class UnconfiguredLeader(unittest.TestCase):
    def test_timeout_names_the_address(self) -> None:
        network = Network().wait_on_a(wait=1)
        network.greets = False
        network.receive("a", b"Mc:1\n")
        network.advance(0.05)
        network.receive("b", b"Eno_leader\n")
        network.advance(1)
        self.assertIsInstance(network.outcomes[0], Timeout)
        self.assertIn("c:1, which is not a configured address", str(network.outcomes[0]))

    def test_timeout_forgets_a_superseded_address(self) -> None:
        network = Network().wait_on_a(wait=1)
        network.greets = False
        network.receive("a", b"Mc:1\n")
        network.receive("b", b"Ma:1\n")
        network.advance(1)
        self.assertNotIn("not a configured address", str(network.outcomes[0]))


class FrozenAddress(unittest.TestCase):
    def test_first_byte_timeout_doubles_so_that_slow_servers_stay_usable(self) -> None:
        network = Network(greets=False)
        network.advance(3.5)
        self.assertEqual([round(at, 1) for at, host, _ in network.closed if host == "a"], [0.5, 1.6])
        network.receive("a", CHALLENGE[:1])
        network.advance(9)
        network.receive("a", CHALLENGE[1:])
        self.assertIs(network.links["a"].state, State.READY)

    def test_only_reachable_address_gets_the_full_handshake_timeout(self) -> None:
        network = Network(greets=False)
        network.links["a"].unreached[SECOND] = 0
        network.advance(11)
        self.assertEqual([round(at, 1) for at, host, _ in network.closed if host == "a"], [0.5, 10.6])

    def test_address_with_an_overdue_request_is_tried_last(self) -> None:
        network = Network().wait_on_a(wait=1)
        network.advance(3)
        self.assertIs(network.links["a"].state, State.WAITING)
        self.assertEqual(network.links["a"].tried, [FIRST])

    def test_client_moves_past_a_silent_first_address(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as frozen, socket.create_server(("127.0.0.1", 0)) as live:
            found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", server.getsockname()) for server in (frozen, live)]
            live.settimeout(30)
            # Only the first-byte timeout can move the client on.
            no_handshake_timeout = mock.patch("ticketing_client._sessions.CONNECT_TIMEOUT", 3600)
            with no_handshake_timeout, mock.patch("socket.getaddrinfo", return_value=found), Client("localhost:1"):
                connection, peer = live.accept()
                connection.close()
                self.assertEqual(peer[0], "127.0.0.1")
