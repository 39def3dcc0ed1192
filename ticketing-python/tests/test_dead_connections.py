"""Connections that die silently while they are idle, in simulated time."""

from __future__ import annotations

import unittest

from test_extension import Network, Request

from ticketing_client._frames import GRANT
from ticketing_client._holds import Hold


class DeadConnections(unittest.TestCase):
    def test_connections_that_died_together_are_not_tried_in_turn(self) -> None:
        # With any `base`, the nodes send no leader hint, like a standalone server.
        for hosts, base in (("a", "-"), ("abc", "-"), ("a", ""), ("abc", "")):
            with self.subTest(hosts=hosts, has_hints=not base):
                net = Network(hosts, base=base)
                net.serve = lambda request, net=net: net.reply(request, "A", GRANT.pack(request.id, 0))
                net.advance(60)
                net.dropped = [(link, link.session) for link in net.broker.links]
                net.acquire(wait=8)
                net.advance(66)
                self.assertEqual(net.kinds, [Hold])
                net.acquire(wait=8)
                net.advance(66)
                self.assertEqual(net.kinds, [Hold, Hold])
                net.advance(68)
                self.assertEqual(len(net.closed), len(net.dropped))

    def test_dead_connection_to_a_new_leader_is_replaced(self) -> None:
        net = Network("abc")

        def serve(request: Request) -> None:
            if request.link.host == "c":
                net.reply(request, "A", GRANT.pack(7, 0))
            else:
                net.reply(request, "M", b"c:1")

        net.serve = serve
        net.dropped = [(link, link.session) for link in net.broker.links]
        net.acquire(wait=8)
        net.advance(6)
        self.assertEqual(net.kinds, [Hold])

    def test_live_connections_stay_open_after_another_has_died(self) -> None:
        net = Network("abc")
        net.serve = lambda request: net.reply(request, "A", GRANT.pack(7, 0))
        net.dropped = [(net.links["a"], net.links["a"].session)]
        net.acquire(wait=8, auto_renew=False)
        net.advance(20)
        self.assertEqual((net.kinds, net.closed), ([Hold], ["a"]))
