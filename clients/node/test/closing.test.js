// Work that outlasts the close of its client. The client runs under the command in RUNTIME.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { latch, released, start } from "./mock.js";
import { DUE, HEALTHY, runtime, scenariosOf, serve } from "./scenario.js";

const run = scenariosOf("closing-worker.js");
const STILL_RUNNING = /^warning: .*still running under "k"/;
const LOST = 'warning: work that is still running after the close has lost its lock on "k": ';
const losses = (lines) =>
  lines.filter((line) => line.startsWith(LOST)).map((line) => line.slice(LOST.length));
const advance = ({ respond }) => respond(200, { number: 0, token: 0 });

/** Leaves each renewal due again immediately, and lets the work return after `count` of them. */
function renewals(count, unblock) {
  let seen = 0;
  return ({ grant }) => {
    grant(7n, DUE);
    if (++seen === count) unblock();
  };
}

describe("after a close", { concurrency: 4, timeout: 120_000 }, () => {
  for (const [scenario, expected] of [
    ["withLock", ["closed"]],
    ["campaign", ["closed"]],
    ["job", ["unrecorded"]],
    ["synchronous", ["closed"]],
    ["polling", ["0 ms remain", "closed"]],
    ["besideBareTicket", ["closed"]],
  ]) {
    test(`only running work keeps its lock, until it returns: ${scenario}`, async (t) => {
      const mock = await start(t);
      const { output, unblock } = run(t, scenario, { urls: mock.urls });
      // The first renewal is due after the close.
      const acquire = ({ grant }) => grant(7n, 21);
      const seen = serve(mock, { acquire, advance, renew: renewals(2, unblock), release: released });
      // On a slow machine, the close returns before the work.
      const results = (await output).filter((line) => !STILL_RUNNING.test(line));
      assert.deepEqual(results, expected);
      const later = seen.filter(({ op }) => op === "renew" || op === "release");
      assert.deepEqual(
        new Set(later.map(({ op, body }) => `${op} ${body.key}`)),
        new Set(["renew k", "release k"]),
      );
    });
  }

  test("the renewal outlasts the close and an outage, and its connection ends with the hold", async (t) => {
    const mock = await start(t);
    mock.server.keepAliveTimeout = 0;
    const { output, unblock } = run(t, "afterClose", { urls: mock.urls });
    // The close returns after 5 s, and the renewal is due after 6 s.
    (await mock.expect("acquire")).grant(7n, 26);
    (await mock.expect("renew")).socket.destroy();
    (await mock.expect("renew")).send(502, "");
    (await mock.expect("renew")).grant(7n, DUE);
    const { grant, socket } = await mock.expect("renew");
    const disconnected = latch();
    socket.on("close", disconnected.open);
    grant();
    unblock();
    const release = await mock.expect("release");
    await disconnected;
    released(release);
    serve(mock, HEALTHY);
    const lines = await output;
    assert.deepEqual([lines.filter((line) => STILL_RUNNING.test(line)).length, lines.at(-1)], [1, "closed"]);
  });

  for (const [server, renew] of [
    ["responds", ({ grant }) => grant(7n, 160)],
    ["is frozen", () => {}],
  ]) {
    test(`work that hangs does not keep the process running while the server ${server}`, async (t) => {
      const mock = await start(t);
      // The hold outlasts the test's timeout.
      const { output } = run(t, "hanging", { urls: mock.urls }, { leaseMs: 250_000 });
      const seen = serve(mock, { acquire: ({ grant }) => grant(7n, 168), renew });
      assert.equal((await output).at(-1), "succeeded");
      assert.deepEqual(new Set(seen.map(({ op }) => op)), new Set(["acquire", "renew"]));
    });
  }

  for (const [scenario, cause, options, renew] of [
    ["untilLoss", "the server no longer has the hold", {}, ({ refuse }) => refuse(409, "not_held")],
    ["untilLoss", "no renewal was confirmed in time", {}, () => {}],
    ["untilLoss", "the maximum hold was reached", { maxHoldMs: 4000 }, ({ grant }) => grant(7n, 5)],
    ["overrunning", "the maximum hold was reached", { maxHoldMs: 2000 }, () => {}],
  ]) {
    test(`one warning reveals that ${cause}: ${scenario}`, async (t) => {
      const mock = await start(t);
      const { output } = run(t, scenario, { urls: mock.urls }, { leaseMs: 9000, ...options });
      serve(mock, { acquire: ({ grant }) => grant(7n, 7), renew, release: released });
      assert.deepEqual(losses(await output), [cause]);
    });
  }

  const skip = process.platform !== "linux" || runtime === "bun";
  for (const [cause, options, renew] of [
    ["a break", { leaseMs: 9000 }, ({ refuse }) => refuse(409, "not_held")],
    ["the maximum hold", { leaseMs: 9000, maxHoldMs: 4000 }, ({ grant }) => grant(7n, 5)],
  ]) {
    test(`${cause} ends the renewal and the thread, although the work hangs`, { skip }, async (t) => {
      const mock = await start(t);
      const { output } = run(t, "untilThreadEnds", { urls: mock.urls }, options);
      serve(mock, { acquire: ({ grant }) => grant(7n, 6.5), renew });
      assert.equal((await output).at(-1), "succeeded");
    });
  }
});
