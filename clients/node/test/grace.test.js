import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { simulateTime, suspend } from "./clock.js";
import { latch, released, start } from "./mock.js";

const failure = new Error("rolled back");

/** Starts a mock in simulated time, and a scoped call whose work runs until `finish` is opened. */
async function startScope(t, options) {
  const mock = await start(t);
  const advance = simulateTime(50);
  const started = latch();
  const finish = latch();
  const work = (ticket, signal) => {
    started.open({ ticket, signal });
    return finish;
  };
  const outcome = mock.client.withLock("k", options, work).catch((error) => error);
  /** Ends the work, and responds to the release after any renewals. */
  async function end(result) {
    finish.open(result);
    for (;;) {
      const release = (await mock.receive()).operations.find(({ op }) => op === "release");
      if (!release) continue;
      released(release);
      return outcome;
    }
  }
  return { ...mock, advance, started, end };
}

test("a grace is invalid outside its range, and without work to signal", async (t) => {
  const { client, expectSilence } = await start(t);
  const invalid = { code: "invalid", message: /^graceMs/ };
  for (const graceMs of [-1, 15_001, Number.NaN, "1", null]) {
    await assert.rejects(client.withLock("k", { graceMs }, assert.fail), invalid);
    await assert.rejects(client.campaign("k", { graceMs }, assert.fail), invalid);
    await assert.rejects(client.oncePer("k", 1000, { graceMs }, assert.fail), invalid);
  }
  await assert.rejects(client.acquire("k", { graceMs: 0 }), invalid);
  await assert.rejects(client.tryAcquire("k", { graceMs: 1000 }), invalid);
  await expectSilence();
});

for (const [name, options, signalMs, remainingMs] of [
  ["a tenth of the lease by default", { leaseMs: 10_000 }, 8950, 1000],
  ["at most 5 s by default", { leaseMs: 100_000 }, 94_950, 5000],
  ["as long as the option says", { leaseMs: 10_000, graceMs: 5000 }, 4950, 5000],
  ["absent if the option is 0", { leaseMs: 10_000, graceMs: 0 }, 9950, 0],
  ["shortened by the work budget", { leaseMs: 10_000, minWorkBudgetMs: 9500 }, 9500, 450],
]) {
  test(`the grace is ${name}`, async (t) => {
    const { expect, advance, started, end } = await startScope(t, options);
    (await expect("acquire")).grant();
    const { ticket, signal } = await started;
    await advance(signalMs - 50);
    assert.equal(signal.aborted, false);
    await advance(50);
    assert.equal(signal.reason?.reason, "expired");
    assert.deepEqual([Math.round(ticket.remainingMs()), ticket.signal.aborted], [remainingMs, !remainingMs]);
    assert.equal((await end("ignored")).code, "lost");
  });
}

test("the signal is final, but the ticket renews until the work has ended", async (t) => {
  const { expect, expectSilence, advance, started, end } = await startScope(t);
  (await expect("acquire")).grant();
  const { ticket, signal } = await started;
  suspend(27_000);
  await advance(1000);
  assert.equal(signal.aborted, true);
  (await expect("renew")).grant();
  await expectSilence();
  suspend(10_000);
  await advance(1000);
  (await expect("renew")).grant();
  ticket.throwIfEnded();
  const error = await end(Promise.reject(failure));
  assert.deepEqual([error.reason, error.cause], ["expired", failure]);
});

test("with the largest grace, a frozen node does not stop the work", async (t) => {
  const options = { leaseMs: 10_000, graceMs: 5000 };
  const { expect, expectSilence, advance, started, end } = await startScope(t, options);
  (await expect("acquire")).grant();
  const { signal } = await started;
  await advance(3300);
  assert.equal((await expect("renew")).node, "a");
  await advance(1200);
  const repeat = await expect("renew");
  assert.equal(repeat.node, "b");
  repeat.grant();
  await expectSilence();
  await advance(1000);
  assert.equal(signal.aborted, false);
  assert.equal(await end("done"), "done");
});

test("a renewal that is sent in the grace is repeated before the expiry", async (t) => {
  const { expect, expectSilence, advance, started, end } = await startScope(t);
  (await expect("acquire")).grant();
  const { ticket, signal } = await started;
  suspend(27_500);
  await advance(1000);
  assert.equal(signal.aborted, true);
  await expect("renew");
  await advance(1000);
  (await expect("renew")).grant();
  await expectSilence();
  await advance(1000);
  ticket.throwIfEnded();
  assert.equal((await end()).code, "lost");
});

test("without a grace, a late renewal has its whole timeout", async (t) => {
  const { expect, expectSilence, advance, started, end } = await startScope(t, { graceMs: 0 });
  (await expect("acquire")).grant();
  await started;
  suspend(27_500);
  await advance(1000);
  await expect("renew");
  await advance(1200);
  await expectSilence();
  assert.equal(await end("done"), "done");
});

test("a confirmed renewal moves the signal, up to the maximum hold", async (t) => {
  const { expect, expectSilence, advance, started, end } = await startScope(t, { maxHoldMs: 29_000 });
  (await expect("acquire")).grant();
  const { signal } = await started;
  await advance(10_000);
  (await expect("renew")).grant();
  await expectSilence();
  await advance(18_950);
  assert.equal(signal.aborted, false);
  await advance(50);
  assert.equal((await end()).reason, "max_hold");
});

test("work that blocks into the grace and is never signalled has its result", async (t) => {
  const { expect, started, end } = await startScope(t);
  (await expect("acquire")).grant();
  await started;
  suspend(29_000);
  assert.equal(await end("done"), "done");
});

test("a grant that lacks the grace is renewed first", async (t) => {
  const { expect, started, end } = await startScope(t, { minWorkBudgetMs: 20_000 });
  (await expect("acquire")).grant(7n, 22);
  (await expect("renew")).grant();
  assert.ok((await started).ticket.remainingMs() > 29_000);
  assert.equal(await end("done"), "done");
});

test("that renewal does not use up the work budget", async (t) => {
  const { expect, advance, started, end } = await startScope(t, { minWorkBudgetMs: 20_000 });
  (await expect("acquire")).grant(7n, 22.05);
  await expect("renew");
  await advance(1000);
  const { signal } = await started;
  await advance(19_950);
  assert.equal(signal.aborted, false);
  await advance(50);
  assert.equal((await end()).reason, "expired");
});

test("a grant that is already in its grace waits for a slow renewal", async (t) => {
  const { expect, advance, end } = await startScope(t);
  (await expect("acquire")).grant(7n, 2.05);
  const renewal = await expect("renew");
  await advance(1500);
  renewal.grant();
  assert.equal(await end("done"), "done");
});

test("work that would start in its grace is not started", async (t) => {
  const { expect, started, end } = await startScope(t);
  (await expect("acquire")).grant(7n, 2.05);
  (await expect("renew")).grant(7n, 2.05);
  assert.equal((await end()).reason, "expired");
  assert.equal(await Promise.race([started, "not started"]), "not started");
});

test("a leader that was signalled in its grace campaigns again", async (t) => {
  const { client, expect } = await start(t);
  const renewing = latch();
  const campaign = client.campaign("k", { graceMs: 15_000 }, async (signal, { token }) => {
    if (token === 9n) return token;
    suspend(15_000);
    await Promise.all([once(signal, "abort"), renewing]);
  });
  (await Promise.race([campaign, expect("acquire")])).grant(7n);
  renewing.open(await expect("renew"));
  released(await expect("release"));
  (await expect("acquire")).grant(9n);
  released(await expect("release"));
  assert.equal(await campaign, 9n);
});
