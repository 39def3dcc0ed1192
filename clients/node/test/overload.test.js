// The client under stress inside its own process.
import assert from "node:assert/strict";
import dns from "node:dns";
import { getEventListeners, once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { Client } from "ticketing-client";
import { suspend } from "./clock.js";
import { collectGarbage } from "./memory.js";
import { released, start } from "./mock.js";

/** Blocks the event loop after its poll phase, so that timers run before anything is read. */
async function block(ms, before) {
  await new Promise(setImmediate);
  before();
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

test("a blocked event loop is not blamed on the server", async (t) => {
  const warnings = [];
  const [sent, unsent, releasing, renewing] = await Promise.all(
    [1, 2, 3, 4].map(() => start(t, { onWarning: (message) => warnings.push(message) })),
  );
  const tickets = [sent.client.acquire("k", { leaseMs: 240_000 })];
  const acquire = await sent.expect("acquire");
  const result = (await releasing.hold()).release();
  const release = await releasing.expect("release");
  const held = renewing.client.acquire("k", { leaseMs: 240_000 });
  (await renewing.expect("acquire")).grant(7n, 20);
  const renewal = await renewing.expect("renew");

  await block(5500, () => {
    acquire.grant();
    released(release);
    renewal.grant();
    tickets.push(unsent.client.acquire("k", { leaseMs: 240_000 }));
    suspend(20_000);
  });
  const request = await Promise.race([unsent.expect("acquire"), tickets[1]]);
  request.grant();
  for (const ticket of await Promise.all([...tickets, held])) ticket.throwIfEnded();
  assert.deepEqual([await result, warnings], ["released", []]);
});

test("a renewal reaches any node while lookups are stuck or fail", async (t) => {
  for (const broken of [() => {}, (_host, _options, callback) => callback(new Error("EAI_AGAIN"))]) {
    const { client, expect } = await start(t, { hosts: ["a.invalid", "b.invalid"] });
    const lookup = t.mock.method(dns, "lookup", (_host, _options, callback) => {
      setImmediate(callback, null, [{ address: "127.0.0.1", family: 4 }]);
    });
    const pending = client.acquire("k");
    const request = await expect("acquire");
    lookup.mock.mockImplementation(broken);
    request.grant(7n, 19);
    const lost = once((await pending).signal, "abort");
    (await expect("renew")).socket.destroy();
    const renewal = await Promise.race([expect("renew"), lost]);
    assert.equal(renewal.node, "b");
    lookup.mock.restore();
    await client.close();
  }
});

test("an error names a lookup that never finished", async (t) => {
  const { client } = await start(t, { hosts: ["a.invalid", "b.invalid"] });
  t.mock.method(dns, "lookup", () => {});
  await assert.rejects(client.holders("k"), { code: "unavailable", message: /dns\.lookup has not finished/ });
});

test("a secret file that hangs blocks neither the event loop nor the call", async (t) => {
  const directory = fs.mkdtempSync(join(tmpdir(), "ticketing-"));
  t.after(() => fs.rmSync(directory, { recursive: true }));
  const secretFile = join(directory, "secret");
  fs.writeFileSync(secretFile, "secret");
  const { client, expect } = await start(t, { secretFile });
  const blocking = t.mock.method(fs, "statSync");
  t.mock.method(fs.promises, "stat", () => new Promise(() => {}));
  const failed = assert.rejects(client.acquire("k"), { code: "auth" });
  (await expect("acquire")).refuse(401, "unauthorized");
  await failed;
  assert.equal(blocking.mock.callCount(), 0);
});

test("a renewal that throws is repeated, and the loss is still reported", async (t) => {
  const { hold } = await start(t);
  const ticket = await hold();
  let count = 0;
  t.mock.method(net, "connect", () => {
    if (++count === 2) suspend(30_000);
    throw new Error("out of resources");
  });
  // The idle connection is then too old for the renewal.
  suspend(11_000);
  await once(ticket.signal, "abort");
  assert.deepEqual([ticket.signal.reason.reason, count >= 2], ["expired", true]);
});

test("finished calls retain no ticket, signal or listener", async (t) => {
  const server = http.createServer(async (request, response) => {
    const { request_id } = JSON.parse(await text(request));
    response.end(JSON.stringify({ token: 7, request_id, waited: 0, valid_for: 30, released: true }));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const client = new Client({ urls: [`http://127.0.0.1:${server.address().port}`] });
  t.after(() => client.close().then(() => server.close()));
  const [{ signal }, references] = [new AbortController(), []];
  const work = (...parameters) => references.push(...parameters.map((value) => new WeakRef(value)));
  for (let call = 0; call < 50; call++) await client.withLock(`k${call}`, { signal }, work);
  await collectGarbage();
  assert.equal(references.filter((reference) => reference.deref()).length, 0);
  assert.equal(getEventListeners(signal, "abort").length, 0);
});
