// The client's use of connections.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import dns from "node:dns";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Client } from "ticketing-client";
import { Node } from "../dist/node.js";
import { Pool } from "../dist/pool.js";
import { simulateTime, suspend } from "./clock.js";
import { start } from "./mock.js";

const FREE = '{"version": "1", "holders": []}';

test("a connection is reused, unless its response is too large", async (t) => {
  const { client, expect } = await start(t);
  const first = client.holders("k");
  const { send, socket } = await expect("watch");
  send(200, FREE);
  await first;
  const second = client.holders("k");
  const oversized = await expect("watch");
  assert.equal(oversized.socket, socket);
  oversized.send(200, FREE.padEnd(5 << 20));
  const repeat = await expect("watch");
  assert.notEqual(repeat.socket, socket);
  repeat.send(200, FREE);
  await second;
});

test("from 16 connections, a new one replaces an idle one to another node", async (t) => {
  const pool = new Pool();
  t.after(() => pool.close());
  const postTogether = async (count) => {
    const server = http.createServer((_, response) => response.end(FREE));
    server.keepAliveTimeout = 0;
    t.after(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    const node = new Node(new URL(`http://127.0.0.1:${server.address().port}`));
    const post = () => pool.post({ node, route: "batch", encode: () => "" }, "");
    await Promise.all(Array.from({ length: count }, post));
    await setImmediate();
  };
  const connect = t.mock.method(net, "connect");
  const countOpen = () => connect.mock.calls.filter(({ result }) => !result.destroyed).length;
  await postTogether(8);
  await postTogether(7);
  assert.equal(countOpen(), 15);
  await postTogether(8);
  assert.equal(countOpen(), 16);
});

test("only a request in flight keeps the process running", async (t) => {
  const { server, expect } = await start(t);
  server.keepAliveTimeout = 0;
  const script = `const client = new (require("ticketing-client").Client)({ urls: [process.argv[1]] });
    process.exitCode = 1;
    client.holders("k").then(() => client.holders("k")).then(() => new Promise(setImmediate)).then(() => {
      process.exitCode = process.getActiveResourcesInfo().filter((name) => /TCP|Timeout/.test(name)).length;
    });`;
  const url = `http://127.0.0.1:${server.address().port}/a`;
  const exit = once(spawn(process.execPath, ["--eval", script, url], { stdio: "inherit" }), "exit");
  for (const _ of [1, 2]) (await expect("watch")).send(200, FREE);
  assert.deepEqual(await exit, [0, null]);
});

for (const [limit, keepAliveTimeout, usableMs] of [
  ["the client's limit", 0, 30_000],
  ["a second before the limit that its server announces", 20_000, 19_000],
]) {
  test(`an idle connection is not used after ${limit}`, async (t) => {
    const { client, server, expect } = await start(t);
    server.keepAliveTimeout = keepAliveTimeout;
    simulateTime();
    const sockets = [];
    for (const idleMs of [0, usableMs - 200, usableMs + 200]) {
      suspend(idleMs);
      const state = client.holders("k");
      const { send, socket } = await expect("watch");
      send(200, FREE);
      await state;
      sockets.push(socket);
    }
    assert.deepEqual([sockets[1] === sockets[0], sockets[2] === sockets[0]], [true, false]);
  });
}

test("a response that is cut short fails its attempt", async (t) => {
  const { client, expect } = await start(t);
  const state = client.holders("k");
  (await expect("watch")).socket.end(`HTTP/1.1 200 OK\r\ncontent-length: 99\r\n\r\n${FREE}`);
  (await expect("watch")).send(200, '{"version": "2", "holders": [], "waiting": 5}');
  assert.equal((await state).waiting, 5);
});

test("no secret, path or host adds a line to a request", async (t) => {
  const { server, urls, expect } = await start(t);
  for (const secret of ["a\r\nx: y", "a\nx: y", "a\r", "a\0", "a\u010d\u010ax: y"]) {
    assert.throws(() => new Client({ urls, secret }), { code: "invalid" });
  }
  assert.throws(() => new Client({ urls: ["http://127.0.0.1\r\nx: y"] }), { code: "invalid" });
  const { port } = server.address();
  const client = new Client({
    urls: [`http://127.0.\r\n0.1:${port}/a b\r\nx: \u010d\u010a\0y`],
    secret: "s",
  });
  t.after(() => client.close());
  const received = once(server, "request");
  const state = client.holders("k");
  (await expect("watch")).send(200, FREE);
  const [{ url, headers }] = await received;
  assert.equal(url, "/a%20bx:%20%C4%8D%C4%8A%00y/v1/watch");
  assert.deepEqual(Object.keys(headers), ["host", "content-type", "authorization", "content-length"]);
  assert.equal(headers.host, `127.0.0.1:${port}`);
  await state;
});

test("a secret of null is no secret", async (t) => {
  const { client, server, expect } = await start(t, { secret: null });
  const received = once(server, "request");
  const state = client.holders("k");
  const [{ headers }] = await received;
  assert.deepEqual(Object.keys(headers), ["host", "content-type", "content-length"]);
  (await expect("watch")).send(200, FREE);
  await state;
});

test("a failed lookup is not blamed on the URL's scheme and port", async (t) => {
  const { client } = await start(t, { hosts: ["locks.invalid"] });
  t.mock.method(dns, "lookup", (name, _, callback) => callback(new Error(`getaddrinfo ENOTFOUND ${name}`)));
  const advance = simulateTime();
  const failed = assert.rejects(client.holders("k"), { message: /ENOTFOUND locks.invalid$/ });
  await Promise.all([failed, advance(6000)]);
});
