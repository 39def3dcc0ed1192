// When the client warns of an outage or a lost term, and when it stays quiet.
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { suspend } from "./clock.js";
import { DEAD, grant, refusal, SILENCE_HINT, silent, simulate, UNREACHABLE } from "./cluster.js";

/** Serves a key that another client holds. */
function held({ op, wait }, route) {
  if (op === "cancel") return { cancelled: "waiter" };
  if (route === "batch") return refusal("still_waiting", false);
  return wait ? undefined : refusal("locked");
}

/** Checks the warnings since the last check. */
function assertWarnings(warnings, ...patterns) {
  const messages = warnings.splice(0);
  assert.equal(messages.length, patterns.length, messages.join("\n"));
  for (const [index, pattern] of patterns.entries()) assert.match(messages[index], pattern);
}

test("an outage is logged once a minute although each call is short", async (t) => {
  const { warnings, giveUpAfter } = simulate(t, { a: DEAD, b: DEAD });
  await giveUpAfter(1000);
  await giveUpAfter(900);
  assertWarnings(warnings);
  await giveUpAfter(1000);
  assertWarnings(warnings, /^retrying acquire: .*ECONNREFUSED/);
  suspend(58_000);
  await giveUpAfter(1000);
  assertWarnings(warnings);
  await giveUpAfter(1900);
  assertWarnings(warnings, /ECONNREFUSED/);
});

test("a failure is logged before its retry", async (t) => {
  const { warnings, giveUpAfter } = simulate(t, { a: DEAD });
  await giveUpAfter(10);
  suspend(59_000);
  await giveUpAfter(10);
  assertWarnings(warnings, /ECONNREFUSED/);
});

test("a failed cancel counts", async (t) => {
  const nodes = { a: DEAD };
  const { warnings, advance, giveUpAfter } = simulate(t, nodes);
  await giveUpAfter(10);
  nodes.a = ({ op }) => (op === "cancel" ? refusal("unavailable", false) : undefined);
  await giveUpAfter(2000);
  await advance(10);
  assertWarnings(warnings, /^retrying cancel: .*unavailable/);
});

test("neither a cancellation nor busy counts as a failure", async (t) => {
  const nodes = { a: DEAD };
  const { client, warnings, giveUpAfter } = simulate(t, nodes);
  for (const node of [silent, UNREACHABLE, () => refusal("busy"), DEAD]) {
    nodes.a = node;
    await giveUpAfter(1500, (signal) => client.holders("k", { signal }));
  }
  assertWarnings(warnings);
});

test("timeouts on a held key are not logged", async (t) => {
  const { client, warnings, finish, giveUpAfter } = simulate(t, { a: held, b: held });
  for (let count = 0; count < 5; count++) {
    await giveUpAfter(1000);
    assert.equal((await finish(client.acquire("k", { waitMs: 500 }))).code, "locked");
  }
  assertWarnings(warnings);
});

for (const [name, separate] of Object.entries({
  "a response": ({ client, finish }) => finish(client.tryAcquire("k")),
  "over a minute": () => suspend(61_000),
  still_waiting: ({ client, advance }) => {
    client.acquire("other", { waitMs: 60_000 }).catch(() => {});
    return advance(10);
  },
})) {
  test(`short outages with ${name} between them are not logged`, async (t) => {
    const nodes = { a: DEAD, b: DEAD };
    const cluster = simulate(t, nodes);
    await cluster.giveUpAfter(1900);
    Object.assign(nodes, { a: held, b: held });
    await separate(cluster);
    Object.assign(nodes, { a: DEAD, b: DEAD });
    await cluster.giveUpAfter(1900);
    assertWarnings(cluster.warnings);
  });
}

test("a renewal that keeps getting busy is logged", async (t) => {
  const node = (operation) => (operation.op === "acquire" ? grant(operation) : refusal("busy"));
  const { client, warnings, advance, finish } = simulate(t, { a: node, b: node });
  await finish(client.acquire("k"));
  await advance(13_000);
  assertWarnings(warnings, /^retrying renew: .*busy/);
});

test("the warning names a silent survivor that is listed last", async (t) => {
  const { warnings, giveUpAfter } = simulate(t, { a: DEAD, b: DEAD, c: silent });
  for (let count = 0; count < 12; count++) await giveUpAfter(500);
  assertWarnings(warnings, new RegExp(`/c: no response.*${SILENCE_HINT}`));
});

test("a call that has not tried every address does not warn", async (t) => {
  const nodes = { a: DEAD, b: silent };
  const { client, warnings, advance, giveUpAfter } = simulate(t, nodes);
  const query = (signal) => client.holders("k", { signal });
  await giveUpAfter(100, query);
  await advance(3000);
  Object.assign(nodes, { a: silent, b: DEAD });
  await giveUpAfter(100, query);
  assertWarnings(warnings);
});

test("a call that a warning's handler cancels sends nothing more", async (t) => {
  const caller = new AbortController();
  const cluster = simulate(t, { a: DEAD }, () => caller.abort());
  const { client, advance, finish, requests } = cluster;
  await cluster.giveUpAfter(10);
  await advance(2000);
  const before = requests();
  assert.equal(await finish(client.holders("k", { signal: caller.signal })), caller.signal.reason);
  await advance(1000);
  assert.equal(requests(), before + 1);
});

/** Returns a node that grants every acquire, and gives a renewal the result of `renew`. */
const granting = (renew) => (operation) => {
  if (operation.op === "acquire") return grant(operation);
  return operation.op === "renew" ? renew() : { released: true };
};

/** Starts a campaign whose leader fails when it is deposed. It ends when the client closes. */
function campaign(client, options, key = "k") {
  const lead = (signal) => once(signal, "abort").then(() => assert.fail("disk full"));
  client.campaign(key, options, lead).catch(() => {});
}

test("a lost term has its own limit of one warning a minute", async (t) => {
  const nodes = { a: granting(silent) };
  const { client, warnings, advance } = simulate(t, nodes);
  campaign(client, {});
  await advance(30_000);
  assertWarnings(warnings, /^retrying renew/, /^retrying campaign: .*no renewal.*disk full/);
  // Each of these terms lasts 10 s.
  nodes.a = granting(() => refusal("not_held"));
  await advance(55_000);
  assertWarnings(warnings);
  await advance(15_000);
  assertWarnings(warnings, /^retrying campaign: .*no longer has the hold.*disk full/);
});

test("lost terms of all keys share a limit and name their key", async (t) => {
  const { client, warnings, advance } = simulate(t, { a: granting(() => refusal("not_held")) });
  campaign(client, {}, 'a"\x1b');
  await advance(5000);
  campaign(client, {}, "b");
  await advance(15_000);
  assertWarnings(warnings, /^retrying campaign: .*disk full \(key "a\\"\\u001b"\)$/);
});

test("a candidate outlasts the longest wait without a warning", async (t) => {
  const waits = [];
  const node = (operation) => {
    if (operation.op !== "acquire") return { released: true };
    waits.push(operation.wait);
    if (waits.length > 3) return grant(operation);
    suspend(65_535_000);
    return refusal("still_waiting", false);
  };
  const { client, warnings, finish } = simulate(t, { a: node });
  assert.equal(await finish(client.campaign("k", {}, () => "elected")), "elected");
  assert.deepEqual(waits, Array(4).fill(65_535));
  assertWarnings(warnings);
});

test("a term that reaches its maximum hold shares the limit of retries", async (t) => {
  const nodes = { a: DEAD };
  const { client, warnings, advance, giveUpAfter } = simulate(t, nodes);
  await giveUpAfter(3000);
  assertWarnings(warnings, /^retrying acquire/);
  nodes.a = granting(silent);
  campaign(client, { maxHoldMs: 1000 });
  await advance(55_000);
  assertWarnings(warnings);
  await advance(10_000);
  assertWarnings(warnings, /^retrying campaign: .*maximum hold.* \(key "k"\)$/);
});
