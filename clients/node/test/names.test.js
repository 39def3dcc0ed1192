// Each address of a name is a node. Lookups are scripted, and return only loopback addresses.
import assert from "node:assert/strict";
import dns from "node:dns";
import { test } from "node:test";
import { simulateTime, suspend } from "./clock.js";
import { released, start } from "./mock.js";

const FREE = { version: "1", holders: [] };

/** Starts a mock on 127.0.0.1 and 127.0.0.2. Its name has the addresses in `records`, which a test may change. */
async function startNamed(t, ...records) {
  const mock = await start(t, { hosts: ["lock_service.invalid"], aliases: ["127.0.0.2"] });
  t.mock.method(dns, "lookup", (_host, _options, callback) => {
    const addresses = records.map((address) => ({ address, family: 4 }));
    setImmediate(callback, null, addresses);
  });
  return { ...mock, records };
}

test("an address that refuses is skipped, and the name stays in the Host header", async (t) => {
  const { client, expect } = await startNamed(t, "127.0.0.3", "127.0.0.2");
  const pending = client.holders("k");
  const { address, host, respond } = await expect("watch");
  respond(200, FREE);
  await pending;
  assert.equal(address, "127.0.0.2");
  assert.match(host, /^lock_service\.invalid:\d+$/);
});

test("a frozen address costs no lock, and later calls avoid it in any order of the records", async (t) => {
  const { expect, hold, records } = await startNamed(t, "127.0.0.1", "127.0.0.2");
  const advance = simulateTime();
  const ticket = await hold({ leaseMs: 15_000 });
  await advance(5000);
  assert.equal((await expect("renew")).address, "127.0.0.1");
  await advance(2000);
  const renewal = await expect("renew");
  assert.equal(renewal.address, "127.0.0.2");
  renewal.grant();
  while (ticket.remainingMs() < 10_000) await new Promise(setImmediate);
  records.reverse();
  const result = ticket.release();
  const release = await expect("release");
  released(release);
  assert.deepEqual([release.address, await result], ["127.0.0.2", "released"]);
});

test("a name that moves keeps a 15 s lease", async (t) => {
  const { expect, hold, records } = await startNamed(t, "127.0.0.1");
  const advance = simulateTime();
  const ticket = await hold({ leaseMs: 15_000 });
  records[0] = "127.0.0.2";
  await advance(5000);
  while ((await expect("renew")).address === "127.0.0.1") {
    await advance(2500);
    ticket.throwIfEnded();
  }
});

test("a client that was idle does not use an address that the name has lost", async (t) => {
  const { client, expect, expectSilence, records } = await startNamed(t, "127.0.0.1");
  await expectSilence();
  records[0] = "127.0.0.2";
  suspend(60_000);
  const pending = client.holders("k");
  const { address, respond } = await expect("watch");
  respond(200, FREE);
  await pending;
  assert.equal(address, "127.0.0.2");
});

test("a name that does not resolve at first is looked up again", async (t) => {
  const { expectSilence } = await startNamed(t, "127.0.0.1");
  dns.lookup.mock.mockImplementationOnce((_host, _options, callback) => callback(new Error("ENOTFOUND")));
  await expectSilence();
});
