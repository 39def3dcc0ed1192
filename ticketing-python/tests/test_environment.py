"""The client keeps its guarantees when a node, the resolver, a file, a log handler or the clock misbehaves."""

from __future__ import annotations

import asyncio
import logging
import os
import queue
import socket
import ssl
import threading
from unittest import mock

from relay import Relay
from support import PATIENCE, TERMS, ServerTest, until

from ticketing_client import AsyncClient, Client, LockLost, Loss, Protocol
from ticketing_client._requests import Link
from ticketing_client._runtime import now


class Names(ServerTest):
    """The name `lock_service` resolves to `self.addresses`."""

    def setUp(self) -> None:
        super().setUp()
        self.address = self.serve()
        self.first = self.relay()
        self.second = self.relay()
        self.addresses = [self.first.socket_address, self.second.socket_address]
        self.is_answering = threading.Event()
        self.is_answering.set()
        self.addCleanup(self.is_answering.set)
        real = socket.getaddrinfo

        def resolve(host, *arguments, **options):
            if host != "lock_service":
                return real(host, *arguments, **options)
            self.is_answering.wait()
            if not self.addresses:
                raise socket.gaierror(socket.EAI_AGAIN, "temporary failure in name resolution")
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", address) for address in self.addresses]

        patch = mock.patch("socket.getaddrinfo", resolve)
        patch.start()
        self.addCleanup(patch.stop)

    def relay(self) -> Relay:
        relay = Relay(self.address)
        self.addCleanup(relay.close)
        return relay

    def survive(self, fault) -> Client:
        """Holds a lock for longer than its lease after `fault`."""

        def work(_, stop):
            fault()
            self.assertFalse(stop.wait(16))

        client = self.client("lock_service:1")
        client.with_lock("k", work, wait=PATIENCE, lease=15)
        return client

    def test_lock_survives_a_frozen_address_which_is_then_avoided(self) -> None:
        host, port = self.dead_address().split(":")
        self.addresses.insert(0, (host, int(port)))
        client = self.survive(self.first.freeze)
        for _ in range(20):
            self.assertEqual(client.with_lock("k", lambda *_: 7, wait=PATIENCE), 7)
        self.assertEqual(client._engine.broker.links.serving.tried[-1], self.second.socket_address)

    def test_lock_survives_a_move_of_the_name_and_a_failing_resolver(self) -> None:
        def move() -> None:
            self.first.freeze()
            self.addresses.clear()
            threading.Timer(9, self.addresses.append, [self.second.socket_address]).start()

        del self.addresses[1]
        self.survive(move)

    def test_lock_survives_a_frozen_address_while_the_resolver_is_silent(self) -> None:
        self.survive(lambda: (self.is_answering.clear(), self.first.freeze()))

    def test_known_addresses_are_used_while_the_resolver_fails(self) -> None:
        client = self.client("lock_service:1")
        with client.acquire("k", **TERMS) as ticket:
            self.addresses.clear()
            self.first.close()
            until(lambda: client._engine.broker.links.serving is None)
            ticket.renew()

    def test_lookup_timeout_rises_and_a_late_answer_counts(self) -> None:
        def miss(_, timeout: float) -> bool:
            timeouts.append(timeout)
            return False

        timeouts = []
        name = Link("lock_service:1", "lock_service", 1, 0).name
        known = name.resolve()
        self.is_answering.clear()
        del self.addresses[0]
        with mock.patch("ticketing_client._names.Mailbox.wait", miss):
            for _ in range(3):  # the third starts no lookup, because two are stuck
                self.assertEqual(name.resolve(), known)
            self.assertEqual(timeouts, [1, 2])
            self.is_answering.set()
            until(lambda: not name._lookups)
            self.is_answering.clear()
            self.assertEqual(list(name.resolve()), self.addresses)
            self.assertEqual(timeouts, [1, 2, 1])


class BlockedJobs(ServerTest):
    """Each test blocks one kind of job, and then waits for a loss that only the I/O thread can report."""

    def setUp(self) -> None:
        super().setUp()
        self.is_blocked = threading.Event()
        self.may_continue = threading.Event()
        self.addCleanup(self.may_continue.set)

    def block(self, *_, **__) -> None:
        self.is_blocked.set()
        self.may_continue.wait()
        raise OSError("was blocked")

    def check(self, client: Client, fault) -> None:
        losses = queue.SimpleQueue()
        ticket = client.acquire("k", auto_renew=False, **{**TERMS, "lease": 3})
        ticket.on_lost(losses.put)
        try:
            fault()
            self.assertTrue(self.is_blocked.wait(PATIENCE))
            self.assertIs(losses.get(timeout=PATIENCE / 4), Loss.EXPIRED)
        finally:
            self.may_continue.set()
            ticket.drop()

    def restart(self, address: str, *options: str) -> None:
        self.server.stop()
        self.serve(*options, address=address)

    def test_resolver(self) -> None:
        address = self.serve(address=self.dead_address())
        patch = mock.patch("socket.getaddrinfo", self.block)
        self.addCleanup(patch.stop)
        self.check(self.client(address), lambda: (patch.start(), self.restart(address)))

    def test_secret_file(self) -> None:
        def fault() -> None:
            patch.start()
            self.secret.write_text("another secret altogether")
            self.restart(address)

        address = self.serve(address=self.dead_address())
        patch = mock.patch("ticketing_client._config._read_secret", self.block)
        self.addCleanup(patch.stop)
        self.check(self.client(address), fault)

    def test_tls_handshake(self) -> None:
        test = self

        class Session(ssl.SSLObject):
            """Blocks after the server's certificate has arrived, as a CA directory on a dead mount would."""

            def do_handshake(self) -> None:
                super().do_handshake()
                if is_armed:
                    test.is_blocked.set()
                    test.may_continue.wait()

        def fault() -> None:
            is_armed.append(True)
            self.restart(address, "--tls-cert", str(self.files / "cert"), "--tls-key", str(self.files / "key"))

        is_armed = []
        self.serve_tls()
        address = self.dead_address()
        self.restart(address, "--tls-cert", str(self.files / "cert"), "--tls-key", str(self.files / "key"))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.files / "ca.pem")
        context.sslobject_class = Session
        self.check(self.client(address, tls=context, tls_name="locks.test"), fault)

    def test_log_handler(self) -> None:
        async def register(ticket) -> None:
            ticket._on_lost(repr, asyncio.get_running_loop())

        def fault() -> None:
            other = client.acquire("other", **TERMS)
            asyncio.run(register(other))
            client._engine.driver.order(lambda *_: other._hold.lose(Loss.NOT_HELD))  # logs that the loop is closed
            self.addCleanup(other.drop)

        def log_slowly(_) -> bool:
            self.is_blocked.set()
            return not self.may_continue.wait()

        client = self.client(self.serve())
        logging.getLogger("ticketing_client").addFilter(log_slowly)
        self.addCleanup(logging.getLogger("ticketing_client").removeFilter, log_slowly)
        self.check(client, fault)

    def test_scoped_work_is_signalled_even_if_the_io_thread_is_blocked(self) -> None:
        def stall(ticket) -> None:
            ticket._engine.driver.order(lambda *_: self.may_continue.wait())

        def work(ticket, stop) -> None:
            stall(ticket)
            start = now()
            stop.wait(PATIENCE)
            waits.append(now() - start)

        async def async_work(ticket) -> None:
            stall(ticket)
            start = now()
            try:
                await asyncio.sleep(PATIENCE)
            finally:
                waits.append(now() - start)

        waits = []
        address = self.serve()
        self.assertRaises(LockLost, self.client(address).with_lock, "a", work, wait=PATIENCE, lease=2)
        locks = AsyncClient(address, secret_file=self.secret)
        self.assertRaises(LockLost, asyncio.run, locks.with_lock("b", async_work, wait=PATIENCE, lease=2))
        self.may_continue.set()
        asyncio.run(locks.close())
        self.assertEqual([wait < PATIENCE for wait in waits], [True, True])


class Certificates(ServerTest):
    def test_name_may_end_with_a_dot(self) -> None:
        address = self.serve_tls()
        host, port = address.split(":")
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        with mock.patch("socket.getaddrinfo", return_value=found):
            for target, name in ((f"locks.test.:{port}", None), (address, "locks.test.")):
                client = self.client(target, tls_ca=self.files / "ca.pem", tls_name=name)
                client.acquire("k", **{**TERMS, "wait": 10}).release()
                client.close()

    def test_no_secret_is_sent_to_a_server_with_another_name(self) -> None:
        address = self.serve_tls()
        ca = str(self.files / "ca.pem")
        for host in ("127.0.0.1", "localhost"):
            for options in ({"tls_ca": ca}, {"tls": True}):
                trust = mock.patch.dict(os.environ, SSL_CERT_FILE=ca)
                with self.subTest(host, **options), trust, mock.patch("ticketing_client._channel.response") as response:
                    client = self.client(address.replace("127.0.0.1", host), **options)
                    with self.assertRaisesRegex(Protocol, "mismatch"):
                        client.acquire("k", min_work_budget=0, wait=3)
                    response.assert_not_called()
                    client.close()


class FakeTime(ServerTest):
    def test_client_works_after_a_test_with_fake_time(self) -> None:
        address = self.serve("--state-dir", str(self.files / "state"))
        for number, fake in enumerate(
            (
                "freezegun.freeze_time('2001-01-01')",
                "time_machine.travel(1e9, tick=False)",
                "mock.patch.multiple(time, monotonic=lambda: 1e9, time=lambda: 1e9)",
            )
        ):
            # The package is first imported, and its clients first used, while time is fake.
            prelude = f"""
import asyncio, time, freezegun, time_machine
from unittest import mock
with {fake}:
    import ticketing_client
    early = ticketing_client.Client.from_env()
    locks = ticketing_client.AsyncClient.from_env()
    early.once_per("k{number}", 60, lambda *_: None, wait=60)
    asyncio.run(locks.with_lock("k", lambda _: asyncio.sleep(0), wait=60))
"""
            program = f"""
                before = time.time()
                result = early.once_per("k{number}", 60, lambda _, stop: stop.wait(3.1), lease=3, wait=PATIENCE)
                assert result.value is False and result.number > before - 60, result
                asyncio.run(locks.with_lock("k", lambda ticket: ticket.renew(), wait=PATIENCE))
            """
            with self.subTest(fake):
                self.run_program(address, program, prelude)
