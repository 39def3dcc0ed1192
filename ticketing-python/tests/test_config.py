"""Arguments, files and environment variables."""

from __future__ import annotations

import os
from datetime import timedelta
from decimal import Decimal
from unittest import mock

from support import TERMS, ServerTest

from ticketing_client import Auth, Client, ConfigError, InvalidKeyCount, InvalidLabel, Protocol, UnsupportedDuration
from ticketing_client._config import check_addresses, from_environment
from ticketing_client._terms import Terms


class Configuration(ServerTest):
    def test_address_lists(self) -> None:
        for given in (["a:1,[::1]:2"], [" a:1 , [::1]:2,\n"], [["a:1", "[::1]:2"]]):
            self.assertEqual(check_addresses(given), [("a:1", "a", 1), ("[::1]:2", "::1", 2)])
        self.assertRaisesRegex(ConfigError, "URL scheme", check_addresses, ["tcp://a:1"])
        self.assertRaisesRegex(TypeError, "addresses", check_addresses, [("a", 1)])

    def test_durations(self) -> None:
        terms = Terms.check("k", Decimal("0.5"), timedelta(hours=1), timedelta(seconds=1.5), 0, False, auto_renew=True)
        self.assertEqual((terms.budget, terms.wait, terms.lease), (0.5, 3600, 2))
        for wait in (timedelta(hours=1), timedelta(seconds=-5), float("nan"), 10**400):
            self.assertRaises(UnsupportedDuration, Terms.check, "k", 0, wait, 1, 0, False, auto_renew=False)

    def test_invalid_arguments_are_named(self) -> None:
        address = self.dead_address()
        client = self.client(address)
        for name in ("key", "wait", "lease", "min_work_budget", "response_grace", "label", "auto_renew", "max_hold"):
            self.assertRaisesRegex(TypeError, f"^{name} must", client.acquire, **{"key": "k", **TERMS, name: b"5"})
        for name in ("secret_file", "tls_ca", "tls_name", "max_in_flight", "first_owner", "base_protocol"):
            self.assertRaisesRegex(TypeError, f"^{name} must", Client, address, **{name: object()})
        for count in (0, 17):
            self.assertRaises(InvalidKeyCount, client.lock, [str(n) for n in range(count)], **TERMS)
        self.assertRaises(InvalidLabel, client.lock, "k", label="é" * 65, **TERMS)

    def test_files_are_bounded(self) -> None:
        huge = self.files / "huge"
        with huge.open("wb") as file:
            file.truncate(2**36)
        for name in ("secret_file", "tls_ca"):
            self.assertRaisesRegex(ConfigError, f"{name} .* larger than", Client, self.dead_address(), **{name: huge})

    def test_secret_keeps_its_bytes_and_a_refusal_names_the_cause(self) -> None:
        address, secret = self.serve(), self.secret.read_text().strip()
        for hint, text in (("BOM", f"\ufeff{secret}"), ("whitespace", f"{secret} \n"), ("line break", f"{secret}\n\n")):
            self.secret.write_bytes(text.encode())
            self.assertRaisesRegex(Auth, hint, self.client(address).acquire, "k", **TERMS)
            self.assertTrue(self.is_free(self.client(self.serve()), "k"))

    def test_ca_without_key_usage_in_any_encoding(self) -> None:
        address, ca = self.serve_tls(), self.files / "ca.pem"
        pem = ca.read_text()
        with self.assertRaisesRegex(Protocol, "certificate"):
            self.client(address, tls_ca=ca).acquire("k", min_work_budget=0, wait=3)
        indented = f"# Zürich\n{pem}".replace("\n", "\r\n  ")
        for content in (pem.encode(), pem.encode("utf-8-sig") * 2, pem.encode("utf-16"), indented.encode()):
            ca.write_bytes(content)
            self.assertTrue(self.is_free(self.client(address, tls_ca=ca, tls_name="locks.test"), "k"))
        other = (self.files / "cert").read_text().rstrip()
        for between in ("", " ", "subject=CN = next\n", (self.files / "key").read_text().rstrip()):
            ca.write_text(other + between + pem)
            self.assertTrue(self.is_free(self.client(address, tls_ca=ca, tls_name="locks.test"), "k"))
        for content in (b"", b"no certificate", (pem + pem[1:]).encode(), pem.encode() + pem.encode("utf-16")):
            ca.write_bytes(content)
            self.assertRaisesRegex(ConfigError, "tls_ca", self.client, address, tls_ca=ca)

    def test_environment(self) -> None:
        def read(overrides: dict[str, object], **variables: str) -> dict[str, object]:
            with mock.patch.dict(os.environ, {f"TICKETING_{k}": v for k, v in variables.items()}, clear=True):
                return {name: value for name, value in from_environment(overrides)[1].items() if value}

        self.assertEqual(read({}, SECRET="s"), {"secret": b"s"})
        self.assertEqual(read({"secret": "s"}, SECRET_FILE="f", TLS_CA="ca"), {"secret": "s", "tls_ca": "ca"})
        self.assertEqual(read({}, TLS="Off", TLS_CA="ca"), {})
        for variables in ({"SECRET": ""}, {"SECRET": "s", "SECRET_FILE": "f"}, {"TLS": "maybe"}, {"SERVERS": "x:"}):
            self.assertRaisesRegex(ConfigError, f"TICKETING_{next(iter(variables))}", read, {}, **variables)

    def test_server_variable_takes_the_short_forms_of_the_cli(self) -> None:
        for value, expected in (
            ("lock1, lock2.example. lock3:7,", "lock1:5225,lock2.example.:5225,lock3:7"),
            ("7000,192.0.2.1", "127.0.0.1:7000,192.0.2.1:5225"),
            ("::1 [::2] [::3]:7", "[::1]:5225,[::2]:5225,[::3]:7"),
        ):
            with self.subTest(value), mock.patch.dict(os.environ, TICKETING_SERVERS=value):
                self.assertEqual(from_environment({})[0], expected)
        for value in (",", "a:0", "65536", "tcp://a"):
            with self.subTest(value), mock.patch.dict(os.environ, TICKETING_SERVERS=value):
                self.assertRaisesRegex(ConfigError, "TICKETING_SERVERS", from_environment, {})

    def test_server_variable_may_be_separated_by_whitespace(self) -> None:
        servers = f"{self.dead_address()} {self.dead_address()}\n{self.serve('--base-protocol')}"
        self.run_program(servers, "client.acquire('k', **TERMS).release()")
