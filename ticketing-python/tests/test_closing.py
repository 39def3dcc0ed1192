"""The timing and the races of a close. `test_shutdown.py` has its rule for each way to hold a lock."""

from __future__ import annotations

import gc
import textwrap
import time
import unittest
from contextlib import ExitStack
from typing import Any
from unittest import mock

from support import LEASE, PATIENCE, TERMS, ServerTest, until, warm_up
from test_extension import Network, Request
from test_processes import PATCH
from test_shutdown import HELD

from ticketing_client import Client, Closed, LockLost, Loss, Released, UnreleasedTicketWarning
from ticketing_client._base import BaseTicket, check_budget
from ticketing_client._broker import Broker
from ticketing_client._closing import close_warnings
from ticketing_client._frames import GRANT
from ticketing_client._holds import Hold
from ticketing_client._requests import Acquire
from ticketing_client._terms import Terms

RUNNING = HELD.format("'k'")


def warnings(net: Network) -> list[str]:
    """Returns the broker's warnings, and those of a close that returns now."""
    return [*net.broker.warnings, *close_warnings(net.now, net.broker.holds.snapshot())]


class ClosingNetwork(Network):
    """Holds a 30 s lease, and starts to close at time 0."""

    def __init__(self, is_scoped: bool = True, **options: Any) -> None:
        super().__init__()
        self.held = self.hold(**options)
        self.held.terms = self.held.terms._replace(is_scoped=is_scoped)
        self.held.is_entered = is_scoped
        self.renewed_at: list[float] = []
        self.closed_at: list[float] = []
        self.serve = self._confirm_renewal
        self.close()

    def close(self) -> None:
        self.broker.close(self.now, lambda _: self.closed_at.append(self.now))

    def _confirm_renewal(self, request: Request) -> None:
        if request.op == "K":
            self.renewed_at.append(self.now)
            self.reply(request, "K")
        else:
            self.requests.append(request)

    def step(self) -> None:
        self.broker.handle_timeout(self.now)
        self.flush()


class SimulatedClose(unittest.TestCase):
    def test_hold_renews_until_it_is_released(self) -> None:
        for is_scoped in (True, False):
            net = ClosingNetwork(is_scoped)
            net.advance(100)
            self.assertEqual((len(net.renewed_at), net.closed), (10, []))
            net.broker.discard(net.now, net.held)
            net.step()
            net.reply(net.take("R"), "R")
            net.step()
            self.assertEqual((sorted(net.closed), net.broker.releases.expired), (["a", "b"], 0))

    def test_ticket_ends_and_close_returns_without_regard_to_the_renewals(self) -> None:
        for is_scoped in (True, False):
            net = ClosingNetwork(is_scoped)
            valid_until = net.held.valid_until
            net.advance(4.9)
            self.assertEqual(net.outcomes, [Loss.CLOSED] if is_scoped else [])
            net.advance(100)
            self.assertEqual((net.closed_at, net.outcomes), ([5], [Loss.CLOSED]))
            self.assertEqual((net.held.remaining(net.now), net.held.valid_until), (0, valid_until))

    def test_second_close_returns_immediately(self) -> None:
        net = ClosingNetwork()
        net.advance(50)
        net.close()
        net.advance(100)
        self.assertEqual((net.closed_at, len(net.renewed_at), warnings(net)), ([5, 50], 10, [RUNNING]))

    def test_work_that_ends_during_the_close_causes_no_warning(self) -> None:
        net = ClosingNetwork()
        net.broker.discard(net.now, net.held)
        net.reply(net.take("R"), "R")
        net.step()
        self.assertEqual((len(net.closed), warnings(net)), (2, []))

    def test_release_that_follows_the_end_of_the_work_is_awaited(self) -> None:
        net = ClosingNetwork()
        net.advance(6)
        net.held.is_released = True
        net.advance(12)
        net.broker.discard(net.now, net.held)
        net.take("R")

    def test_release_that_reaches_the_broker_at_the_deadline_of_the_close_is_sent(self) -> None:
        net = ClosingNetwork(is_scoped=False)
        net.now = 5
        net.broker.release(net.now, b"k", 7, net.outcomes.append)
        net.step()
        net.reply(net.take("R"), "R")
        self.assertIs(net.outcomes[-1], Released.RELEASED)

    def test_release_that_starts_before_the_deadline_and_reaches_the_broker_after_it_is_sent(self) -> None:
        net = ClosingNetwork(is_scoped=False)
        net.held.is_released = True
        net.advance(6)
        net.broker.discard(net.now, net.held)
        net.take("R")
        self.assertEqual(warnings(net), [])

    def test_fixed_lease_ends_with_the_close_and_only_its_block_is_reported(self) -> None:
        for is_entered in (False, True):
            net = ClosingNetwork(is_scoped=False, auto_renew=False)
            net.held.is_entered = is_entered
            net.advance(5)
            self.assertEqual((len(net.closed), len(warnings(net))), (2, is_entered))
            for warning in warnings(net):
                self.assertRegex(warning, "work under 'k' .* is still running; the lock is not being renewed")

    def test_fixed_lease_is_not_named_or_released_beside_a_renewing_lock(self) -> None:
        net = Network()
        net.hold(7)
        fixed = self.grant(net, "fixed", 8, auto_renew=False)
        fixed.take()
        net.broker.close(net.now)
        net.advance(6)
        net.broker.release(net.now, b"fixed", 8, net.outcomes.append)
        self.assertEqual((net.outcomes[-1], warnings(net)), (Released.UNCONFIRMED, [RUNNING]))
        net.take("K", after=4)

    def test_close_does_not_wait_for_the_tickets_of_its_caller(self) -> None:
        net = Network()
        net.broker.end_tickets(net.now, [net.hold()])
        net.broker.close(net.now, net.outcomes.append)
        net.broker.handle_timeout(net.now)
        self.assertEqual((net.outcomes, warnings(net)), ([Loss.CLOSED, None], [RUNNING]))
        net.take("K", after=10)

    def test_lock_that_was_lost_before_the_close_is_not_renewed_or_reported(self) -> None:
        net = Network()
        net.hold()
        net.reply(net.take("K", after=10), "N")
        net.broker.close(net.now)
        net.advance(15)
        self.assertEqual((net.broker.is_stopped, net.requests, warnings(net)), (True, [], []))

    @staticmethod
    def grant(net: Network, key: Any, token: int, **options: Any) -> Acquire:
        """Returns an acquire whose caller has yet to take its grant."""
        acquire = Acquire(Terms.check(key, 0, 60, 30, 1, False, **options), net.now)
        net.broker.acquire(acquire, lambda _: None)
        net.reply(net.take("A"), "A", GRANT.pack(token, 0))
        return acquire

    def test_grant_that_stays_unclaimed_is_released_and_gives_no_ticket(self) -> None:
        net = Network()
        acquire = self.grant(net, "k", 7)
        net.broker.close(net.now)
        net.reply(net.take("R", after=5), "R")
        net.broker.handle_timeout(net.now)
        self.assertEqual((net.broker.is_stopped, warnings(net)), (True, []))
        self.assertRaises(Closed, check_budget, acquire.grant)
        net.broker.cancel(net.now, acquire)
        self.assertEqual(net.broker.releases.expired, 0)

    def test_grant_that_is_claimed_during_the_close_renews(self) -> None:
        net = Network()
        acquire = self.grant(net, "k", 7)
        net.broker.close(net.now)
        net.advance(4)
        acquire.take()
        net.take("K", after=6)

    def test_warning_names_three_keys_and_counts_the_others(self) -> None:
        for keys, named in (
            (["a", ["b", "c"]], "'a', 'b', 'c'"),
            (["e", ["d", "c"], "b", "a"], "'a', 'b', 'c' and 2 more"),
        ):
            net = Network()
            for token, key in enumerate(keys, 1):
                self.grant(net, key, token).take()
            net.broker.close(net.now)
            net.advance(5)
            self.assertEqual(warnings(net), [HELD.format(named)])

    def test_renewal_in_flight_survives_the_close(self) -> None:
        net = Network()
        net.hold()
        net.take("K", after=10)
        net.broker.close(net.now)
        net.advance(16)
        net.reply(net.requests[-1], "K")
        net.serve = lambda request: net.reply(request, "K")
        net.advance(100)
        self.assertFalse(net.broker.is_stopped)
        self.assertEqual(warnings(net), [RUNNING])

    def test_hold_survives_an_outage_after_the_close(self) -> None:
        net = ClosingNetwork()
        net.advance(6)
        net.frozen = "ab"
        for link in list(net.broker.links):
            net.broker.handle_end(net.now, link, "reset")
        net.advance(15)
        net.frozen = ""
        net.advance(100)
        self.assertGreater(net.renewed_at[-1], 90)

    def test_loss_and_maximum_hold_end_the_renewal_with_a_warning(self) -> None:
        broken = ClosingNetwork()
        broken.serve = lambda request: broken.reply(request, "N")
        silent = ClosingNetwork()
        silent.serve = lambda _: None
        for net, end, reason in (
            (broken, 10, Loss.NOT_HELD),
            (silent, 30, Loss.EXPIRED),
            (ClosingNetwork(max_hold=20), 20, Loss.MAX_HOLD),
            (ClosingNetwork(max_hold=70), 70, Loss.MAX_HOLD),
        ):
            net.advance(end - 1)
            self.assertTrue(net.held.is_kept)
            net.advance(end)
            net.step()
            self.assertEqual((net.held.is_kept, net.held.loss), (False, Loss.CLOSED))
            self.assertEqual(net.broker.is_stopped, reason is not Loss.MAX_HOLD)
            self.assertEqual(net.broker.warnings[-1], f"the closed client has lost its lock on 'k': {reason.value}")

    def test_release_is_sent_after_the_maximum_hold(self) -> None:
        for is_scoped in (True, False):
            net = ClosingNetwork(is_scoped, max_hold=8)
            net.advance(29)
            if is_scoped:
                net.broker.discard(net.now, net.held)
            else:
                net.broker.release(net.now, b"k", 7, net.outcomes.append)
            net.reply(net.take("R"), "R")
            net.step()
            self.assertEqual((net.closed_at, net.renewed_at, net.broker.is_stopped), ([5], [], True))

    def test_close_after_the_maximum_hold_returns_immediately_and_the_release_is_sent(self) -> None:
        net = Network()
        hold = net.hold(max_hold=8)
        net.advance(9)
        net.broker.end_tickets(net.now, [hold])
        net.broker.close(net.now, net.outcomes.append)
        net.broker.handle_timeout(net.now)
        self.assertEqual((net.outcomes, warnings(net)), ([Loss.MAX_HOLD, None], []))
        net.advance(29)
        net.broker.release(net.now, b"k", 7, net.outcomes.append)
        net.reply(net.take("R"), "R")
        self.assertIs(net.outcomes[-1], Released.RELEASED)

    def test_wait_for_a_release_after_the_maximum_hold_ends_with_the_lease(self) -> None:
        net = ClosingNetwork(max_hold=8)
        net.advance(29.9)
        self.assertEqual((net.broker.is_stopped, net.broker.poll_timeout()), (False, net.held.lease_until))
        net.advance(30)
        self.assertEqual((net.broker.is_stopped, net.renewed_at, len(net.broker.warnings)), (True, [], 1))

    def test_fixed_lease_ends_with_the_close_after_its_maximum_hold(self) -> None:
        net = ClosingNetwork(is_scoped=False, auto_renew=False, max_hold=2)
        net.advance(5)
        self.assertTrue(net.broker.is_stopped)

    def test_exit_handler_closes_after_the_maximum_hold_and_a_later_one_may_release(self) -> None:
        net = Network()
        hold = net.hold(max_hold=8)
        net.advance(9)
        net.broker.prepare_exit(net.now)
        net.broker.handle_timeout(net.now)
        self.assertTrue(net.broker.is_closed)
        net.broker.discard(net.now, hold)
        net.take("R")

    def test_hold_of_a_closed_event_loop_expires(self) -> None:
        net = ClosingNetwork()
        net.advance(6)
        net.held.is_abandoned = lambda: True
        net.advance(30)
        self.assertEqual((net.renewed_at, net.broker.is_stopped), ([], True))

    def test_hold_of_a_returned_process_is_not_released(self) -> None:
        net = ClosingNetwork()
        net.advance(6)
        net.held.doubts |= {"a process is running"}
        net.broker.discard(net.now, net.held)
        net.step()
        self.assertEqual((net.requests, net.broker.is_stopped), ([], True))

    def test_exit_handler_leaves_the_hold_renewing(self) -> None:
        net = ClosingNetwork()
        net.broker.prepare_exit(net.now)
        net.advance(100)
        self.assertEqual(len(net.renewed_at), 10)

    def test_ticket_that_is_entered_as_its_owner_closes_is_not_released(self) -> None:
        net = Network()
        hold = net.hold()
        hold.is_entered = True
        net.broker.end_tickets(net.now, [hold], releases=True)
        net.broker.close(net.now)
        net.take("K", after=10)


class Close(ServerTest):
    """The close does not wait, so all work outlives it."""

    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve("--state-dir", str(self.files / "state"))
        self.other = self.client(self.address)
        stack = ExitStack()
        self.addCleanup(stack.close)
        stack.enter_context(mock.patch("ticketing_client._broker.CLOSE_TIMEOUT", 0))
        self.log = stack.enter_context(mock.patch("ticketing_client._base.log"))

    def assert_renews(self, ticket: BaseTicket) -> None:
        """Brings the next automatic renewal forward, and waits for its confirmation."""
        hold: Hold = ticket._hold

        def make_due(broker: Broker, at: float) -> None:
            hold.renew_at = at
            broker.renewals.handle_timeout(at, hold)

        until(lambda: ticket._engine.broker.is_closed)
        before = hold.lease_until
        ticket._engine.driver.order(make_due)
        until(lambda: hold.lease_until > before)
        self.assertEqual((ticket.loss, ticket.remaining()), (Loss.CLOSED, 0))
        self.assert_held(self.other, "k")

    def assert_ends(self, client: Client) -> None:
        until(lambda: client._engine.driver._is_over and not client._engine.driver._jobs)
        self.assertEqual((bool(self.other.holders("k")), client.given_up), (False, 0))
        messages = [call.args[1] for call in self.log.warning.call_args_list if "still holds" in call.args[1]]
        self.assertEqual(len(messages), 1, messages)
        self.assertRegex(messages[0], RUNNING)
        self.log.reset_mock()

    def test_leaving_the_client_after_a_close_releases_the_callers_ticket(self) -> None:
        with self.client(self.address) as client:
            ticket = client.acquire("k", **TERMS)
            client.close()
            self.assert_renews(ticket)
        self.assert_ends(client)

    def test_direct_release_during_the_close_ends_the_renewal(self) -> None:
        client = warm_up(self.client(self.address))
        engine = client._engine
        ticket = client.acquire("k", **TERMS)
        with mock.patch("ticketing_client._broker.CLOSE_TIMEOUT", PATIENCE), client.acquire("block", **TERMS):
            client.close()
            with mock.patch("ticketing_client._direct.TIMEOUT", PATIENCE):
                self.assertIs(ticket.release(), Released.RELEASED)
            until(lambda: not ticket._hold.is_kept)
        until(lambda: engine.driver._is_over)

    def test_manual_renewal_after_the_close_fails_and_the_automatic_one_continues(self) -> None:
        client = self.client(self.address)
        ticket = client.acquire("k", **TERMS)
        client.close()
        self.assertRaises(LockLost, ticket.renew)
        self.assert_renews(ticket)
        self.assertIs(ticket.release(), Released.RELEASED)
        self.assert_ends(client)

    def test_work_may_release_its_ticket_after_the_close(self) -> None:
        client = self.client(self.address)
        with client.acquire("k", **TERMS) as ticket:
            client.close()
            until(lambda: client._engine.broker.is_closed)
            self.assertIs(ticket.release(), Released.RELEASED)
        self.assert_ends(client)

    def test_collected_ticket_ends_the_renewal_and_releases_nothing(self) -> None:
        client = self.client(self.address)
        ticket = client.acquire("k", **TERMS)
        client.close()
        self.assert_renews(ticket)
        with self.assertWarns(UnreleasedTicketWarning):
            del ticket
            until(lambda: gc.collect() >= 0 and client._engine.driver._is_over)
        self.assert_held(self.other, "k")

    def test_ticket_that_is_collected_after_its_maximum_hold_ends_the_client_without_a_warning(self) -> None:
        client = self.client(self.address)
        ticket = client.acquire("k", max_hold=LEASE / 2, **TERMS)
        ticket._hold.max_until = ticket._hold.valid_until = 0
        client.close()
        self.assertFalse(client._engine.broker.is_stopped)
        with mock.patch("warnings.warn") as warn:
            del ticket
            until(lambda: gc.collect() >= 0 and client._engine.driver._is_over)
        warn.assert_not_called()

    def run_closing(self, program: str, prelude: str = "") -> str:
        """Runs a program that would outlast the test if its exit waited for as long as a close may."""
        start = f"""
            import contextlib, threading
            from ticketing_client import _broker, _driver
            _broker.CLOSE_TIMEOUT = 0
            _driver.CLOSE_TIMEOUT = {LEASE}
        """
        return self.run_program(self.address, textwrap.dedent(start) + textwrap.dedent(program), prelude)

    def test_hung_work_does_not_delay_the_exit(self) -> None:
        program = """
            started = threading.Event()

            def hang(*_):
                started.set()
                while True:
                    with contextlib.suppress(BaseException):
                        time.sleep(LEASE)

            key = str(os.getpid())
            threading.Thread(target=lambda: client.with_lock(key, hang, wait=PATIENCE), daemon=True).start()
            started.wait()
            client.close()
        """
        for prelude in ("", PATCH):
            self.assertRegex(self.run_closing(program, prelude), r"\A[^\n]*still holds[^\n]*\n\Z")

    def test_unreleased_ticket_is_not_reported_as_collected_at_exit_or_in_a_forked_child(self) -> None:
        program = """
            ticket = client.acquire("k", **TERMS)
            client.close()
            if not os.fork():
                del ticket
                sys.exit()
            os.wait()
        """
        self.assertNotIn("garbage-collected", self.run_closing(program))

    def test_exit_does_not_wait_for_a_block_that_has_reached_its_maximum_hold(self) -> None:
        program = """
            import gevent

            def hang():
                with client.acquire("k", max_hold=LEASE / 2, **TERMS) as ticket:
                    ticket._hold.max_until = ticket._hold.valid_until = 0
                    started.set()
                    while True:
                        with contextlib.suppress(BaseException):
                            time.sleep(LEASE)

            live = client.acquire("live", **TERMS)  # keeps the client open
            started = threading.Event()
            gevent.spawn(hang)
            started.wait()
        """
        self.run_closing(program, PATCH)

    def test_exit_sends_the_release_and_a_forked_child_does_not(self) -> None:
        program = """
            _driver.LATE_RELEASE_TIMEOUT = PATIENCE
            with contextlib.suppress(LockLost), client.acquire("k", **TERMS) as ticket:
                client.close()
                until(lambda: client._engine.broker.is_closed)
                if not os.fork():
                    sys.exit()
                assert os.wait()[1] == 0
                assert Client.from_env().holders("k")
                client._engine.driver.order(lambda *_: time.sleep(0.1))
        """
        self.run_closing(program)
        self.assertFalse(self.other.holders("k"))

    def test_call_sends_the_release_before_an_exit_without_handlers(self) -> None:
        program = """
            from ticketing_client import _client
            _client.BRIEF_RELEASE = PATIENCE

            def work(ticket, *_):
                client.close()
                until(lambda: client._engine.broker.is_closed)
                client._engine.driver.order(lambda *_: time.sleep(0.1))

            with contextlib.suppress(LockLost):
                {call}
            os._exit(0)
        """
        for call in ('client.with_lock("k", work)', 'with client.acquire("k", **TERMS) as ticket: work(ticket)'):
            self.run_closing(program.format(call=call))
            self.assertFalse(self.other.holders("k"))

    def test_block_that_drops_its_ticket_after_the_close_raises_nothing(self) -> None:
        client = self.client(self.address)
        with client.acquire("k", **TERMS) as ticket:
            client.close()
            until(lambda: client._engine.broker.is_closed)
            client._engine.driver.order(lambda *_: time.sleep(0.1))
            ticket.drop()
        self.assert_ends(client)

    def test_exit_does_not_wait_out_an_outage_for_the_release(self) -> None:
        program = f"""
            from ticketing_client import _releases
            _releases.BACKGROUND_TIMEOUT = _releases.RELEASE_TIMEOUT = {LEASE}
            with contextlib.suppress(LockLost), client.acquire("k", **TERMS) as ticket:
                client.close()
                until(lambda: ticket.loss)
                os.kill({self.server.process.pid}, signal.SIGKILL)
        """
        self.assertRegex(self.run_closing(program), RUNNING)
