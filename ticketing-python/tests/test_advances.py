"""Advances in simulated time, with the test acting as the servers."""

from __future__ import annotations

import struct
import unittest

from test_extension import Network, Request

from ticketing_client import (
    Checkpoint,
    Forbidden,
    KeyState,
    LockLost,
    Loss,
    NoStateDir,
    TooManyCheckpoints,
    Unavailable,
    Unsupported,
)
from ticketing_client._frames import CHECKPOINTS, GRANT
from ticketing_client._holds import Hold
from ticketing_client._requests import Acquire, Advance, Query
from ticketing_client._terms import Terms

RECORDED = struct.pack(">QQQB", 42, 7, 1000, 4) + b"host"


class JobNetwork(Network):
    def __init__(self, checkpoints: str = "ab") -> None:
        super().__init__(sharing="ab", checkpoints=checkpoints)

    def acquire_job(self, lease: int = 250) -> None:
        terms = Terms.check("k", 0, 0, lease, 1, False)._replace(features=CHECKPOINTS, is_scoped=True)
        acquire = Acquire(terms, self.now)
        self.broker.acquire(acquire, lambda outcome: (acquire.take(), self.outcomes.append(outcome)))

    def start_advance(self, lease: int = 250) -> Request:
        self.acquire_job(lease)
        self.reply(self.take("A"), "A", GRANT.pack(7, 0))
        self.held: Hold = self.outcomes.pop()
        self.broker.advance(self.now, Advance(self.held, self.now, 42, 1000), self.outcomes.append)
        return self.take("V")


class Advances(unittest.TestCase):
    def test_unanswered_advance_is_repeated_unchanged(self) -> None:
        net = JobNetwork()
        first = net.start_advance()
        net.reply(first, "I")
        net.broker.handle_end(net.now, net.take("V", after=0.1).link, "reset")
        last = net.take("V", after=0.1)
        self.assertEqual(last.payload, first.payload)
        net.reply(last, "V", RECORDED)
        self.assertEqual(net.outcomes, [Checkpoint(42, 7, "host", 1000)])

    def test_advance_leaves_a_frozen_leader(self) -> None:
        net = JobNetwork()
        net.frozen = net.start_advance().link.host
        other = "ab".replace(net.frozen, "")
        net.hint(other, other)
        self.assertEqual(net.take("V").link.host, other)

    def test_repeats_end_with_the_ticket_or_after_a_minute(self) -> None:
        for lease, end, kind in ((10, 10, LockLost), (250, 60, Unavailable)):
            net = JobNetwork()
            net.reply(net.start_advance(lease), "I")
            net.serve = lambda request, net=net: net.reply(request, "I")
            net.advance(end - 0.1)
            self.assertEqual(net.outcomes, [])
            net.advance(end)
            self.assertEqual((net.kinds, bool(net.broker.queries)), ([kind], False))

    def test_not_held_is_a_loss(self) -> None:
        net = JobNetwork()
        net.reply(net.start_advance(), "N")
        self.assertEqual((net.kinds, net.held.loss), ([LockLost], Loss.NOT_HELD))

    def test_close_is_not_reported_as_nothing_sent(self) -> None:
        net = JobNetwork()
        net.start_advance()
        net.broker.close(net.now)
        self.assertIs(net.outcomes[0].reason, Loss.CLOSED)

    def test_refusals_are_typed_and_name_the_remedy(self) -> None:
        for reason, kind, text in (
            (b"no_state_dir", NoStateDir, "--state-dir"),
            (b"too_many_checkpoints", TooManyCheckpoints, "--max-checkpoints"),
            (b"forbidden", Forbidden, "'k'"),
        ):
            net = JobNetwork()
            net.reply(net.start_advance(), "E", reason)
            self.assertEqual(net.kinds, [kind])
            self.assertIn(text, str(net.outcomes[0]))

    def test_older_server_is_checked_once_and_gets_no_acquire(self) -> None:
        net = JobNetwork(checkpoints="")
        net.advance(2)
        net.acquire_job()
        net.advance(2.01)
        self.assertEqual((net.kinds, net.requests, len(net.closed)), ([Unsupported], [], 2))
        self.assertIn("checkpoints", str(net.outcomes[0]))

    def test_upgrade_is_noticed(self) -> None:
        net = JobNetwork(checkpoints="")
        net.advance(2)
        net.checkpoints = "ab"
        net.reply(net.start_advance(), "V", RECORDED)
        self.assertEqual(net.kinds, [Checkpoint])

    def test_advance_outlasts_a_brief_downgrade_and_delays_no_query(self) -> None:
        net = JobNetwork()
        net.start_advance()
        net.checkpoints = ""
        for link in list(net.broker.links):
            net.broker.handle_end(net.now, link, "reset")
        net.advance(3)
        net.broker.query(net.now, Query(b"k", net.now), net.outcomes.append)
        net.reply(net.take("O"), "O", bytes(23))
        net.checkpoints = "ab"
        net.reply(net.take("V", after=2), "V", RECORDED)
        self.assertEqual(net.kinds, [KeyState, Checkpoint])
