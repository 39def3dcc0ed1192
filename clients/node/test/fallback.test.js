// Proxies that deny routes (HB-3).
import assert from "node:assert/strict";
import { test } from "node:test";
import { start } from "./mock.js";

const WAIT = { waitMs: 60_000 };
const page = (status, body) => (request) => request.send(status, body ?? "<html>");

async function startProxy(t, hosts = ["127.0.0.1"]) {
  const warnings = [];
  const mock = await start(t, { hosts, onWarning: (message) => warnings.push(message) });
  /** Takes a lock while `deny` handles batches. Returns the routes of the attempts. */
  async function acquire(key, deny) {
    const pending = mock.client.acquire(key, WAIT);
    const routes = [];
    for (;;) {
      const request = await mock.expect("acquire");
      routes.push(request.route);
      if (request.route === "acquire" || routes.length > 5) {
        request.grant();
        break;
      }
      deny(request);
    }
    await pending;
    return routes.join();
  }
  const fallbacks = () => warnings.filter((warning) => /single requests.*\/v1\/batch/.test(warning));
  return { ...mock, acquire, fallbacks };
}

for (const [name, deny] of [
  ["403", page(403)],
  ["401", page(401)],
  ["302", page(302)],
  ["403 with its own JSON", page(403, '{"code": "AccessDenied"}')],
]) {
  test(`a proxy that denies batches with ${name} gets single requests`, async (t) => {
    const { acquire, fallbacks } = await startProxy(t);
    assert.equal(await acquire("a", deny), "batch,acquire");
    assert.equal(await acquire("b", deny), "acquire");
    assert.equal(fallbacks().length, 1);
  });
}

for (const [name, deny] of [
  ["503", page(503)],
  ["200", page(200)],
  ["a closed connection", ({ socket }) => socket.destroy()],
]) {
  test(`${name} is a refusal once only batches fail`, async (t) => {
    const { acquire, fallbacks } = await startProxy(t);
    assert.equal(await acquire("a", deny), "batch,batch,acquire");
    assert.deepEqual(fallbacks(), []);
    assert.equal(await acquire("b", deny), "batch,acquire");
    assert.equal(await acquire("c", deny), "acquire");
    assert.equal(fallbacks().length, 1);
  });
}

test("an acquire gets through several proxies that deny batches with 503", async (t) => {
  const { acquire } = await startProxy(t, ["127.0.0.1", "127.0.0.1"]);
  assert.equal(await acquire("a", page(503)), "batch,batch,batch,acquire");
});

test("an outage is not a refusal", async (t) => {
  const { client, expect, acquire, fallbacks } = await startProxy(t);
  for (const key of "ab") {
    assert.equal(await acquire(key, page(503)), "batch,batch,acquire");
    const pending = client.acquire("recovered", WAIT);
    const request = await expect("acquire");
    request.grant();
    await pending;
    assert.equal(request.route, "batch");
  }
  assert.deepEqual(fallbacks(), []);
});

test("an error names the route that a proxy denied", async (t) => {
  const { client, server } = await startProxy(t);
  server.on("request", (_, response) => response.writeHead(403).end("<html>"));
  await assert.rejects(client.holders("k"), { code: "unavailable", message: /\/v1\/watch.*403/ });
});
