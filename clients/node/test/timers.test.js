// An application's tests use fake timers. Each case has its own process, because the time of loading matters.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { released, start } from "./mock.js";

/** Runs a script that has `mock` and `connect`, and resolves once it has succeeded. */
async function run(t, urls, script) {
  const program = `const { mock } = require("node:test");
    const connect = () => new (require("ticketing-client").Client)({ urls: ${JSON.stringify(urls)} });
    process.exitCode = 1;
    (async () => { ${script} })().then(() => process.exit(0));`;
  const child = spawn(process.execPath, ["--no-warnings", "--eval", program], { stdio: [0, "ignore", 2] });
  t.after(() => child.kill());
  assert.deepEqual(await once(child, "exit"), [0, null]);
}

for (const [name, setUp] of [
  ["before", "const client = connect(); mock.timers.enable();"],
  ["under", "mock.timers.enable(); const client = connect();"],
]) {
  test(`a client that was loaded ${name} fake timers works after them`, async (t) => {
    const { urls, receive } = await start(t);
    const script = `${setUp}
      const early = client.acquire("early", { waitMs: Infinity });
      mock.timers.reset();
      await Promise.all([early, client.acquire("late", { waitMs: Infinity })]);`;
    const serve = async () => {
      for (const operation of (await receive()).operations) operation.grant();
    };
    await Promise.all([run(t, urls, script), serve()]);
  });
}

test("under fake timers that look real, a ticket expires and says so", async (t) => {
  const { urls, expect } = await start(t);
  const script = `const assert = require("node:assert");
    let fakes = 0;
    globalThis.setTimeout = function setTimeout() { fakes++; };
    const ticket = await connect().acquire("k");
    assert.ok(fakes > 0);
    const later = performance.now() + 30_000;
    performance.now = () => later;
    Date.now = () => Math.round(performance.timeOrigin + later);
    assert.throws(() => ticket.throwIfEnded(), { reason: "expired" });
    await connect().holders("sentinel");`;
  const serve = async () => {
    (await expect("acquire")).grant();
    (await expect("watch")).respond(200, { version: "1", holders: [] });
  };
  await Promise.all([run(t, urls, script), serve()]);
});

test("a ticket renews while and after timers and clocks are fake", async (t) => {
  const { urls, expect } = await start(t);
  const script = `const client = connect();
    const real = performance;
    mock.timers.enable();
    globalThis.performance = { now: () => 1e9 };
    const ticket = await client.acquire("k");
    mock.timers.reset();
    globalThis.performance = real;
    require("node:assert").ok(ticket.remainingMs() < 21_000);
    await require("node:events").once(ticket.signal, "abort");
    await ticket.release();`;
  const serve = async () => {
    (await expect("acquire")).grant(7n, 21);
    (await expect("renew")).refuse(409, "not_held");
    released(await expect("release"));
  };
  await Promise.all([run(t, urls, script), serve()]);
});
