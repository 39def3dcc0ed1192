// What the client does when a behaviour in src/undocumented.ts changes. timers.test.js covers the timers.
import assert from "node:assert/strict";
import { PassThrough, Writable } from "node:stream";
import { test } from "node:test";
import { released, start } from "./mock.js";

const NEVER = { number: 0, token: 0, label: "", time: 0 };

/** Starts a job, and responds until its work has started. */
async function startJob({ client, expect }, work) {
  const outcome = client.once("k", 1, work).catch((error) => error);
  (await expect("acquire")).grant();
  (await expect("advance")).respond(200, NEVER);
  return { outcome };
}

test("if pipe leaves no listener, a job that returns its destination fails", async (t) => {
  const mock = await start(t);
  t.mock.method(PassThrough.prototype, "pipe", (destination) => destination);
  const { outcome } = await startJob(mock, () => new PassThrough().pipe(new Writable()));
  released(await mock.expect("release"));
  assert.match((await outcome).message, /an unfinished stream/);
});
