// Errors in the timers of a ticket.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Call } from "../dist/cjs/call.js";
import { Standby } from "../dist/cjs/standby.js";
import { platform, Timer } from "../dist/cjs/timer.js";
import { simulateTime, stopSimulation } from "./clock.js";
import { latch, released, start } from "./mock.js";

const failure = new Error("injected by a test");

function fail() {
  throw failure;
}

test("a ticket is renewed after an error in its timer", async (t) => {
  // Its messages would also meet the failing clock.
  t.mock.method(Standby.prototype, "start", () => {});
  const warnings = [];
  const { hold, expect } = await start(t, { onWarning: (message) => warnings.push(message) });
  const advance = simulateTime(50);
  const ticket = await hold();
  await advance(9000);
  const clock = t.mock.method(Date, "now", fail);
  await advance(2000);
  clock.mock.restore();
  await advance(100);
  (await expect("renew")).grant();
  assert.equal(ticket.signal.aborted, false);
  assert.deepEqual(warnings, [`retrying the timer of a ticket: ${failure}`]);
});

test("work is signalled at its grace if no renewal can start", async (t) => {
  const { client, expect } = await start(t);
  const advance = simulateTime(50);
  const started = latch();
  const finish = latch();
  const outcome = client.withLock("k", {}, (_, signal) => {
    started.open(signal);
    return finish;
  });
  (await expect("acquire")).grant();
  const signal = await started;
  const call = t.mock.method(Call.prototype, "start", fail);
  await advance(26_900);
  assert.equal(signal.aborted, false);
  await advance(100);
  assert.equal(signal.reason?.reason, "expired");
  assert.ok(call.mock.callCount() > 1 && call.mock.callCount() < 400);
  call.mock.restore();
  finish.open();
  released(await expect("release"));
  await assert.rejects(outcome, { reason: "expired" });
});

test("an error in one timer reaches the runtime, and does not skip the others of its slot", async (t) => {
  t.after(stopSimulation);
  const advance = simulateTime(50);
  const immediate = t.mock.method(platform, "setImmediate", () => {});
  const other = t.mock.fn();
  new Timer(50, fail);
  new Timer(50, other);
  await advance(50);
  assert.equal(other.mock.callCount(), 1);
  assert.throws(immediate.mock.calls[0].arguments[0], failure);
});
