// The runtime timers behind the client's own.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Client } from "ticketing-client";
import { platform, Timer } from "../dist/cjs/timer.js";
import { simulateTime, stopSimulation } from "./clock.js";

/** Simulates time, and counts the runtime timers that were started and those that were cleared. */
function observe(t) {
  t.after(stopSimulation);
  const advance = simulateTime(50);
  const started = t.mock.method(platform, "setTimeout");
  const cleared = t.mock.method(platform, "clearTimeout");
  return { advance, counts: () => [started.mock.callCount(), cleared.mock.callCount()] };
}

test("consecutive timers share a runtime timer, which is cleared once the client is idle", async (t) => {
  const { counts } = observe(t);
  for (let call = 0; call < 3; call++) new Timer(1000, assert.fail).cancel();
  assert.deepEqual(counts(), [1, 0]);
  await setImmediate();
  assert.deepEqual(counts(), [1, 1]);
});

test("a reused runtime timer fires, and the spare ones are cleared after the last timer", async (t) => {
  const { advance, counts } = observe(t);
  const callback = t.mock.fn();
  for (const ms of [100, 60_000]) new Timer(ms, assert.fail).cancel();
  new Timer(100, callback);
  await advance(50);
  assert.deepEqual(counts(), [2, 0]);
  await advance(50);
  assert.deepEqual([callback.mock.callCount(), counts()], [1, [2, 1]]);
});

test("only a few runtime timers are spare, and none after a close", async (t) => {
  const { counts } = observe(t);
  for (let count = 1; count <= 100; count++) new Timer(1000 * count, assert.fail).cancel();
  assert.deepEqual(counts(), [100, 92]);
  await new Client({ urls: ["http://127.0.0.1"] }).close();
  const [started, cleared] = counts();
  assert.equal(cleared, started);
});
