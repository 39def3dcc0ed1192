"""Limits, blockers and queries in simulated time, with the test acting as the servers."""

from __future__ import annotations

import pickle
import random
import struct
import unittest
from typing import Any

from test_extension import POSITION, Network, Request

from ticketing_client import (
    Auth,
    Blocker,
    Closed,
    Forbidden,
    Holder,
    KeyState,
    Timeout,
    Unavailable,
    Unsupported,
)
from ticketing_client._frames import GRANT
from ticketing_client._holds import Hold
from ticketing_client._requests import Acquire, Query
from ticketing_client._terms import Terms

V1, V2 = b"1" * 16, b"2" * 16


def field(text: str) -> bytes:
    return bytes([len(text.encode())]) + text.encode()


def holder(token: int = 9, slot: int = 0, limit: int = 1, label: str = "host-1") -> bytes:
    return struct.pack(">QHHQB", token, slot, limit, 61_000, 1) + field(label)


def blocked(key: str = "k", holds: int = 1, waiters: int = 0, reserved: bool = False, **details: Any) -> bytes:
    return field(key) + struct.pack(">HIB", holds, waiters, reserved) + (holder(**details) if holds else b"")


def state(version: bytes, *holders: bytes, waiters: int = 0, needs: str = "") -> bytes:
    counts = struct.pack(">HIB", len(holders), waiters, len(needs))
    return version + counts + b"".join([*map(field, needs), *holders])


class SharingNetwork(Network):
    def __init__(self, hosts: str = "ab", older: str = "", base: str = "") -> None:
        super().__init__(hosts, base, sharing="".join(host for host in hosts if host not in older))

    def query(self, version: bytes = b"", timeout: float | None = None) -> Query:
        query = Query(b"k", self.now, version, timeout)
        self.broker.query(self.now, query, self.outcomes.append)
        return query

    def share(self, token: int, slot: int) -> Hold:
        self.acquire(limit=5)
        self.reply(self.take("G"), "G", GRANT.pack(token, 0) + struct.pack(">H", slot))
        return self.outcomes.pop()

    def disconnect(self) -> None:
        for link in list(self.broker.links):
            self.broker.handle_end(self.now, link, "reset")

    def take_all(self, until: float) -> list[Request]:
        self.advance(until)
        taken, self.requests[:] = list(self.requests), []
        return taken


class Limits(unittest.TestCase):
    def test_limit_is_sent_in_every_copy(self) -> None:
        for options, limit in (({"limit": 5}, b"\0\5"), ({"shared": True}, b"\xff\xff")):
            net = SharingNetwork()
            net.acquire(**options)
            first = net.take("G")
            net.reply(first, "I")
            second = net.take("G", after=0.1)
            self.assertEqual((first.payload[:2], second.payload[:22]), (limit, first.payload[:22]))
            net.reply(second, "A", GRANT.pack(7, 0))
            self.assertEqual(net.outcomes[0].slot, 0)

    def test_limit_of_one_needs_no_feature(self) -> None:
        net = Network(base="ab")
        net.acquire(limit=1)
        net.flush()
        self.assertEqual(net.base_frames[0][:1], b"A")

    def test_holds_of_one_key_are_independent(self) -> None:
        net = SharingNetwork()
        first, second = net.share(7, 0), net.share(8, 1)
        net.broker.release(0, b"k", 7, net.outcomes.append)
        self.assertEqual((first.remaining(0), second.remaining(0) > 0, second.slot), (0, True, 1))

    def test_older_server_is_checked_once_and_gets_no_request(self) -> None:
        for net in (SharingNetwork(older="ab"), SharingNetwork("a", older="a"), SharingNetwork(base="ab")):
            for start in (lambda net=net: net.acquire(limit=2), net.query):
                net.advance(net.now + 2)
                net.closed.clear()
                start()
                net.advance(net.now + 0.01)
                self.assertIn("sharing and watching", str(net.outcomes[0]))
                self.assertEqual((net.kinds, net.requests, net.base_frames), ([Unsupported], [], []))
                self.assertEqual(len(net.closed), 2)
                net.outcomes.clear()

    def test_upgrade_is_noticed_without_disturbing_waiters(self) -> None:
        for op in "GO":
            net = SharingNetwork(older="ab")
            waiter = net.queue()
            net.advance(2)
            net.sharing = "ab"
            net.acquire(limit=2) if op == "G" else net.query()
            net.take(op)
            net.reply(waiter, "A", GRANT.pack(7, 2000))
            self.assertEqual(net.kinds, [Hold])

    def test_resumed_acquire_is_never_sent_without_its_limit(self) -> None:
        for recovers in (True, False):
            net = SharingNetwork()
            net.acquire(limit=2)
            net.reply(net.take("G"), "Q", POSITION)
            net.sharing = ""
            net.disconnect()
            net.advance(3)
            net.acquire()
            net.reply(net.take("A"), "A", GRANT.pack(7, 0))  # not held up by the stalled acquire
            if recovers:
                net.sharing = "ab"
                net.take("G", after=1.1)
            else:
                cancel = net.take("C", after=7.5)
                net.reply(cancel, "C", b"\0")
                self.assertEqual(net.kinds, [Hold, Unsupported])


class Blockers(unittest.TestCase):
    def time_out(self, net: Network, payload: bytes) -> Timeout:
        net.acquire(wait=0)
        net.reply(net.take("A"), "D", payload)
        net.flush()
        self.assertEqual((net.kinds, net.requests), ([Timeout], []))
        return net.outcomes.pop()

    def test_message_names_the_cause(self) -> None:
        for payload, expected in (
            (blocked("users", waiters=3), "'users' is held by 'host-1' (token 9, for 61.0 s); 3 waiting"),
            (blocked(label=""), "'k' is held (token 9, for 61.0 s)"),
            (blocked(label="a\n\x1b"), r"'k' is held by 'a\n\x1b' (token 9, for 61.0 s)"),
            (blocked(holds=5, limit=5), "'k' has 5 holders, including 'host-1' (token 9, limit 5, for 61.0 s)"),
            (blocked(limit=65535), "'k' is held by 'host-1' (token 9, shared, for 61.0 s)"),
            (blocked(holds=0, waiters=1, reserved=True), "'k' is free but reserved for a key set; 1 waiting"),
            (blocked(holds=0), "'k' is free, but the server is not granting it yet"),
        ):
            self.assertEqual(str(self.time_out(SharingNetwork(), payload)), f"timed out: {expected}")

    def test_facts_are_attributes_and_survive_a_pickle(self) -> None:
        error = pickle.loads(pickle.dumps(self.time_out(SharingNetwork(), blocked("users", waiters=3))))
        self.assertEqual(error.blocker, Blocker("users", 1, 3, Holder(9, 0, 1, "host-1", 61, True), False, False))

    def test_plain_timeout_does_not_suggest_a_free_lock(self) -> None:
        net = Network()
        net.reply(net.queue(), "T")
        error = net.outcomes[0]
        self.assertEqual((str(error), error.blocker), ("timed out; the lock was not acquired", None))

    def test_own_lock_is_recognized_even_if_another_holder_is_named(self) -> None:
        net = SharingNetwork()
        hold = net.hold(token=9, auto_renew=False)
        self.assertIn("this same client", str(self.time_out(net, blocked(token=9))))
        self.assertFalse(self.time_out(net, blocked(token=10)).blocker.is_own)
        net.broker.holds.remove(hold)
        hold = net.share(20, 1)
        self.assertTrue(self.time_out(net, blocked(holds=2, token=19, limit=5)).blocker.is_own)
        self.assertFalse(self.time_out(net, blocked("other", holds=2, token=19, limit=5)).blocker.is_own)
        net.broker.holds.remove(hold)
        self.assertFalse(self.time_out(net, blocked(holds=2, token=19, limit=5)).blocker.is_own)

    def test_ordinary_wait_sends_no_query(self) -> None:
        net = SharingNetwork()
        request = net.queue(wait=2)
        net.advance(2.01)
        net.reply(request, "D", blocked())
        self.assertEqual((net.outcomes[0].blocker.key, net.requests), ("k", []))

    def test_explanation_that_crosses_the_cancel_is_used(self) -> None:
        net = SharingNetwork()
        request = net.queue(wait=2)
        net.take("C", after=2.3)
        net.reply(request, "D", blocked())
        self.assertEqual(net.outcomes[0].blocker.key, "k")

    def resume_set(self) -> tuple[Network, list[Request]]:
        """Resumes a waiter for `a` and `b` that the client must cancel before the server's wait ends."""
        net = SharingNetwork()
        net.broker.acquire(Acquire(Terms.check(("a", "b"), 0, 6, 30, 1, False), 0), net.outcomes.append)
        net.reply(net.take("A", after=0.7), "I")
        net.reply(net.take("A", after=0.1), "Q", POSITION)
        queries = net.take_all(5.99)
        self.assertEqual([(query.op, query.payload) for query in queries], [("O", b"\0\0\1a"), ("O", b"\0\0\1b")])
        return net, queries

    def test_resumed_waiter_is_explained_by_a_query(self) -> None:
        full = holder(10, 1, 2, "full")
        for replies, expected in (
            (
                [state(V1, waiters=1, needs="b"), state(V2, holder(limit=5), full, waiters=3)],
                Blocker("b", 2, 2, Holder(10, 1, 2, "full", 61, True), False, False),
            ),
            (
                [state(V1, waiters=1, needs="b"), state(V1, waiters=2, needs="c")],
                Blocker("b", 0, 1, None, True, False),
            ),
        ):
            net, queries = self.resume_set()
            for query, reply in zip(queries, replies):
                net.reply(query, "O", reply)
            net.reply(net.take("C", after=0.011), "C", b"\1")
            self.assertEqual(net.outcomes[0].blocker, expected)

    def test_unanswered_query_does_not_delay_the_timeout(self) -> None:
        net, _ = self.resume_set()
        net.reply(net.take("C", after=0.011), "C", b"\1")
        self.assertEqual((net.kinds, net.outcomes[0].blocker, bool(net.broker.queries)), ([Timeout], None, False))


class Queries(unittest.TestCase):
    def test_reply_becomes_a_state(self) -> None:
        net = SharingNetwork()
        net.query(timeout=5)
        net.reply(net.take("O"), "O", state(V1, holder(), waiters=2, needs="x"))
        self.assertEqual(net.outcomes, [KeyState("k", (Holder(9, 0, 1, "host-1", 61, True),), 1, 2, ("x",), V1)])

    def test_query_is_repeated_with_its_version_after_every_failure(self) -> None:
        net = SharingNetwork()
        net.query(V1)
        net.broker.handle_end(0, net.take("O").link, "reset")
        for failure in (("I",), ("E", b"no_leader"), ("E", b"not_active"), ("M", b"b:1"), ("T",)):
            request = net.take("O", after=0.2)
            self.assertEqual(request.payload, b"\0\x3c\1k" + V1)
            net.reply(request, *failure)
        net.reply(net.take("O", after=0.2), "O", state(V2))
        self.assertEqual([outcome.version for outcome in net.outcomes], [V2])

    def test_reply_of_the_old_leader_is_ignored(self) -> None:
        net = SharingNetwork()
        net.query(V1)
        old = net.take("O")
        net.hint("b", "b")
        requests = {request.op: request for request in net.take_all(0)}
        self.assertEqual((requests["X"].link.host, requests["X"].payload), ("a", old.id.to_bytes(8, "big")))
        net.reply(old, "O", state(b"0" * 16))
        net.reply(requests["X"], "C", b"\0")
        net.reply(requests["O"], "O", state(V2))
        self.assertEqual(([outcome.version for outcome in net.outcomes], net.closed), ([V2], []))

    def test_frozen_leader_is_abandoned(self) -> None:
        net = SharingNetwork()
        net.query(V1)
        net.take("O")
        net.frozen = "a"
        self.assertEqual(net.take("O", after=5.2).link.host, "b")

    def test_busy_server_is_polled_once_a_second(self) -> None:
        net = SharingNetwork()
        for _ in range(3):
            net.query(V1)
            net.reply(net.take("O"), "B")
            self.assertEqual(net.take_all(net.now + 0.9), [])
            poll = net.take("O", after=0.2)
            self.assertEqual(poll.payload[:2], b"\0\0")
            net.reply(poll, "O", state(V1))
        self.assertEqual((net.kinds, len(net.broker.warnings)), ([KeyState] * 3, 1))

    def test_outage_fails_a_query_and_is_logged_for_a_watch(self) -> None:
        net = SharingNetwork()
        net.serve = lambda request: net.reply(request, "E", b"no_leader")
        net.query(timeout=5)
        net.query(V1)
        net.advance(4.9)
        self.assertEqual(net.outcomes, [])
        net.advance(30)
        self.assertEqual((net.kinds, len(net.broker.warnings)), ([Unavailable], 1))
        self.assertIn("no_leader", net.outcomes[0].unreached)

    def test_silent_server_is_unavailable(self) -> None:
        net = SharingNetwork()
        net.query(timeout=1)
        net.advance(1)
        self.assertEqual((net.kinds, net.outcomes[0].unreached), ([Unavailable], "a:1: no reply"))

    def test_watch_outlasts_a_brief_downgrade_but_not_a_rollback(self) -> None:
        net = SharingNetwork()
        net.query(V1)
        for _ in range(3):
            net.take("O", after=1.1)
            net.sharing = ""
            net.disconnect()
            net.advance(net.now + 6)
            net.sharing = "ab"
        net.sharing = ""
        net.advance(net.now + 6)
        self.assertEqual(net.kinds, [Unsupported])

    def test_refusals_end_a_watch(self) -> None:
        net = SharingNetwork()
        net.query(V1)
        net.reply(net.take("O"), "E", b"forbidden")
        self.assertIn("'k'", str(net.outcomes[0]))
        net.query(V1)
        net.flush()
        for link in list(net.broker.links):
            net.broker.handle_data(0, link, b"E\0\x13" + bytes(8) + b"auth_failed")
        net.query()
        self.assertEqual(net.kinds, [Forbidden, Auth, Auth])

    def test_stop_removes_the_query_from_the_server(self) -> None:
        net = SharingNetwork()
        query = net.query(V1)
        request = net.take("O")
        net.broker.queries.stop(query)
        stop = net.take("X")
        net.reply(request, "T")
        net.reply(stop, "C", b"\1")
        self.assertEqual((net.take_all(100), net.kinds, net.closed), ([], [Closed], []))

    def test_query_that_was_stopped_first_is_not_sent(self) -> None:
        net, query = SharingNetwork(), Query(b"k", 0, V1)
        net.broker.queries.stop(query)
        net.broker.query(0, query, net.outcomes.append)
        self.assertEqual((net.take_all(1), net.kinds), ([], [Closed]))

    def test_watch_neither_delays_closing_nor_makes_the_broker_busy(self) -> None:
        net = SharingNetwork()
        net.query(V1)
        net.take("O")
        self.assertTrue(net.broker.is_idle)
        net.broker.close(0)
        net.broker.handle_timeout(0)
        net.query()
        self.assertEqual((net.kinds, net.broker.is_closed), ([Closed, Closed], True))

    def test_every_query_ends_once_under_random_faults(self) -> None:
        for seed in range(40):
            with self.subTest(seed=seed):
                self.run_seed(random.Random(seed))

    def run_seed(self, rng: random.Random) -> None:
        net, queries = SharingNetwork(rng.choice(["a", "abc"])), []
        replies = [("O", state(V2)), ("B",), ("I",), ("M", b"b:1"), ("E", b"no_leader"), ("E", b"forbidden")]
        for _ in range(300):
            step, link = rng.randrange(12), rng.choice(list(net.links.values()))
            if step < 2:
                queries.append(net.query(*rng.choice([(V1,), (), (b"", 1)])))
            elif step == 2 and queries:
                net.broker.queries.stop(rng.choice(queries))
            elif step == 3:
                net.sharing = rng.choice(["abc", "abc", "b", ""])
                net.broker.handle_end(net.now, link, "reset")
            elif step == 4 and link.is_extended:
                net.hint(link.host, rng.choice("abcx"))
            elif step < 8:
                net.advance(net.now + rng.choice([0, 0.02, 0.2, 2]))
            elif net.requests:
                request = net.requests.pop(rng.randrange(len(net.requests)))
                if request.id in request.link.pending:
                    net.reply(request, *rng.choice(replies))
        net.sharing = "abc"
        net.serve = lambda request: request.op == "O" and net.reply(request, *replies[0])
        net.disconnect()
        net.advance(net.now + 10)
        self.assertEqual(len(net.outcomes), len(queries))
        self.assertFalse(net.broker.queries or any(link.pending or link.is_retired for link in net.broker.links))
