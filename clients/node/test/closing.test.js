// Locks that outlast the close of their client. The client runs under the command in RUNTIME.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { FORMS, keysOf } from "./forms.js";
import { latch, released, start } from "./mock.js";
import { DUE, HEALTHY, runtime, scenariosOf, serve, withoutWorkers } from "./scenario.js";

const run = scenariosOf("closing-worker.js");
const runForms = scenariosOf("forms-worker.js");
const NEEDS_PROC = { skip: process.platform !== "linux", timeout: 120_000 };
const RENEWS = "each lock renews until it is released, so release even a lost ticket";
const stillHolds = (keys, advice = RENEWS) =>
  `the client has closed, but still holds ${keys.map((key) => `"${key}"`).join(", ")}; ${advice}`;
const lost = (key, cause) => `the closed client has lost its lock on "${key}": ${cause}`;
const STILL_HOLDS = `warning: ${stillHolds(["k"])}`;
const LOST = `warning: ${lost("k", "")}`;
const losses = (lines) =>
  lines.filter((line) => line.startsWith(LOST)).map((line) => line.slice(LOST.length));

/** Leaves each renewal due again immediately, and lets the work return after `count` of them. */
function renewals(count, unblock) {
  let seen = 0;
  return ({ grant }) => {
    grant(7n, DUE);
    if (++seen === count) unblock();
  };
}

/** With a lease of 250 s, the next renewal is due immediately. */
const briefly = ({ grant }) => grant(7n, 165);
const fully = ({ grant }) => grant();
const disconnect = ({ socket }) => socket.destroy();
const badGateway = ({ send }) => send(502, "");

/** `replies` are those to the renewals of each key, and the last one repeats. forms-worker.js has the endings. */
const SITUATIONS = {
  "a close": { ending: "prompt", replies: [briefly, briefly] },
  "a close with a short outage": { ending: "late", replies: [disconnect, badGateway, briefly, fully] },
  "a late release": { ending: "late", replies: [fully] },
  "a maximum hold": {
    ending: "afterLoss",
    replies: [briefly],
    maxHoldMs: 252_000,
    cause: "the maximum hold was reached",
  },
  "an exit without a release": { ending: "never", replies: [briefly] },
};

/** Resolves once the client has read what was sent on a connection, because it then closes its own side. */
function untilRead(socket) {
  if (socket.destroyed) return undefined;
  return new Promise((resolve) => socket.on("close", resolve).end());
}

/** Runs all forms in one process. Returns its lines, and the operations that the server has received. */
async function play(t, { ending, replies, maxHoldMs }) {
  const mock = await start(t);
  // An exit during a job changes the exit code.
  const code = ending === "never" ? 82 : 0;
  const options = { leaseMs: 250_000, maxHoldMs };
  const { output, unblock } = runForms(t, ending, { urls: mock.urls }, options, { code });
  const pending = new Map(Object.keys(FORMS).map((key) => [key, [...replies]]));
  async function renew(request) {
    const { key } = request.body;
    const left = pending.get(key);
    const reply = left?.shift() ?? replies.at(-1);
    reply(request);
    if (left?.length !== 0) return;
    await untilRead(request.socket);
    pending.delete(key);
    if (pending.size === 0) unblock();
  }
  const advance = ({ body, respond }) => respond(200, { number: body.number, token: 7 });
  const seen = serve(mock, { acquire: fully, advance, renew, release: released });
  return { lines: await output, seen };
}

function checkForm(name, { ending, cause }, { lines, seen }) {
  const isReleased = ending !== "never";
  const warning = stillHolds(keysOf(name));
  const expected = ["ticket closed 0", warning];
  if (cause) expected.push(lost(name, cause));
  if (isReleased) expected.push(`outcome ${FORMS[name].outcome}`);
  const prefix = `${name}: `;
  const own = lines.filter((line) => line.startsWith(prefix)).map((line) => line.slice(prefix.length));
  // A slow machine causes retries, and decides whether prompt work outlasts the close.
  const isIncidental = (line) =>
    /^(retrying renew|the process is exiting)/.test(line) || (ending === "prompt" && line === warning);
  const essential = (all) => all.filter((line) => !isIncidental(line));
  assert.deepEqual(essential(own), essential(expected));
  const operations = seen.filter(({ body }) => body.key === name).map(({ op }) => op);
  assert.deepEqual([operations.includes("renew"), operations.includes("release")], [true, isReleased]);
}

describe("after a close", { concurrency: 4, timeout: 120_000 }, () => {
  for (const [title, situation] of Object.entries(SITUATIONS)) {
    test(`every form of lock renews until its end: ${title}`, async (t) => {
      const result = await play(t, situation);
      for (const name of Object.keys(FORMS)) await t.test(name, () => checkForm(name, situation, result));
    });
  }

  for (const [scenario, expected] of [
    ["synchronous", ["closed"]],
    ["polling", ["0 ms remain", "closed"]],
  ]) {
    test(`work keeps its lock until it returns: ${scenario}`, async (t) => {
      const mock = await start(t);
      const { output, unblock } = run(t, scenario, { urls: mock.urls });
      // The first renewal is due after the close.
      const acquire = ({ grant }) => grant(7n, 21);
      const seen = serve(mock, { acquire, renew: renewals(2, unblock), release: released });
      // On a slow machine, the close returns before the work.
      const results = (await output).filter((line) => line !== STILL_HOLDS);
      assert.deepEqual(results, expected);
      assert.deepEqual(new Set(seen.map(({ op }) => op)), new Set(["acquire", "renew", "release"]));
    });
  }

  test("the connection of the renewal ends with the hold", async (t) => {
    const mock = await start(t);
    mock.server.keepAliveTimeout = 0;
    const { output, unblock } = run(t, "bareTicket", { urls: mock.urls });
    const disconnected = latch();
    function renew({ grant, socket }) {
      socket.on("close", disconnected.open);
      grant();
      unblock();
    }
    // The process cannot exit, and close its sockets that way, before it has this response.
    const release = (request) => disconnected.then(() => released(request));
    serve(mock, { ...HEALTHY, renew, release });
    assert.equal((await output).at(-1), "released");
  });

  test("without a worker thread, the warning promises no renewal", {
    skip: Boolean(process.env.RUNTIME),
  }, async (t) => {
    const mock = await start(t);
    const { output, unblock } = run(t, "bareTicket", { urls: mock.urls }, {}, withoutWorkers());
    unblock();
    const seen = serve(mock, HEALTHY);
    const advice =
      "no worker thread renews these locks, so each expires with its lease unless it is released";
    assert.deepEqual((await output).slice(1), [`warning: ${stillHolds(["k"], advice)}`, "released"]);
    assert.deepEqual(new Set(seen.map(({ op }) => op)), new Set(["acquire", "release"]));
  });

  test("work that hangs does not keep the process running while the server is frozen", async (t) => {
    const mock = await start(t);
    // The hold outlasts the test's timeout.
    const { output } = run(t, "hanging", { urls: mock.urls }, { leaseMs: 250_000 });
    const seen = serve(mock, { acquire: ({ grant }) => grant(7n, 168) });
    assert.equal((await output).at(-1), "succeeded");
    assert.deepEqual(new Set(seen.map(({ op }) => op)), new Set(["acquire", "renew"]));
  });

  for (const scenario of ["idleWithoutLock", "idleWithTicket", "idleWithWork"]) {
    test(`calls with nothing to do leave nothing on the event loop: ${scenario}`, async (t) => {
      const mock = await start(t);
      const { output } = run(t, scenario, { urls: mock.urls });
      serve(mock, HEALTHY);
      const results = (await output).filter((line) => line !== STILL_HOLDS);
      assert.deepEqual(results, ["succeeded", "beforeExit"]);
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

test("a thousand clients that release after their close leak no thread or socket", NEEDS_PROC, async (t) => {
  const mock = await start(t);
  mock.server.keepAliveTimeout = 0;
  const { output } = run(t, "cycles", { urls: mock.urls });
  serve(mock, HEALTHY);
  const lines = await output;
  assert.equal(lines.filter((line) => line === STILL_HOLDS).length, 1000);
  assert.equal(lines.at(-1), "succeeded");
});
