"""A configuration that can give a key two holders is an error."""

from __future__ import annotations

import asyncio
import os
import socket
import time
from pathlib import Path
from unittest import mock

from support import PATIENCE, TERMS, Server, ServerTest, until

from ticketing_client import AsyncClient, Client, ConfigError

STANDALONE = "several entries, but .* is standalone.*list one entry, or only the nodes of one cluster$"
CALLS = (
    lambda client: client.acquire("k", **TERMS),
    lambda client: client.with_lock("k", print, wait=PATIENCE),
    lambda client: client.once("k", 1, print, wait=PATIENCE),
    lambda client: client.holders("k", timeout=PATIENCE),
    lambda client: client.release("k", 1),
    lambda client: next(client.watch("k")) if isinstance(client, Client) else client.watch("k").__anext__(),
)


class OneService(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.system = self.files / "etc"
        patch = mock.patch("ticketing_client._default.SYSTEM_DIRECTORY", self.system)
        patch.start()
        self.addCleanup(patch.stop)

    def from_env(self, default: str, kind=Client, **variables: str):
        environment = mock.patch.dict(os.environ, {"HOME": str(self.files), **variables}, clear=True)
        with mock.patch("ticketing_client._default.DEFAULT_ADDRESS", default), environment:
            return kind.from_env()

    def serve_without_secret(self) -> str:
        server = Server()
        self.addCleanup(server.stop)
        return server.address

    def assert_works(self, client: Client) -> None:
        with client:
            self.assertTrue(self.is_free(client, "k"))

    def assert_refused(self, create, pattern: str) -> None:
        """Each call fails without a response to the server's challenge, both before and after the first handshake."""

        async def check_async(call) -> None:
            async with create(AsyncClient) as client:
                for _ in range(2):
                    with self.assertRaisesRegex(ConfigError, pattern):
                        await call(client)

        started = time.monotonic()
        with mock.patch("ticketing_client._channel.response") as response:
            for call in CALLS:
                with create(Client) as client:
                    for _ in range(2):
                        self.assertRaisesRegex(ConfigError, pattern, call, client)
                asyncio.run(check_async(call))
        response.assert_not_called()
        self.assertLess(time.monotonic() - started, PATIENCE)

    def test_standalone_server_among_several_entries_is_refused(self) -> None:
        address = self.serve()
        for other in (self.serve(), self.dead_address(), address.replace("127.0.0.1", "localhost")):
            self.assert_refused(lambda kind, other=other: kind(other, address, secret_file=self.secret), STANDALONE)

    def test_client_on_the_base_protocol_refuses_a_standalone_server(self) -> None:
        client = self.client([self.serve(), self.serve()], base_protocol=True)
        self.assertRaisesRegex(ConfigError, STANDALONE, client.acquire, "k", **TERMS)

    def test_refusal_ends_when_the_standalone_server_has_gone(self) -> None:
        client = self.client([self.serve("--base-protocol"), self.serve()])
        until(client._engine.broker.links.wrong_service)
        self.assertRaisesRegex(ConfigError, STANDALONE, client.acquire, "k", **TERMS)
        self.server.stop()
        until(lambda: not client._engine.broker.links.wrong_service())
        self.assert_works(client)

    def test_repeated_entry_is_one_server(self) -> None:
        address = self.serve().replace("127.0.0.1", "localhost")
        self.assert_works(self.client([address, address.upper(), address]))
        with mock.patch("ticketing_client._config.DEFAULT_PORT", int(address.split(":")[1])):
            variables = {"TICKETING_SERVERS": f"LocalHost,{address}", "TICKETING_SECRET_FILE": str(self.secret)}
            self.assert_works(self.from_env(self.dead_address(), **variables))

    def test_name_with_several_addresses_is_one_server(self) -> None:
        addresses = [address.split(":") for address in (self.dead_address(), self.serve())]
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, int(port))) for host, port in addresses]
        with mock.patch("socket.getaddrinfo", return_value=found):
            self.assert_works(self.client("lock_service:1"))

    def test_default_server_is_refused_if_client_files_exist(self) -> None:
        address = self.serve_without_secret()
        xdg = self.files / "xdg"
        for path in (self.system / "client.toml", self.files / ".config/ticketing/env", xdg / "ticketing/client.env"):
            path.parent.mkdir(parents=True)
            path.touch()
            for kind in (Client, AsyncClient):
                with self.assertRaisesRegex(ConfigError, f"{path} exists.*set TICKETING_SERVERS"):
                    self.from_env(address, kind, XDG_CONFIG_HOME=str(xdg))
            self.assert_works(self.from_env(address, XDG_CONFIG_HOME=str(xdg), TICKETING_SERVERS=address))
            path.unlink()
        self.assert_works(self.from_env(address))

    def test_default_server_is_refused_if_the_system_directory_is_unreadable(self) -> None:
        address = self.dead_address()
        with mock.patch.object(Path, "lstat", side_effect=PermissionError):
            self.assertRaisesRegex(ConfigError, f"{self.system} exists and is not readable", self.from_env, address)

    def test_default_server_is_refused_if_another_protocol_has_an_address(self) -> None:
        address = self.serve_without_secret()
        for name in ("TICKETING_URL", "TICKETING_ADMIN_SERVERS"):
            variables = {name: self.dead_address()}
            with self.assertRaisesRegex(ConfigError, f"{name} is set; set TICKETING_SERVERS"):
                self.from_env(address, **variables)
            self.assert_works(self.from_env(address, TICKETING_SERVERS=address, **variables))

    def test_default_server_is_refused_if_it_does_not_ask_for_the_secret(self) -> None:
        address = self.serve_without_secret()
        secret = {"TICKETING_SECRET_FILE": str(self.secret)}
        self.assert_refused(lambda kind: self.from_env(address, kind, **secret), "not ask for; set TICKETING_SERVERS")
        self.assert_works(self.from_env(address, TICKETING_SERVERS=address, **secret))
        self.assert_works(self.from_env(self.serve(), **secret))
