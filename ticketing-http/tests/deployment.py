"""Ticketing nodes and proxies on loopback, for the end-to-end tests. `ticketing` must be on the PATH."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from local_nodes import LocalNodes

ROOT = Path(__file__).resolve().parents[2]
SECRET = secrets.token_hex(16)
HEADERS = {"Authorization": f"Bearer {SECRET}", "Content-Type": "application/json"}
ADMIN_TOKEN = secrets.token_hex(16)
ADMIN_HEADERS = {**HEADERS, "Authorization": f"Bearer {ADMIN_TOKEN}"}
TIMEOUT = 120
# An address that belongs to this process, so that the fixed ports below are free.
HOST = f"127.8.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"
# A node listens on each of these plus its id.
CLIENT, PEER, ADMIN, HTTP = 7100, 7200, 7300, 7400
PROXY = 7500


def eventually(condition: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(0.05)
    raise TimeoutError("the condition never held")


def documented(page: str, language: str) -> str:
    """Returns the only code block in `language` on a page of the manual."""
    (block,) = re.findall(rf"^```{language}\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)
    return str(block)


def replaced(text: str, pattern: str, new: str | Callable[[re.Match[str]], str]) -> str:
    text, count = re.subn(pattern, new, text)
    assert count, f"the configuration lacks {pattern}"
    return text


def documented_with_tls(proxy: str, ca_directory: str) -> str:
    """Returns the manual's configuration of an HTTP proxy, with its changes for nodes that use TLS."""
    row = re.search(rf"(?im)^\| {proxy} \|.*`(.+)` \|$", (ROOT / "docs/http-api.md").read_text())
    assert row
    settings = row[1].replace("/etc/ticketing", ca_directory)
    config = replaced(documented("http-api.md", proxy), "listen .*;|default-server", rf"\g<0> {settings}")
    return config.replace("http://", "https://")


def with_limited_resends(proxy: str, config: str) -> str:
    """Adds the line that the manual offers for nodes that are often full."""
    directive, place = {
        "nginx": ("proxy_next_upstream_tries", "location .*acquire.*"),
        "haproxy": ("http-request disable-l7-retry", "retry-on .*"),
    }[proxy]
    (line,) = re.findall(rf"`({directive} .+?)`", (ROOT / "docs/http-api.md").read_text())
    return replaced(config, place, rf"\g<0>\n    {line}")


class Deployment(LocalNodes):
    proxy_connections = 1000
    limits_resends = False

    def __init__(self, *, tls: bool = False, has_secret: bool = True) -> None:
        super().__init__("ticketing")
        self.options = ["--credentials-file=credentials"] if has_secret else []
        self.tls: ssl.SSLContext | None = None
        (self.dir / "credentials").write_text(f"tests {SECRET} *\n")
        (self.dir / "admin.token").write_text(ADMIN_TOKEN)
        self.options.append("--admin-token-file=admin.token")
        if tls:
            self.issue_certificate()
            self.options += ["--tls-cert=cert.pem", "--tls-key=key.pem"]

    def issue_certificate(self) -> None:
        """Creates a new CA and a certificate from it. Later requests trust only that CA."""
        for arguments in (
            "-subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign",
            "-subj /CN=node -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key"
            f" -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:{HOST},DNS:locks.example",
        ):
            command = f"openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 {arguments}"
            subprocess.run(command.split(), cwd=self.dir, check=True, capture_output=True)
        self.tls = ssl.create_default_context(cafile=self.dir / "ca.pem")

    def list_nodes(self, count: int) -> None:
        security = "[tls]\ncert='cert.pem'\nkey='key.pem'\nca='ca.pem'" if self.tls else "secret-file='peer.secret'"
        clients = [f"{HOST}:{CLIENT + node}" for node in range(1, count + 1)]
        peers = [f"{HOST}:{PEER + node}" for node in range(1, count + 1)]
        self.write_cluster_file(clients, peers, f"election-timeout=3\n{security}")

    def start_node(self, node: int, *, has_http: bool = True) -> None:
        options = [f"--listen={HOST}:{CLIENT + node}", f"--admin={HOST}:{ADMIN + node}"]
        if has_http:
            options.append(f"--listen-http={HOST}:{HTTP + node}")
        self.serve(node, *options, *self.options)

    def start(self, count: int) -> None:
        if count > 1:
            self.list_nodes(count)
        for node in range(1, count + 1):
            self.start_node(node)
        self.await_ready()

    def await_ready(self) -> None:
        eventually(lambda: all(self.call(HTTP + node, "/readyz").get("ready") for node in self.nodes))

    def proxy_config(self, proxy: str, port: int, acquire_timeout: int) -> str:
        """Returns the manual's configuration for `proxy`, with this deployment's addresses."""
        config = documented_with_tls(proxy, str(self.dir)) if self.tls else documented("http-api.md", proxy)
        if self.limits_resends:
            config = with_limited_resends(proxy, config)
        config = replaced(config, r"10\.0\.0\.(\d):5280", lambda match: f"{HOST}:{HTTP + int(match[1])}")
        config = replaced(config, "127.0.0.1:8080", f"{HOST}:{port}")
        return replaced(config, r"\b30s", f"{acquire_timeout}s")

    def start_nginx(self, *, tuned: bool, port: int = PROXY, acquire_timeout: int = 30) -> None:
        """Starts nginx with the manual's configuration, or with only its `proxy_pass`."""
        config = self.proxy_config("nginx", port, acquire_timeout)
        if not tuned:
            config = replaced(config, r"(proxy_(?!pass)|keepalive).*| max_fails=0", "")
        paths = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        events = f"events {{ worker_connections {2 * self.proxy_connections}; }}"
        main = f"daemon off; master_process off; pid {port}.pid; error_log stderr; {events}"
        (self.dir / f"{port}.conf").write_text(f"{main} http {{ access_log off; {paths} {config} }}")
        self.start_proxy(port, "nginx", "-p", str(self.dir), "-c", f"{port}.conf")

    def start_haproxy(self, *, tuned: bool, port: int = PROXY, acquire_timeout: int = 30) -> None:
        """Starts HAProxy with Debian's defaults, and the manual's configuration or only its addresses."""
        config = self.proxy_config("haproxy", port, acquire_timeout)
        if not tuned:
            config = replaced(config, r"(?m)^ +(?! |bind |server ).*", "")
        defaults = re.search(r"(?m)^defaults\n(\s.*\n)+", Path("/etc/haproxy/haproxy.cfg").read_text())
        assert defaults
        self.run_haproxy(port, defaults[0] + config)

    def run_haproxy(self, port: int, config: str) -> None:
        (self.dir / f"{port}.conf").write_text(config)
        self.start_proxy(port, "haproxy", "-db", "-n", str(self.proxy_connections), "-f", f"{port}.conf")

    def start_proxy(self, port: int, program: str, *arguments: str) -> None:
        self.spawn(f"{program}{port}", [shutil.which(program) or f"/usr/sbin/{program}", *arguments])
        eventually(lambda: socket.create_connection((HOST, port)).close() is None)

    def connect(self, port: int, timeout: float = TIMEOUT) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(HOST, port, timeout=timeout)
        # The proxies serve plaintext.
        if self.tls and port < PROXY:
            connection = http.client.HTTPSConnection(HOST, port, timeout=timeout, context=self.tls)
        return connection

    def send(self, port: int, path: str, **body: object) -> Callable[[], Any]:
        """Sends a request, and returns a function that reads the response."""
        connection = self.connect(port)
        self.callback(connection.close)
        headers = ADMIN_HEADERS if ADMIN < port < HTTP else HEADERS
        connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)

        def receive() -> Any:
            with contextlib.closing(connection):
                return json.load(connection.getresponse())

        return receive

    def call(self, port: int, path: str, **body: object) -> Any:
        return self.send(port, path, **body)()

    def leader(self) -> int:
        if not self.is_cluster:
            return 1
        return eventually(lambda: self.call(ADMIN + min(self.nodes), "/api/cluster").get("leader"))

    def await_waiters(self, key: str, count: int) -> None:
        eventually(lambda: self.call(ADMIN + self.leader(), f"/api/locks/{key}").get("waiters") == count)

    def reload(self, node: int) -> None:
        def reloads() -> int:
            return (self.dir / f"node{node}.log").read_text().count("credentials reloaded")

        before = reloads()
        self.nodes[node].send_signal(signal.SIGHUP)
        eventually(lambda: reloads() > before)

    def replace_leader(self, how: signal.Signals = signal.SIGKILL) -> None:
        old = self.leader()
        self.stop(old, how)
        self.leader()
        self.start_node(old)
        self.await_ready()
