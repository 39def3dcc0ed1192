"""Exceptions in the timers of a ticket, as when memory is short."""

from __future__ import annotations

import asyncio
import unittest
from unittest import mock

from support import PATIENCE, ServerTest
from test_extension import Network

from ticketing_client import AsyncClient, LockLost, Loss
from ticketing_client._supervisor import Supervisor


class BrokerTimers(unittest.TestCase):
    def test_renewal_starts_after_an_error(self) -> None:
        net = Network()
        hold = net.hold()
        with mock.patch("ticketing_client._renewals.Renewal", side_effect=MemoryError):
            net.advance(11)
        net.reply(net.take("K", after=0.1), "K")
        self.assertGreater(hold.remaining(net.now), 29)
        self.assertEqual(list(net.broker.warnings), ["retrying the timer of 'k' (token 7): MemoryError()"])

    def test_timer_that_always_fails_signals_at_the_expiry_and_spares_other_tickets(self) -> None:
        net = Network()
        failing = net.hold(token=7)
        failing.is_abandoned = mock.Mock(side_effect=MemoryError)
        healthy = net.hold(token=8)
        net.serve = lambda request: net.reply(request, "K")
        net.advance(29.9)
        self.assertEqual(net.outcomes, [])
        net.advance(30.1)
        self.assertEqual(net.outcomes, [Loss.EXPIRED])
        self.assertGreater(healthy.remaining(net.now), 19)
        self.assertLess(failing.is_abandoned.call_count, 500)

    def test_watcher_that_fails_is_called_again_and_delays_no_other(self) -> None:
        net = Network()
        hold = net.hold(auto_renew=False)
        watcher = mock.Mock(side_effect=[MemoryError, None])
        hold.watchers.insert(0, watcher)
        net.advance(hold.valid_until)
        self.assertEqual((net.outcomes, watcher.call_count), ([Loss.EXPIRED], 1))
        net.advance(60)
        self.assertEqual((net.outcomes, watcher.call_count), ([Loss.EXPIRED], 2))

    def test_watcher_that_fails_at_a_broken_hold_is_called_again_soon(self) -> None:
        net = Network()
        hold = net.hold()
        watcher = mock.Mock(side_effect=[MemoryError, MemoryError, MemoryError, None])
        hold.watchers.append(watcher)
        net.reply(net.take("K", after=10), "N")
        net.advance(net.now + 0.2)
        self.assertEqual(watcher.call_args_list, [mock.call(Loss.NOT_HELD)] * 4)


class LoopTimers(ServerTest):
    def test_async_work_is_cancelled_after_errors_in_its_timer(self) -> None:
        cancel = Supervisor._cancel
        errors = [MemoryError()] * 3

        def fail_first(supervisor: Supervisor[None]) -> None:
            if errors:
                raise errors.pop()
            cancel(supervisor)

        async def main() -> None:
            asyncio.get_running_loop().set_exception_handler(lambda *_: None)
            async with AsyncClient(self.serve(), secret_file=self.secret) as client:
                with self.assertRaises(LockLost) as raised:
                    await client.with_lock("k", lambda _: asyncio.sleep(PATIENCE), max_hold=1)
            self.assertEqual(errors, [])
            self.assertIs(raised.exception.reason, Loss.MAX_HOLD)

        with mock.patch.object(Supervisor, "_cancel", fail_first):
            asyncio.run(main())
