// What the client does when a behaviour in src/undocumented.ts changes. timers.test.js covers the timers.
import assert from "node:assert/strict";
import http from "node:http";
import { PassThrough, Writable } from "node:stream";
import { test } from "node:test";
import undocumented from "../dist/cjs/undocumented.js";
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

test("if a request's agent and failure are unknown, its acquire is cancelled", async (t) => {
  const { client, expect } = await start(t);
  t.mock.method(undocumented, "agentOf", () => undefined);
  const agent = new http.Agent();
  agent.createConnection = (_, done) => done(Object.assign(new Error("no socket"), { code: "Renamed" }));
  const { request } = http;
  t.mock.method(http, "request", (options) => request({ ...options, agent }), { times: 1 });
  const refused = assert.rejects(client.acquire("k"), { code: "auth" });
  (await expect("acquire")).refuse(403, "forbidden");
  (await expect("cancel")).respond(200, { cancelled: "nothing" });
  await refused;
});

test("if the runtime silently resends a release, the call reports a loss", async (t) => {
  const { client, expect } = await start(t);
  const lost = assert.rejects(
    client.withLock("k", () => {}),
    { reason: "not_held" },
  );
  (await expect("acquire")).grant();
  // The client sees only the response to the second copy.
  (await expect("release")).respond(200, { released: false });
  await lost;
});
