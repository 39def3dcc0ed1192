// The client's own HTTP parser and connection pool.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { parseResponse } from "../dist/cjs/response.js";
import { start } from "./mock.js";

const OK = "HTTP/1.1 200 OK\r\n";
const FREE = '{"version": "1", "holders": []}';

test("a response is returned only when it is complete, however it is framed", () => {
  for (const [response, isReusable] of [
    [`${OK}Content-Length: 3\r\n\r\nxé`, true],
    [`HTTP/1.1 100 Continue\r\n\r\n${OK}x-content-length: 1\r\ncontent-length:3 \r\n\r\nxé`, true],
    [`${OK}Transfer-Encoding: Chunked\r\n\r\n1;a=b\r\nx\r\n02\r\né\r\n0\r\n\r\n`, true],
    [`${OK}transfer-encoding: chunked\r\ncontent-length: 1\r\n\r\n3\r\nxé\r\n0\r\na: b\r\n\r\n`, true],
    [`${OK}Connection: Close\r\nContent-Length: 3\r\n\r\nxé`, false],
    ["HTTP/1.0 200\r\nContent-Length: 3\r\n\r\nxé", false],
  ]) {
    const bytes = Buffer.from(response);
    for (let length = 0; length < bytes.length; length++) {
      assert.equal(parseResponse(bytes.subarray(0, length), true), undefined);
    }
    assert.deepEqual(parseResponse(bytes, false), { status: 200, text: "xé", isReusable });
    assert.equal(parseResponse(Buffer.from(response + response), false).isReusable, false);
  }
});

test("a body without a length ends with its connection", () => {
  const bytes = Buffer.from(`${OK}\r\nbody`);
  assert.equal(parseResponse(bytes, false), undefined);
  assert.deepEqual(parseResponse(bytes, true), { status: 200, text: "body", isReusable: false });
});

test("a malformed or oversized response is an error", () => {
  for (const [response, message] of [
    ["-ERR unknown", /not HTTP/],
    ["HTTP/1.1 2000\r\n\r\n", /not HTTP/],
    [`${OK}Transfer-Encoding: chunked\r\n\r\n-1\r\n`, /chunk size/],
    [`${OK}\r\n${"x".repeat(4 << 20)}`, /too large/],
  ]) {
    assert.throws(() => parseResponse(Buffer.from(response), false), { message });
  }
});

test("a connection is reused until it receives something unsolicited", async (t) => {
  const { client, expect } = await start(t);
  async function query() {
    const pending = client.holders("k");
    const { send, socket } = await expect("watch");
    send(200, FREE);
    await pending;
    return socket;
  }
  const socket = await query();
  assert.equal(await query(), socket);
  socket.write(`${OK}Content-Length: ${FREE.length}\r\n\r\n${FREE}`);
  await once(socket, "close");
  assert.notEqual(await query(), socket);
});

test("only a request in flight keeps the process running", async (t) => {
  const { server, expect } = await start(t);
  server.keepAliveTimeout = 0;
  const script = `const client = new (require("ticketing-client").Client)({ urls: [process.argv[1]] });
    process.exitCode = 1;
    client.holders("k").then(() => client.holders("k")).then(() => {
      process.exitCode = process.getActiveResourcesInfo().filter((name) => /TCP|Timeout/.test(name)).length;
    });`;
  const url = `http://127.0.0.1:${server.address().port}/a`;
  const exit = once(spawn(process.execPath, ["--eval", script, url], { stdio: "inherit" }), "exit");
  for (const _ of [1, 2]) (await expect("watch")).send(200, FREE);
  assert.deepEqual(await exit, [0, null]);
});
