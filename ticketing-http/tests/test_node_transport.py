"""The Node library's own HTTP/1.1 transport reads what nginx and HAProxy send, on every runtime."""

import contextlib
import itertools
import json
import shutil
import socket
import tempfile
import unittest
from pathlib import Path

from deployment import HOST, PROXY, SECRET, TIMEOUT, Deployment, replaced
from libraries import CLIENTS, run

# A response that the client cannot read makes it repeat the request. The program therefore counts such failures.
PROGRAM = """
import assert from "node:assert/strict";
import process from "node:process";
import { Client, configFromEnv } from "ticketing-client";
import connection from "./dist/cjs/connection.js";
const { send } = connection.Connection.prototype;
const failures = [];
connection.Connection.prototype.send = async function (...parameters) {
  const result = await send.apply(this, parameters);
  if (typeof result === "string" && !parameters[0].isAborted) failures.push(result);
  return result;
};
const client = new Client(configFromEnv());
const key = process.env.KEY;
const label = "é€🔒".repeat(14);
for (let round = 0; round < 3; round++) {
  const acquire = () => client.acquire(key, { limit: 200, label, waitMs: 60_000 });
  const tickets = await Promise.all(Array.from({ length: 200 }, acquire));
  const { holders, holderCount } = await client.holders(key);
  assert.deepEqual([holderCount, new Set(holders.map((holder) => holder.label))], [200, new Set([label])]);
  await assert.rejects(client.acquire(key), { code: "locked" });
  const results = await Promise.all(tickets.map((ticket) => ticket.release()));
  assert.deepEqual(new Set(results), new Set(["released"]));
}
assert.deepEqual(failures, []);
"""
# Server-side includes make nginx drop the length of a response.
UNKNOWN_LENGTH = "ssi on; ssi_types *;"

BUILD = tempfile.TemporaryDirectory()
PACKAGE = Path(BUILD.name, "node")
MAIN = str(PACKAGE / "main.mjs")
RUNTIMES = {"node": ["node", MAIN], "bun": ["bun", MAIN], "deno": ["deno", "run", "--allow-all", MAIN]}


def setUpModule() -> None:
    unittest.addModuleCleanup(BUILD.cleanup)
    # The other test files build in the checkout at the same time.
    shutil.copytree(CLIENTS / "node", PACKAGE, symlinks=True, ignore=shutil.ignore_patterns("dist", "*.tgz"))
    run(PACKAGE, "npm", "run", "--silent", "build")
    Path(MAIN).write_text(PROGRAM)


class Site(Deployment):
    """Adds `directives` to the part of the manual's proxy configuration that faces clients."""

    def __init__(self, directives: str) -> None:
        super().__init__()
        self.directives = directives

    def proxy_config(self, proxy: str, port: int, acquire_timeout: int) -> str:
        config = super().proxy_config(proxy, port, acquire_timeout)
        return replaced(config, rf"(listen|bind) {HOST}:{port}.*", rf"\g<0>\n    {self.directives}")

    def first_head(self) -> str:
        """Returns the first status line and headers with which the proxy responds to a watch, in lower case."""
        body = json.dumps({"key": "k"})
        request = (
            f"POST /v1/watch HTTP/1.1\r\nhost: {HOST}\r\nauthorization: Bearer {SECRET}\r\n"
            f"content-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}"
        )
        with contextlib.closing(socket.create_connection((HOST, PROXY), TIMEOUT)) as connection:
            connection.sendall(request.encode())
            with connection.makefile("rb") as response:
                return b"".join(itertools.takewhile(bytes.strip, response)).decode().lower()


class BehindProxies(unittest.TestCase):
    def assert_reads(self, proxy: str, directives: str, pattern: str) -> None:
        """Runs the program behind a proxy, whose responses must have the form that `pattern` describes."""
        with Site(directives) as site:
            site.start(1)
            {"nginx": site.start_nginx, "haproxy": site.start_haproxy}[proxy](tuned=True)
            self.assertRegex(site.first_head(), pattern)
            variables = {"TICKETING_URL": f"http://{HOST}:{PROXY}", "TICKETING_SECRET": SECRET}
            processes = {name: site.spawn(name, command, KEY=name, **variables) for name, command in RUNTIMES.items()}
            for name, process in processes.items():
                self.assertEqual(process.wait(TIMEOUT), 0, name)

    def test_nginx_with_a_length_and_few_requests_per_connection(self) -> None:
        self.assert_reads("nginx", "keepalive_requests 3;", "content-length")

    def test_nginx_with_chunks_and_a_trailer(self) -> None:
        self.assert_reads("nginx", f"{UNKNOWN_LENGTH} add_trailer X-Time $request_time always;", "chunked")

    def test_nginx_with_a_body_that_ends_with_the_connection(self) -> None:
        directives = f"{UNKNOWN_LENGTH} chunked_transfer_encoding off;"
        self.assert_reads("nginx", directives, "(?s)^(?!.*(content-length|chunked)).*connection: close")

    def test_haproxy_with_an_interim_response(self) -> None:
        self.assert_reads("haproxy", "http-request early-hint Link </readyz>", "^http/1.1 103")

    def test_haproxy_with_one_request_per_connection(self) -> None:
        self.assert_reads("haproxy", "option httpclose", "connection: close")
