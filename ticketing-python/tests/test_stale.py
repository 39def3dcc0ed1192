"""A watch with `on_stale` reports that its view is unconfirmed, and that it has recovered."""

from __future__ import annotations

import asyncio
import signal
from unittest import mock

from local_nodes import freeze
from support import PATIENCE, ServerTest, until
from test_sharing_protocol import V1, SharingNetwork

from ticketing_client import AsyncClient, Unavailable, Watch


class Stale(ServerTest):
    def test_frozen_server_is_reported_once_and_the_same_state_follows(self) -> None:
        client, causes = self.client(self.serve()), []
        self.addCleanup(self.server.process.send_signal, signal.SIGCONT)

        def on_stale(cause) -> None:
            causes.append(type(cause))
            self.server.process.send_signal(signal.SIGCONT)

        watch = client.watch("k", on_stale=on_stale)
        first = next(watch)
        freeze(self.server.process)
        with mock.patch("ticketing_client._watch.STALE_AFTER", 1):
            self.assertEqual((next(watch), causes), (first, [Unavailable]))

    def test_watch_that_was_never_confirmed_is_stale(self) -> None:
        address = self.dead_address()

        async def on_stale(cause) -> None:
            self.assertIn("connection refused", str(cause))
            self.serve(address=address)

        async def main() -> None:
            async with AsyncClient(address, secret_file=self.secret) as client:
                until(lambda: all(link.failure for link in client._engine.broker.links))
                self.assertFalse(await client.watch("k", on_stale=on_stale).__anext__())

        with mock.patch("ticketing_client._watch.STALE_AFTER", 1):
            asyncio.run(asyncio.wait_for(main(), PATIENCE))

    def test_poll_is_short_and_its_retry_does_not_wait(self) -> None:
        with mock.patch("ticketing_client._watch.now", return_value=0):
            query = Watch(mock.Mock(_is_closed=False), "k", print)._query(V1)
        net = SharingNetwork()
        net.broker.query(0, query, net.outcomes.append)
        first = net.take("O")
        net.reply(first, "I")
        self.assertEqual([first.payload[:2], net.take("O", after=0.1).payload[:2]], [b"\0\4", b"\0\0"])
        net.advance(8.9)
        self.assertEqual(net.outcomes, [])
        net.advance(9)
        self.assertEqual(net.kinds, [Unavailable])
