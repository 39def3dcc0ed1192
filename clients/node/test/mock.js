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

/** Stops the clocks, except for `suspend`. */
export function freezeClock(t) {
  const [uptime, wall, monotonic] = [realUptime(), realNow(), performance.now()];
  t.mock.method(os, "uptime", () => uptime + offsets.uptime / 1000);
  t.mock.method(Date, "now", () => wall + offsets.wall);
  t.mock.method(performance, "now", () => monotonic);
}

export const released = (request) => request.respond(200, { released: true });

/** Replaces `setTimeout`, and returns a function that advances its clock. */
export function simulateTime(t, stepMs = 100) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  let elapsed = 0;
  return async (ms) => {
    for (const end = elapsed + ms; elapsed < end; elapsed += stepMs) {
      t.mock.timers.tick(stepMs);
      await new Promise(setImmediate);
    }
  };
}

/** Starts a scripted server and a client for it. Its nodes are the path prefixes `a` and `b`. */
export async function start(t, { hosts = ["127.0.0.1", "127.0.0.1"], ...config } = {}) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const requests = on(server, "request");
  const urls = hosts.map((host, index) => `http://${host}:${server.address().port}/${"ab"[index]}`);
  const client = new Client({ urls, onWarning() {}, ...config });
  t.after(async () => {
    t.mock.timers.reset();
    await client.close();
    server.close().closeAllConnections();
  });

  /** Returns the next exchange. A batch is answered once each of its operations has a result. */
  async function receive() {
    const [request, response] = (await requests.next()).value;
    const [, node, , route] = request.url.split("/");
    const content = await text(request);
    const fields = JSON.parse(content);
    const list = route === "batch" ? fields.operations : [{ op: route, ...fields }];
    const send = (status, content) => void response.writeHead(status).end(content);
    const [{ socket, headers }, { patient }] = [request, fields];
    const exchange = { node, route, socket, authorization: headers.authorization, send, patient };
    const results = list.map(() => undefined);
    const operations = list.map(({ op, ...body }, index) => {
      const answer = (status, result) => {
        if (route !== "batch") return send(status, result);
        results[index] = result;
        if (results.every(Boolean)) send(200, `{"results": [${results}]}`);
      };
      const respond = (status, fields) =>
        answer(status, JSON.stringify(status === 200 ? fields : { status, ...fields }));
      const refuse = (status, code, fields) => respond(status, { code, definite: true, ...fields });
      const grant = (token = 7n, validFor = body.lease) =>
        answer(
          200,
          `{"token": ${token}, "request_id": "${body.request_id}", "waited": 0, "valid_for": ${validFor}}`,
        );
      return { ...exchange, op, body, respond, refuse, grant };
    });
    return { ...exchange, bytes: Buffer.byteLength(content), operations };
  }

  const unread = [];

  /** Returns the next operation, which must be of the given kind. */
  async function expect(op) {
    if (unread.length === 0) unread.push(...(await receive()).operations);
    assert.equal(unread[0].op, op);
    return unread.shift();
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

  return { client, server, receive, expect, hold, expectSilence };
}
