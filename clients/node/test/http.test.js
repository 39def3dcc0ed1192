// The client's use of connections.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import dns from "node:dns";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";
import { Duplex, PassThrough } from "node:stream";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Agents } from "../dist/http.js";
import { Node } from "../dist/node.js";
import { simulateTime } from "./clock.js";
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
  const agents = new Agents();
  t.after(() => agents.close());
  const sockets = [];
  const postTogether = async (count) => {
    const server = http.createServer((_, response) => response.end(FREE));
    server.keepAliveTimeout = 0;
    t.after(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    const node = new Node(new URL(`http://127.0.0.1:${server.address().port}`));
    const post = () => agents.post({ node, route: "batch", encode: () => "" }, "");
    await Promise.all(Array.from({ length: count }, post));
    await setImmediate();
  };
  const { request } = http;
  const collect = (socket) => sockets.push(socket);
  t.mock.method(http, "request", (options) => request(options).on("socket", collect));
  const countOpen = () => sockets.filter((socket) => !socket.destroyed).length;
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
    client.holders("k").then(() => client.holders("k")).then(() => {
      process.exitCode = process.getActiveResourcesInfo().filter((name) => /TCP|Timeout/.test(name)).length;
    });`;
  const url = `http://127.0.0.1:${server.address().port}/a`;
  const exit = once(spawn(process.execPath, ["--eval", script, url], { stdio: "inherit" }), "exit");
  for (const _ of [1, 2]) (await expect("watch")).send(200, FREE);
  assert.deepEqual(await exit, [0, null]);
});

test("a request gets through an interceptor that connects only once it has the request", async (t) => {
  const { client, expect } = await start(t);
  // The HTTP mocks of an application's tests replace the agent like this.
  const agent = new http.Agent();
  agent.createConnection = (options) => {
    const [readable, writable] = [new PassThrough(), new PassThrough()];
    writable.once("readable", () => {
      const socket = net.connect(options.port, options.host);
      t.after(() => socket.destroy());
      writable.pipe(socket).pipe(readable);
    });
    return Duplex.from({ readable, writable });
  };
  const { request } = http;
  t.mock.method(http, "request", (options) => request({ ...options, agent }));
  const answer = async () => (await expect("watch")).send(200, FREE);
  await Promise.all([client.holders("k"), answer()]);
});

test("a failed lookup is not blamed on the URL's scheme and port", async (t) => {
  const { client } = await start(t, { hosts: ["locks.invalid"] });
  t.mock.method(dns, "lookup", (name, _, callback) => callback(new Error(`getaddrinfo ENOTFOUND ${name}`)));
  const advance = simulateTime();
  const failed = assert.rejects(client.holders("k"), { message: /ENOTFOUND locks.invalid$/ });
  await Promise.all([failed, advance(6000)]);
});
