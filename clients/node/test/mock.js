import assert from "node:assert/strict";
import { on, once } from "node:events";
import { createServer } from "node:http";
import https from "node:https";
import net from "node:net";
import { text } from "node:stream/consumers";
import { Client } from "ticketing-client";
import { stopSimulation } from "./clock.js";

export const released = (request) => request.respond(200, { released: true });

/** Returns a promise with its `resolve` function. */
export function latch() {
  let open;
  const promise = new Promise((resolve) => {
    open = resolve;
  });
  return Object.assign(promise, { open });
}

/**
 * Starts a scripted server and a client for it. Its nodes are the path prefixes `a` and `b`. It listens on
 * 127.0.0.1 and on the loopback addresses in `aliases`, with TLS if `tls` has a key and a certificate.
 */
export async function start(t, { hosts = ["127.0.0.1", "127.0.0.1"], aliases = [], tls, ...config } = {}) {
  const server = (tls ? https.createServer(tls) : createServer()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  for (const address of aliases) {
    const alias = net.createServer((socket) => server.emit("connection", socket)).listen(port, address);
    t.after(() => alias.close());
    await once(alias, "listening");
  }
  const requests = on(server, "request");
  const urls = hosts.map((host, index) => `${tls ? "https" : "http"}://${host}:${port}/${"ab"[index]}`);
  const client = new Client({ urls, onWarning() {}, ...config });
  t.after(async () => {
    stopSimulation();
    await client.close();
    server.close();
    server.closeAllConnections();
  });

  /** Returns the next HTTP request. A batch is answered once each of its operations has a result. */
  async function receive() {
    const [request, response] = (await requests.next()).value;
    const [, node, , route] = request.url.split("/");
    const content = await text(request).catch(() => undefined);
    // The client gave the request up before the test read it.
    if (content === undefined) return receive();
    const fields = JSON.parse(content);
    const list = route === "batch" ? fields.operations : [{ op: route, ...fields }];
    const send = (status, content) => void response.writeHead(status).end(content);
    const { socket, headers } = request;
    const { authorization, host } = headers;
    const address = socket.localAddress;
    const exchange = { node, address, host, route, socket, authorization, send, patient: fields.patient };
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

  return { client, server, urls, receive, expect, hold, expectSilence };
}
