// Checks scoped calls while clients/soak.py restarts the server and breaks holds. Usage: node soak.js CALLS
import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, configFromEnv, LockLostError } from "ticketing-client";
import { collectGarbage } from "./memory.js";
import { sockets, threads } from "./resources.js";

const LEASE_MS = 2000;
/** Covers the modules that Node loads during the run, and V8's type feedback. */
const HEAP_TOLERANCE = 3 << 20;
const REFUSALS = ["locked", "unavailable", "indeterminate", "insufficient_lease"];
const [failure, cancellation] = [new Error("the work failed"), new Error("the caller cancelled")];
const tally = { succeeded: 0, cancelled: 0, failed: 0, lost: 0, refused: 0 };
/** The latest hold of each key. */
const latest = new Map();

async function usage() {
  return { threads: threads().length, sockets: sockets(), heap: await collectGarbage() };
}

/** Returns true if another call was granted the key so long ago that this hold must have ended. */
const isOverdue = (hold) => performance.now() > hold.supersededAt + LEASE_MS;

async function workLong(hold, signal) {
  for (
    const end = performance.now() + (randomInt(2) ? 1.5 * LEASE_MS : Infinity);
    performance.now() < end;
  ) {
    const wasOverdue = isOverdue(hold);
    await sleep(50);
    if (signal.aborted) return;
    assert.ok(!wasOverdue, "work was not signalled after its hold ended");
  }
}

async function call(client) {
  const [key, caller, stage] = [`soak/${randomInt(16)}`, new AbortController(), randomInt(20)];
  const cancel = () => caller.abort(cancellation);
  if (stage === 0) cancel();
  else if (stage < 4) setTimeout(cancel, randomInt(40));
  const options = { waitMs: [0, 20, 3000, Infinity][randomInt(4)], leaseMs: LEASE_MS, signal: caller.signal };
  const hold = { supersededAt: Infinity };
  const work = async (ticket, signal) => {
    Object.assign(hold, { token: ticket.token, signal });
    const other = latest.get(key);
    if (other) (other.token < hold.token ? other : hold).supersededAt = performance.now();
    if (hold.supersededAt === Infinity) latest.set(key, hold);
    if (stage === 4) cancel();
    await (randomInt(200) === 0 ? workLong(hold, signal) : sleep(randomInt(3)));
    hold.isLost = isOverdue(hold) || ticket.remainingMs() === 0;
    assert.ok(signal.aborted || !(hold.isLost || caller.signal.aborted), "work was not signalled");
    if (signal.aborted || randomInt(10) === 0) hold.error = signal.aborted ? signal.reason : failure;
    if (hold.error) throw hold.error;
  };
  const error = await client.withLock(key, options, work).catch((error) => error);
  assert.ok(!hold.signal || hold.signal.aborted, "stragglers were not signalled");
  if (error instanceof LockLostError) {
    assert.ok(
      error === hold.error || error.cause === hold.error,
      error.cause ?? "a loss hid the work's error",
    );
    return "lost";
  }
  assert.ok(!hold.isLost, "a loss was not reported");
  if (hold.signal) assert.equal(error, hold.error);
  if (error === undefined) return "succeeded";
  if (error === cancellation) return "cancelled";
  if (error === failure) return "failed";
  assert.ok(REFUSALS.includes(error.code), error);
  return "refused";
}

const before = await usage();
const client = new Client({ ...configFromEnv(), onWarning() {} });
let left = Number(process.argv[2]);
await Promise.all(
  Array.from({ length: 32 }, async () => {
    while (left-- > 0) tally[await call(client)]++;
  }),
);
console.log("idle");
await once(process.stdin, "data");
process.stdin.destroy();
await client.close();
// The standby's thread ends a second after the client.
await sleep(3000);

const after = await usage();
const summary = JSON.stringify({ ...tally, before, after });
assert.ok(
  tally.succeeded && tally.cancelled && tally.failed && tally.lost,
  `a result is missing: ${summary}`,
);
assert.ok(after.threads <= before.threads && after.sockets <= before.sockets, `leak: ${summary}`);
assert.ok(after.heap <= before.heap + HEAP_TOLERANCE, `memory leak: ${summary}`);
assert.ok(!process.getActiveResourcesInfo().includes("Timeout"), "a timer is still running");
console.log(summary);
