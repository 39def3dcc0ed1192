import assert from "node:assert/strict";
import { on, once } from "node:events";
import { createServer } from "node:http";
import os from "node:os";
import { text } from "node:stream/consumers";
import { Client } from "ticketing-client";

// A suspension advances the wall clock and the uptime, but not the monotonic clock.
export const offsets = { wall: 0, uptime: 0 };
const [realNow, realUptime] = [Date.now, os.uptime];
Date.now = () => realNow() + offsets.wall;
os.uptime = () => realUptime() + offsets.uptime / 1000;

export function suspend(ms) {
  offsets.wall += ms;
  offsets.uptime += ms;
}

export const released = (request) => request.respond(200, { released: true });

/** Replaces `setTimeout`, and returns a function that advances its clock. */
export function simulateTime(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  let elapsed = 0;
  return async (ms) => {
    for (const end = elapsed + ms; elapsed < end; elapsed += 100) {
      t.mock.timers.tick(100);
      await new Promise(setImmediate);
    }
  };
}

/** Starts a scripted server and a client for it. Its nodes are the path prefixes `a` and `b`. */
export async function start(t, { hosts = ["127.0.0.1", "127.0.0.1"], ...config } = {}) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const requests = on(server, "request");
  const urls = ["a", "b"].map((node, index) => `http://${hosts[index]}:${server.address().port}/${node}`);
  const client = new Client({ urls, onWarning() {}, ...config });
  t.after(async () => {
    await client.close();
    server.close().closeAllConnections();
  });

  /** Returns the next request, which must be of the given operation. */
  async function expect(operation) {
    const [request, response] = (await requests.next()).value;
    const [, node, , actual] = request.url.split("/");
    assert.equal(actual, operation);
    const body = JSON.parse(await text(request));
    const send = (status, content) => void response.writeHead(status).end(content);
    const respond = (status, fields) => send(status, JSON.stringify(fields));
    const refuse = (status, code, fields) => respond(status, { code, definite: true, ...fields });
    const grant = (token = 7n, validFor = body.lease) =>
      send(
        200,
        `{"token": ${token}, "request_id": "${body.request_id}", "waited": 0, "valid_for": ${validFor}}`,
      );
    const { socket, headers } = request;
    return { node, body, socket, authorization: headers.authorization, send, respond, refuse, grant };
  }

  async function hold(options) {
    const pending = client.acquire("k", options);
    (await expect("acquire")).grant();
    return pending;
  }

  /** Checks that a sentinel is the next request. */
  async function expectSilence() {
    const sentinel = client.holders("sentinel");
    (await expect("watch")).respond(200, { version: "1", holders: [] });
    await sentinel;
  }

  return { client, server, expect, hold, expectSilence };
}
