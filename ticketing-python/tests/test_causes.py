"""Storage failures and outages are reported with their cause."""

from __future__ import annotations

import pickle
import unittest
from unittest import mock

from support import PATIENCE, ServerTest, until
from test_extension import Network

from ticketing_client import (
    AcquireError,
    Auth,
    Busy,
    Indeterminate,
    Loss,
    Protocol,
    Released,
    StorageFailed,
    Timeout,
    Unavailable,
    Unconfirmed,
)
from ticketing_client._broker import Broker
from ticketing_client._config import Config, check_addresses

STORAGE_FAILED = ("E", b"storage_failed")


class Storage(unittest.TestCase):
    def test_acquire_fails_definitely_with_its_own_error(self) -> None:
        net = Network()
        net.reply(net.queue(), *STORAGE_FAILED)
        net.advance(100)
        self.assertEqual((len(net.outcomes), net.requests, net.closed), (1, [], []))
        error = pickle.loads(pickle.dumps(net.outcomes[0]))
        self.assertIsInstance(error, StorageFailed)
        self.assertTrue(error.is_certain and isinstance(error, Busy) and not isinstance(error, Timeout))
        self.assertNotIn("busy", str(error))

    def test_manual_renewal_extends_nothing(self) -> None:
        net = Network()
        hold = net.hold(auto_renew=False)
        net.broker.renewals.renew(0, hold, 250, net.outcomes.append)
        net.reply(net.take("K"), *STORAGE_FAILED)
        for kind in (StorageFailed, Unconfirmed):
            self.assertIsInstance(net.outcomes[0], kind)
        self.assertNotIsInstance(net.outcomes[0], AcquireError)  # its handlers assume that the work never started
        self.assertEqual(hold.valid_until, 29.97)

    def test_automatic_renewal_retries_until_validity_ends(self) -> None:
        net = Network()
        hold = net.hold()
        net.serve = lambda request: net.reply(request, *(("K",) if 29 < net.now < 30 else STORAGE_FAILED))
        net.advance(30)
        self.assertEqual((net.outcomes, hold.renewal_error), ([], None))
        net.advance(60)
        self.assertEqual(net.outcomes, [Loss.EXPIRED])
        self.assertIn("storage failed", str(hold.lost_error(hold.loss)))
        self.assertEqual(["storage failed" in line for line in net.broker.warnings], [True, True])

    def test_release_is_retried(self) -> None:
        net = Network()
        net.broker.release(0, b"k", 7, net.outcomes.append)
        for reply in (STORAGE_FAILED, STORAGE_FAILED, ("R",)):
            net.reply(net.take("R", after=0.1), *reply)
        self.assertEqual(net.outcomes, [Released.RELEASED])
        self.assertEqual(["storage failed" in line for line in net.broker.warnings], [True])


class Outages(ServerTest):
    def test_long_wait_logs_its_cause(self) -> None:
        for address, cause in ((self.dead_address(), "connection refused"), (self.serve_tls(), "requires TLS")):
            with self.subTest(cause), self.assertLogs("ticketing_client") as logs:
                client = self.client(address)
                until(lambda client=client, cause=cause: cause in client._engine.broker.links.outage())
                self.assertRaisesRegex(Unavailable, cause, client.acquire, "k", min_work_budget=0, wait=7)
                self.assertIn(cause, until(lambda: logs.output)[0])

    @mock.patch("ticketing_client._sessions.REFUSAL_TIME", PATIENCE)
    def test_full_server_is_not_mistaken_for_a_wrong_port(self) -> None:
        tls = {"tls_ca": self.files / "ca.pem", "tls_name": "locks.test"}
        for serve, options in ((self.serve, {}), (self.serve_tls, tls)):
            address = serve("--max-connections", "1")
            self.assertTrue(self.is_free(self.client(address, **options), "k"))
            client = self.client(address, **options)
            until(lambda client=client: all(link.failure for link in client._engine.broker.links))
            with self.assertRaisesRegex(Unavailable, "connection limit.*memory.*`ticketing status`") as raised:
                client.acquire("k", min_work_budget=0, wait=1)
            self.assertNotIn("port", str(raised.exception))

    def test_late_close_suggests_tls_or_a_wrong_port(self) -> None:
        broker = Broker(0, Config(check_addresses(["a:1"])))
        link = next(iter(broker.links))
        broker.handle_connected(0, link)
        broker.handle_end(5, link, "connection closed by the server")
        self.assertRegex(broker.links.outage(), "closed by the server.*requires TLS.*client port")

    def test_outage_is_logged_once_a_minute_and_contention_never(self) -> None:
        net = Network()
        request = net.queue(wait=3600, auto_renew=True)
        net.advance(100)
        self.assertFalse(net.broker.warnings)
        net.serve = lambda request: net.reply(request, "E", b"no_leader")
        net.serve(request)
        net.advance(250)
        self.assertEqual(["no_leader" in line for line in net.broker.warnings], [True] * 3)

    def test_leader_that_refuses_the_secret_is_not_a_timeout(self) -> None:
        net = Network()
        net.serve = lambda request: (
            net.reply(request._replace(id=0), "E", b"auth_failed")
            if request.link.host == "a"
            else net.reply(request, "M", b"a:1")
        )
        net.acquire(wait=2)
        net.advance(6)
        self.assertEqual(net.kinds, [Auth])

    def test_refused_handshake_is_named_and_definite(self) -> None:
        for refusal in (b"Ebad_request\n", b"Eline_too_long\n"):
            net = Network()
            net.broker.handle_end(net.now, net.links["a"], "this session has had a leader hint")
            net.serve = lambda request, net=net, data=refusal: net.broker.handle_data(net.now, request.link, data)
            net.acquire(wait=2)
            net.advance(6)
            self.assertEqual(net.kinds, [Protocol])
            self.assertIn("PROXY header", str(net.outcomes[0]))

    def test_refusal_proves_nothing_after_a_reply_or_about_another_connection(self) -> None:
        net = Network()
        request = net.queue(wait=2)
        net.serve = lambda request: net.broker.handle_data(net.now, request.link, b"Ebad_request\n")
        net.serve(request)
        net.advance(6)
        self.assertEqual(net.kinds, [Indeterminate])

    def test_unknown_outcome_names_a_refused_secret(self) -> None:
        net = Network()
        net.reply(net.queue(wait=2), "I")
        net.serve = lambda request: net.reply(request._replace(id=0), "E", b"auth_failed")
        net.advance(6)
        self.assertEqual(net.kinds, [Indeterminate])
        self.assertIn("refuses the secret", str(net.outcomes[0]))
