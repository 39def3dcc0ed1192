"""Rotated and revoked credentials, against a real server."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest import mock

from support import PATIENCE, TERMS, ServerTest, until, warm_up

from ticketing_client import Auth, Client, Forbidden, LockLost, Loss, Released, TicketingError, Unconfirmed
from ticketing_client._runtime import now

OLD, NEW, OTHER = (f"{name}-0123456789abcdef" for name in ("old", "new", "other"))
RENEWING = {**TERMS, "lease": 6, "auto_renew": True}


def replace(file: Path, text: str) -> None:
    staged = file.with_suffix(".new")
    staged.write_text(text)
    staged.replace(file)


class Credentials(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.credentials, self.own = self.files / "credentials", self.files / "own"
        self.credentials.write_text(f"team {OLD} a/ b/\n")
        self.own.write_text(OLD)
        self.address = self.serve("--credentials-file", str(self.credentials))

    def scoped(self, **options: object) -> Client:
        client = Client(self.address, **{"secret_file": self.own, **options})
        self.addCleanup(client.close)
        return client

    def reload(self, line: str) -> None:
        """Replaces the credentials, and waits until the server uses them."""
        marker = os.urandom(16).hex()
        replace(self.credentials, f"{line}\nmarker {marker} marker\n")
        self.server.process.send_signal(signal.SIGHUP)

        def is_loaded() -> bool:
            with Client(self.address, secret=marker) as client, suppress(Auth):
                return self.is_free(client, "marker")
            return False

        until(is_loaded)

    def test_rotation_keeps_holders_and_waiters(self) -> None:
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(self.files)
        holder, waiters = self.scoped(secret_file="own"), [self.scoped(), self.scoped(base_protocol=True)]
        os.chdir("/")
        with ThreadPoolExecutor() as threads, warm_up(holder, "a/").acquire("a/k", **TERMS) as ticket:
            waiting = [threads.submit(self.is_free, waiter, "a/k") for waiter in waiters]
            until(lambda: all(not waiter._engine.broker.is_idle for waiter in waiters))
            self.reload(f"team {OLD} a/\nteam {NEW} a/")
            replace(self.own, NEW)
            self.reload(f"team {NEW} a/")
            ticket.renew()
        self.assertEqual([each.result() for each in waiting], [True, True])

    def test_refused_client_recovers_as_soon_as_the_file_is_corrected(self) -> None:
        self.own.write_text(OTHER)
        client = self.scoped()
        for unusable in (lambda: self.own.write_text(""), self.own.unlink, lambda: os.mkfifo(self.own)):
            unusable()
            self.assertRaises(Auth, client.acquire, "a/k", **TERMS)
        replace(self.own, OLD)
        self.assertTrue(self.is_free(client, "a/k"))

    def test_refusal_is_reported_although_a_new_call_arrives_during_every_reread(self) -> None:
        def read(_) -> bytes:
            with suppress(TicketingError):
                client.holders("a/other", timeout=0.01)
            return OTHER.encode()

        self.own.write_text(OTHER)
        client = self.scoped()
        self.assertRaises(Auth, client.acquire, "a/k", **TERMS)
        with mock.patch("ticketing_client._config._read_secret", read):
            start = now()
            self.assertRaises(Auth, client.acquire, "a/k", min_work_budget=0, wait=PATIENCE / 4)
            self.assertRaises(Auth, client.holders, "a/k", timeout=PATIENCE / 4)
        self.assertLess(now() - start, PATIENCE / 4, "a call waited until its deadline")

    def test_direct_connection_uses_a_rotated_shared_secret(self) -> None:
        client = self.client(address := self.serve())
        until(lambda: client.release("k", 1) and all(link.ready_at for link in client._engine.broker.links))
        replace(self.secret, NEW)
        self.server.process.send_signal(signal.SIGHUP)
        until(lambda: self.client(address).release("k", 1) is Released.NOT_HELD)
        self.assertEqual(warm_up(client)._engine.direct._idle[0].link.secret, NEW.encode())

    def test_revocation_is_named_to_holders_and_waiters(self) -> None:
        for line, kind, text in ((f"team {OTHER} *", Auth, "secret"), (f"team {OLD} a/", Forbidden, "'b/")):
            with self.subTest(kind), ThreadPoolExecutor() as threads, self.assertLogs("ticketing_client") as logs:
                self.reload(f"team {OLD} a/ b/")
                client, keys = self.scoped(), [f"a/{kind.__name__}", f"b/{kind.__name__}"]
                ticket = client.acquire(keys, **RENEWING)
                waiting = threads.submit(client.acquire, keys, **TERMS)
                until(lambda client=client: any(one.position for one in list(client._engine.broker._acquires.values())))
                with self.assertRaisesRegex(LockLost, f"renewal was refused.*{text}") as raised, ticket:
                    self.reload(line)
                    self.assertIsInstance(waiting.exception(), kind)
                    self.assertIs(ticket.wait_lost(PATIENCE), Loss.EXPIRED)
                self.assertIsInstance(ticket.renewal_error, kind)
                self.assertIsInstance(raised.exception.renewal_error, kind)
                # Once the server has expired the hold, its remaining key is allowed, and the release finds nothing.
                for what in ("cannot renew", "cannot release") if kind is Auth else ("cannot renew",):
                    until(lambda what=what: any(what in line for line in logs.output))
                self.assertNotIn(OLD, "".join(logs.output))

    def test_manual_renewal_names_a_revoked_secret(self) -> None:
        ticket = self.scoped().acquire("a/k", **TERMS)
        self.reload(f"team {OTHER} *")
        with self.assertLogs("ticketing_client"):
            self.assertRaisesRegex(Unconfirmed, "authentication failed", ticket.renew)
            self.assertIs(ticket.release(), Released.UNCONFIRMED)

    def test_read_only_credential_watches_but_takes_no_lock(self) -> None:
        self.reload(f"team read-only {OLD} a/")
        client = self.scoped()
        with client.watch("a/k") as watch:
            self.assertFalse(next(watch))
            self.assertRaisesRegex(Forbidden, "read-only", client.acquire, "a/k", **TERMS)
            with self.client(self.address).acquire("a/k", **TERMS) as ticket:
                self.assertRaises(Forbidden, client.release, "a/k", ticket.token)
                self.assertEqual(next(watch).holders[0].token, ticket.token)
        self.assertRaises(Forbidden, client.holders, "b/k")

    def test_forbidden_key_in_a_set_is_not_blamed_on_the_allowed_one(self) -> None:
        client = self.scoped()
        self.assertRaisesRegex(Forbidden, "cover 'c/k';", client.acquire, "c/k", **TERMS)
        self.assertRaisesRegex(Forbidden, "one of the keys 'a/k', 'c/k'", client.acquire, ["a/k", "c/k"], **TERMS)
        with self.client(self.address).acquire(["a/k", "c/k"], **TERMS) as ticket:
            self.assertRaisesRegex(Forbidden, "every key of the lock", client.release, "a/k", ticket.token)
