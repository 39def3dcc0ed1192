"""Reports in simulated time, with the test acting as servers with and without the jobs feature."""

from __future__ import annotations

import unittest

from test_advances import RECORDED, JobNetwork

from ticketing_client import Checkpoint, Released, Unsupported
from ticketing_client._frames import GRANT, JOBS, Result
from ticketing_client._requests import Acquire, Advance
from ticketing_client._terms import Terms

JOB = RECORDED + bytes(21)


class ReportNetwork(JobNetwork):
    """Holds a lock whose checkpoint has been read, on connections that are old enough to be renegotiated."""

    def __init__(self, jobs: str) -> None:
        self.jobs = jobs
        super().__init__()
        self.acquire_job()
        self.reply(self.take("A"), "A", GRANT.pack(7, 0))
        self.held = self.outcomes.pop()
        self.broker.advance(self.now, Advance(self.held, self.now, 0, 0), lambda _: None)
        self.reply(self.take("J" if jobs else "V"), *(("J", JOB) if jobs else ("V", RECORDED)))
        self.advance(2)

    def record(self, result: Result) -> None:
        self.broker.advance(self.now, Advance(self.held, self.now, 42, 1000, 0, result), self.outcomes.append)

    def fail_and_release(self) -> None:
        for reason in (b"first", b"second"):
            self.broker.report(Advance(self.held, self.now, 42, 1000, 0, Result.FAILURE, reason, is_best_effort=True))
        self.broker.release(self.now, b"k", 7, self.outcomes.append)


class Reports(unittest.TestCase):
    def test_release_follows_the_failure_even_while_closing(self) -> None:
        net = ReportNetwork("ab")
        net.fail_and_release()
        net.broker.close(net.now)
        first = net.take("J")
        self.assertTrue(first.payload.endswith(b"first"))
        net.reply(first, "I")
        net.reply(net.take("J", after=0.1), "J", JOB)
        net.reply(net.take("R"), "R")
        self.assertEqual((net.outcomes, list(net.broker.warnings)), ([Released.RELEASED], []))

    def test_unanswered_failure_warns_and_leaves_time_for_the_release(self) -> None:
        net = ReportNetwork("ab")
        net.fail_and_release()
        net.take("J")
        net.reply(net.take("R", after=4.5), "R")
        self.assertEqual(net.outcomes, [Released.RELEASED])
        self.assertIn("the failure of job 'k', number 42, may not be recorded", net.broker.warnings[0])

    def test_refused_failure_warns_and_is_no_loss(self) -> None:
        for reply in (("N",), ("E", b"storage_failed")):
            net = ReportNetwork("ab")
            net.broker.report(Advance(net.held, net.now, 42, 1000, 0, Result.FAILURE, is_best_effort=True))
            net.reply(net.take("J"), *reply)
            self.assertEqual((net.held.loss, len(net.broker.warnings)), (None, 1))

    def test_older_server_gets_no_failure(self) -> None:
        net = ReportNetwork("")
        net.fail_and_release()
        net.reply(net.take("R", after=0.01), "R")
        self.assertEqual((net.outcomes, list(net.broker.warnings)), ([Released.RELEASED], []))

    def test_older_server_gets_an_advance_and_only_a_start_renegotiates(self) -> None:
        for result, reconnects in ((Result.SUCCESS, 0), (Result.START, 2)):
            net = ReportNetwork("")
            net.record(result)
            net.reply(net.take("V", after=0.01), "V", RECORDED)
            self.assertEqual((net.kinds, len(net.closed)), ([Checkpoint], reconnects))

    def test_upgrade_is_noticed_by_a_start_and_by_a_failure(self) -> None:
        for act in (lambda net: net.record(Result.START), ReportNetwork.fail_and_release):
            net = ReportNetwork("")
            net.jobs = "ab"
            act(net)
            self.assertEqual(net.take("J", after=0.01).payload[-1:], b"t" if net.held.has_result else b"\0")

    def test_due_time_needs_the_feature_before_the_lock_is_taken(self) -> None:
        for upgraded, kinds, ops in (("", [Unsupported], []), ("ab", [], ["A"])):
            net = ReportNetwork("")
            net.jobs = upgraded
            terms = Terms.check("other", 0, 0, 30, 1, False)._replace(features=JOBS)
            net.broker.acquire(Acquire(terms, net.now), net.outcomes.append)
            net.advance(2.01)
            self.assertEqual((net.kinds, [request.op for request in net.requests]), (kinds, ops))
