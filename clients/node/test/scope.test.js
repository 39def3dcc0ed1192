import assert from "node:assert/strict";
import { once } from "node:events";
import { PassThrough, Readable, Writable } from "node:stream";
import { test } from "node:test";
import { Seat } from "../dist/cjs/seat.js";
import { Ticket } from "../dist/cjs/ticket.js";
import { simulateTime, suspend } from "./clock.js";
import { latch, released, start } from "./mock.js";

const failure = new Error("disk full");
const aborted = (signal) => signal.aborted || once(signal, "abort");

test("the options of withLock are optional", async (t) => {
  const { client, expect } = await start(t);
  for (const options of [[], [undefined]]) {
    const result = client.withLock("k", ...options, ({ token }) => token);
    (await expect("acquire")).grant();
    released(await expect("release"));
    assert.equal(await result, 7n);
  }
});

test("stragglers are signalled before the release", async (t) => {
  const { client, expect } = await start(t);
  const scopes = [
    (work) => client.withLock("k", (_, signal) => work(signal)),
    (work) => client.campaign("k", {}, work),
  ];
  for (const scope of scopes) {
    for (const result of [failure, "done"]) {
      let straggler;
      const outcome = scope(async (signal) => {
        straggler = signal;
        if (result === failure) throw failure;
        return result;
      }).catch((error) => error);
      (await expect("acquire")).grant();
      const release = await expect("release");
      const wasSignalled = straggler.aborted;
      released(release);
      assert.deepEqual([await outcome, wasSignalled], [result, true]);
    }
  }
});

test("a cancelled scope signals its work, and renews until the work finishes", async (t) => {
  const { client, expect } = await start(t);
  const [controller, cleanup] = [new AbortController(), latch()];
  const result = client.withLock("k", { signal: controller.signal }, async (ticket, signal) => {
    controller.abort("stop");
    await cleanup;
    return [signal.reason, ticket.signal.aborted];
  });
  (await expect("acquire")).grant(7n, 19);
  (await expect("renew")).grant();
  cleanup.open();
  released(await expect("release"));
  assert.deepEqual(await result, ["stop", false]);
});

test("a loss carries the error of the work", async (t) => {
  const { client, expect } = await start(t);
  for (const reason of ["expired", "not_held"]) {
    const outcome = client
      .withLock("k", () => {
        if (reason === "expired") suspend(31_000);
        throw failure;
      })
      .catch((error) => error);
    (await expect("acquire")).grant();
    (await expect("release")).respond(200, { released: false });
    const error = await outcome;
    assert.deepEqual([error.reason, error.cause], [reason, failure]);
    assert.equal(JSON.parse(JSON.stringify(error)).code, "lost");
  }
});

test("an unconfirmed release is not a loss", async (t) => {
  const { client, expect } = await start(t);
  const result = client.withLock("k", () => "done");
  (await expect("acquire")).grant();
  (await expect("release")).refuse(403, "forbidden");
  assert.equal(await result, "done");
});

test("a listener that throws does not keep the work or other tickets from their signals", async (t) => {
  const { client, expect, hold } = await start(t);
  const uncaught = new Promise((resolve) => process.setUncaughtExceptionCaptureCallback(resolve));
  t.after(() => process.setUncaughtExceptionCaptureCallback(null));
  const started = latch();
  const failed = assert.rejects(
    client.withLock("k", (_, signal) => {
      signal.addEventListener("abort", () => assert.fail(failure));
      started.open();
      return aborted(signal);
    }),
    { reason: "closed" },
  );
  (await expect("acquire")).grant();
  await started;
  const other = await hold();
  const closing = client.close();
  released(await expect("release"));
  await Promise.all([failed, closing]);
  assert.deepEqual([await uncaught, other.signal.aborted], [failure, true]);
});

test("a campaign warns of a loss with the leader's error, even to a logger that throws", async (t) => {
  const { client, expect } = await start(t, { onWarning: () => assert.fail("no logger") });
  const warning = new Promise((resolve) => t.mock.method(process, "emitWarning", resolve));
  const campaign = client.campaign("k", {}, (_, { token }) => (token === 7n ? assert.fail(failure) : token));
  (await expect("acquire")).grant(7n);
  (await expect("release")).respond(200, { released: false });
  assert.match(await warning, /lock lost.*disk full.*no logger/);
  (await expect("acquire")).grant(9n);
  released(await expect("release"));
  assert.equal(await campaign, 9n);
});

test("close waits for a leader, and releases only after it has finished", async (t) => {
  const { client, expect } = await start(t);
  const [started, events] = [latch(), []];
  const lead = async (signal) => {
    started.open();
    await aborted(signal);
    await new Promise((resolve) => setTimeout(resolve, 50));
    events.push("finished");
  };
  const failed = assert.rejects(client.campaign("k", {}, lead), { code: "closed" });
  (await expect("acquire")).grant();
  await started;
  const closing = client.close().then(() => events.push("closed"));
  const release = await expect("release");
  events.push("released");
  released(release);
  await Promise.all([failed, closing]);
  assert.deepEqual(events, ["finished", "released", "closed"]);
});

test("work may close its client, which then keeps no connection", { timeout: 20_000 }, async (t) => {
  const { client, server, expect } = await start(t);
  server.keepAliveTimeout = 0;
  const [advance, started] = [simulateTime(), latch()];
  const work = () => Promise.all([client.close(), started.open()]);
  const failed = assert.rejects(client.withLock("k", work), { code: "lost", reason: "closed" });
  (await expect("acquire")).grant();
  await started;
  await advance(5000);
  const release = await expect("release");
  released(release);
  await Promise.all([failed, once(release.socket, "close")]);
});

test("close warns once of the locks that are still held, and names their keys", async (t) => {
  const warnings = [];
  const { client, expect } = await start(t, { onWarning: (message) => warnings.push(message) });
  const advance = simulateTime();
  const finish = latch();
  const failures = [];
  for (const [key, wait] of [
    ["slow", () => finish],
    [["a", "b"], () => finish],
    ["prompt", aborted],
  ]) {
    const started = latch();
    const work = (_, signal) => Promise.all([wait(signal), started.open()]);
    failures.push(assert.rejects(client.withLock(key, work), { reason: "closed" }));
    (await expect("acquire")).grant();
    await started;
  }
  const closing = Promise.all([client.close(), client.close()]);
  released(await expect("release"));
  await failures[2];
  await advance(4900);
  assert.deepEqual(warnings, []);
  await Promise.all([closing, advance(200)]);
  await Promise.all([client.close(), advance(5100)]);
  assert.equal(warnings.length, 1);
  assert.match(warnings[0], /still holds "slow", "a", "b";/);
  finish.open();
  released(await expect("release"));
  released(await expect("release"));
  await Promise.all(failures);
});

/** Starts a client that has a ticket for each of `keys`, and collects its warnings. */
async function holdAll(t, keys) {
  const warnings = [];
  const mock = await start(t, { onWarning: (message) => warnings.push(message) });
  const tickets = [];
  for (const key of keys) {
    const pending = mock.client.acquire(key, { shared: true });
    (await mock.expect("acquire")).grant();
    tickets.push(await pending);
  }
  return { ...mock, tickets, warnings };
}

test("the warning of a close names three keys, and counts the other distinct ones", async (t) => {
  const { client, warnings } = await holdAll(t, "aabcde");
  await client.close();
  await client.close();
  assert.deepEqual(warnings, [
    'the client has closed, but still holds "a", "b", "c" and 2 more; each lock renews until it is released, ' +
      "so release even a lost ticket",
  ]);
});

test("close waits for the release of a ticket that it has ended, and then does not warn", async (t) => {
  const { client, expect, tickets, warnings } = await holdAll(t, "a");
  const events = [];
  tickets[0].signal.addEventListener("abort", () => tickets[0].release());
  const closing = client.close().then(() => events.push("closed"));
  const release = await expect("release");
  events.push("released");
  released(release);
  await closing;
  assert.deepEqual([events, warnings], [["released", "closed"], []]);
});

test("close does not claim a lock that has expired unnoticed", async (t) => {
  const { client, expect, tickets, warnings } = await holdAll(t, "a");
  suspend(31_000);
  await client.close();
  const result = tickets[0].release();
  (await expect("release")).respond(200, { released: false });
  assert.equal(await result, "not_held");
  assert.deepEqual(warnings, [
    'the closed client has lost its lock on "a": no renewal was confirmed in time',
  ]);
});

test("the release of a lock that was lost after a close leaves the next ticket in its seat alone", async (t) => {
  const first = await holdAll(t, "a");
  suspend(31_000);
  await first.client.close();
  const second = await holdAll(t, "b");
  const free = t.mock.method(Seat.prototype, "free");
  const result = first.tickets[0].release();
  released(await first.expect("release"));
  await result;
  assert.deepEqual([free.mock.callCount(), second.tickets[0].signal.aborted], [0, false]);
});

test("a grant that races a close starts no work, and is given up", async (t) => {
  const { client, expect } = await start(t);
  const { start: issue } = Ticket.prototype;
  t.mock.method(Ticket.prototype, "start", function (...parameters) {
    issue.apply(this, parameters);
    void client.close();
  });
  const work = t.mock.fn();
  const failed = assert.rejects(client.withLock("k", work), { reason: "closed" });
  (await expect("acquire")).grant();
  released(await expect("release"));
  await failed;
  assert.equal(work.mock.callCount(), 0);
});

function* rows() {
  yield 1;
}

async function* steps() {
  yield assert.fail();
}

test("a generator function is refused as work", async (t) => {
  const { client } = await start(t);
  for (const work of [rows, steps]) {
    await assert.rejects(client.withLock("k", work), { code: "invalid", message: /generator/ });
    await assert.rejects(client.campaign("k", {}, work), { code: "invalid" });
  }
});

const SCOPES = [
  (client, work) => client.withLock("k", work),
  (client, work) => client.campaign("k", {}, work),
];

/** Returns the value from the work of each scoped call, and passes the call's promise to `verify`. */
async function returnFromScopes(t, value, verify) {
  const { client, expect } = await start(t);
  for (const scope of SCOPES) {
    const verified = verify(scope(client, () => value));
    (await expect("acquire")).grant();
    released(await expect("release"));
    await verified;
  }
}

for (const [kind, create] of [
  ["a generator", rows],
  ["an async iterable", steps],
  ["an unfinished stream", () => Readable.from([1])],
  ["an unfinished stream", () => new PassThrough().pipe(new Writable())],
]) {
  test(`a scoped call refuses ${kind}`, async (t) => {
    const message = new RegExp(`${kind}.*wrap it in an object`);
    await returnFromScopes(t, create(), (call) => assert.rejects(call, { code: "invalid", message }));
  });
}

test("finished and wrapped results are returned unchanged", async (t) => {
  const strict = new Proxy({}, { has: assert.fail });
  const wrapped = { rows: rows(), pending: [latch()] };
  for (const value of [[1].values(), [Promise.resolve()], new Writable(), strict, wrapped]) {
    await returnFromScopes(t, value, async (call) => assert.equal(await call, value));
  }
});

test("a release that is delayed past the validity is not a loss", async (t) => {
  const { client, expect } = await start(t);
  for (const scope of [
    () => client.withLock("k", () => {}),
    () => client.campaign("k", {}, () => {}),
    async () => (await client.acquire("k"))[Symbol.asyncDispose](),
    async () => assert.equal(await (await client.acquire("k")).release(), "not_held"),
  ]) {
    const result = scope();
    (await expect("acquire")).grant();
    const release = await expect("release");
    suspend(31_000);
    release.respond(200, { released: false });
    await result;
  }
});
