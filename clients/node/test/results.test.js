import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { simulateTime, suspend } from "./clock.js";
import { released, start } from "./mock.js";

const OLD = { number: 4, token: 3, label: "", time: 0 };
const DUE = { ...OLD, due: 0, started: false, failure: null };
const RECORDED = { ...DUE, number: 5, token: 7 };
const settled = (promise) => promise.catch((error) => ({ error }));

/** Starts a mock whose `run` starts number 5, grants its lock and responds to the read. */
async function startJobs(t) {
  const warnings = [];
  const mock = await start(t, { onWarning: (message) => warnings.push(message) });
  async function run(options, work, checkpoint = DUE) {
    const outcome = settled(mock.client.once("k", 5, options, work));
    (await mock.expect("acquire")).grant();
    const read = await mock.expect("advance");
    assert.deepEqual(Object.keys(read.body).sort(), ["key", "number", "request_id", "time", "token"]);
    read.respond(200, checkpoint);
    return async () => {
      released(await mock.expect("release"));
      return outcome;
    };
  }
  async function expectReport(result, reason, checkpoint) {
    const { body, respond } = await mock.expect("advance");
    assert.deepEqual([body.number, body.result, body.reason], [5, result, reason]);
    respond(200, checkpoint);
    return body;
  }
  return { ...mock, warnings, run, expectReport };
}

test("a failure is reported by its class before the release", async (t) => {
  const { run, expectReport, warnings } = await startJobs(t);
  const long = `x${"é".repeat(70)}`;
  const classes = { [long]: class extends Error {} };
  for (const [error, reason] of [
    [new RangeError("hunter2"), "RangeError"],
    [Object.assign(new Error(), { name: "hunter2" }), "Error"],
    [{ constructor: { name: "hunter2" } }, "Object"],
    ["hunter2", "String"],
    [undefined, "undefined"],
    [new classes[long](), long.slice(0, 64)],
  ]) {
    const finish = await run({}, () => {
      throw error;
    });
    await expectReport("failure", reason, DUE);
    assert.deepEqual(await finish(), { error });
  }
  assert.deepEqual([warnings, process.listeners("exit").filter(({ name }) => name === "onExit")], [[], []]);
});

test("stopped work is a failure", async (t) => {
  const { client, run, expectReport } = await startJobs(t);
  const controller = new AbortController();
  for (const [options, work, code] of [
    [{ signal: controller.signal }, () => controller.abort({ code: "own" }), "own"],
    [{ maxHoldMs: 20_000 }, () => suspend(20_000), "unrecorded"],
    [
      {},
      (_, signal) => Promise.all([once(signal, "abort"), void client.close()]),

      "unrecorded",
    ],
  ]) {
    const finish = await run(options, work);
    await expectReport("failure", "stopped", DUE);
    assert.equal((await finish()).error.code, code);
  }
});

test("hanging work is reported at its maximum hold", async (t) => {
  const { run, expectReport } = await startJobs(t);
  const advance = simulateTime();
  let onStart;
  const started = new Promise((resolve) => {
    onStart = resolve;
  });
  const finish = await run({ maxHoldMs: 1000 }, () => new Promise(onStart));
  const endWork = await started;
  await advance(1000);
  await expectReport("failure", "stopped", DUE);
  endWork();
  assert.equal((await finish()).error.code, "unrecorded");
});

test("an unanswered report warns after 5 s and changes no result", async (t) => {
  const { run, expect, expectReport, warnings } = await startJobs(t);
  const advance = simulateTime();
  const error = new Error();
  for (const [name, work] of Object.entries({ failure: () => Promise.reject(error), success: () => 1 })) {
    // The maximum hold passes during the report.
    const finish = await run({ atMostOnce: true, maxHoldMs: 1000 }, work);
    await expectReport("start", undefined, RECORDED);
    for (const ms of [2000, 2000, 1000]) {
      await expect("advance");
      await advance(ms);
    }
    const outcome = await finish();
    assert.equal(outcome.error ?? outcome.status, name === "failure" ? error : "ran");
    assert.match(warnings.at(-1), new RegExp(`^the ${name} of number 5 of 'k' may not be recorded`));
  }
});

test("every report counts its due time from now", async (t) => {
  const { run, expect, expectReport } = await startJobs(t);
  for (const atMostOnce of [false, true]) {
    const finish = await run({ atMostOnce, expectNextMs: 3_600_000 }, () => suspend(3000));
    const read = await expect("advance");
    assert.equal(read.body.number, 0);
    read.respond(200, DUE);
    const reports = [read.body];
    if (atMostOnce) reports.push(await expectReport("start", undefined, RECORDED));
    reports.push(await expectReport(undefined, undefined, RECORDED));
    assert.equal((await finish()).status, "ran");
    for (const { time, due } of reports) assert.equal(due, time + 3600);
    if (atMostOnce) assert.ok(reports[2].time >= reports[1].time + 3);
  }
});

test("expectNextMs is unsupported on an old server, before the work starts", async (t) => {
  const { run } = await startJobs(t);
  const finish = await run({ expectNextMs: 1000 }, assert.fail, OLD);
  assert.equal((await finish()).error.code, "unsupported");
});

test("only an exact repeat is silent", async (t) => {
  const { run, warnings } = await startJobs(t);
  for (const number of [5, 9]) {
    const finish = await run({}, assert.fail, { ...OLD, number });
    assert.equal((await finish()).status, "already_done");
  }
  assert.deepEqual(warnings, ["number 5 of 'k' is skipped, because the higher number 9 is recorded"]);
});
