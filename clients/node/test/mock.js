import assert from "node:assert/strict";
import { on, once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { Client } from "ticketing-client";

/** Starts a scripted server and a client for it. Its nodes are the path prefixes `a` and `b`. */
export async function start(t, config = {}) {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const requests = on(server, "request");
  const urls = ["a", "b"].map((node) => `http://127.0.0.1:${server.address().port}/${node}`);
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

  return { client, expect, hold, expectSilence };
}
