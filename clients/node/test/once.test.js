import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { hostname } from "node:os";
import { PassThrough, Readable, Writable } from "node:stream";
import { test } from "node:test";
import { Period } from "../dist/period.js";
import { offsets, simulateTime, suspend } from "./clock.js";
import { latch, released, start } from "./mock.js";

const HOUR_MS = 3_600_000;
const NEVER = { number: 0, token: 0, label: "", time: 0 };
const failure = new Error("disk full");
const settled = (promise) => promise.catch((error) => error);

/** Starts a mock whose `open` grants the lock, and responds to the read of the checkpoint. */
async function startJobs(t) {
  const mock = await start(t);
  async function open(checkpoint = NEVER) {
    const acquire = await mock.expect("acquire");
    acquire.grant();
    const read = await mock.expect("advance");
    const { request_id } = acquire.body;
    assert.deepEqual(read.body, { key: "k", token: "7", request_id, number: 0, time: 0 });
    read.respond(200, checkpoint);
    return acquire.body;
  }
  const release = async () => released(await mock.expect("release"));
  return { ...mock, open, release };
}

function confirm({ body: { number, time }, respond }) {
  const checkpoint = { number, token: 7, label: "host", time };
  respond(200, checkpoint);
  return checkpoint;
}

function setClock(t, ms) {
  offsets.wall += ms - Date.now();
  t.after(() => Object.assign(offsets, { wall: offsets.uptime }));
}

function setLocalZone(t, zone) {
  process.env.TZ = zone;
  t.after(() => delete process.env.TZ);
}

test("periods match the vectors, whatever the local zone", (t) => {
  const text = readFileSync(new URL("../../../conformance/vectors/periods.txt", import.meta.url), "utf8");
  setLocalZone(t, "Pacific/Chatham");
  for (const line of text.match(/^[^#\n].*/gm)) {
    const [name, seconds, zone, clock, number, limit] = line.split(" ");
    const periods = [new Period(seconds * 1000, zone)];
    if (seconds <= 3600) periods.push(new Period(seconds * 1000));
    else assert.throws(() => new Period(seconds * 1000), { code: "invalid" }, name);
    for (const period of periods) {
      assert.deepEqual([period.numberAt(+clock), period.limitAt(+clock)], [+number, +limit], name);
    }
  }
});

test("a period of over an hour without a zone is refused before any request", async (t) => {
  const { client, expectSilence } = await start(t);
  setLocalZone(t, "UTC");
  const message = /needs a time zone: pass zone, the same on every host.*existing job.*new job/;
  await assert.rejects(client.oncePer("k", HOUR_MS + 1000, assert.fail), { code: "invalid", message });
  await expectSilence();
});

test("a job keeps the checkpoint of 0.2.0 if it passes the zone that its hosts used", async (t) => {
  const { client, open, release } = await startJobs(t);
  setLocalZone(t, "America/New_York");
  // Version 0.2.0 gives this number to a daily job without a zone, at this time and with TZ=Europe/Berlin.
  const [number, at] = [1_782_950_400, new Date("2026-07-01T22:30:00Z")];
  setClock(t, at.getTime());
  const pending = client.oncePer("k", 24 * HOUR_MS, { zone: "Europe/Berlin" }, assert.fail);
  await open({ ...NEVER, number });
  await release();
  const result = await pending;
  assert.deepEqual([result.status, result.number], ["already_done", number]);
});

test("five hosts start an hourly job 0 to 10 minutes late: one run", async (t) => {
  const hour = Date.UTC(2026, 2, 2, 10);
  const statuses = [];
  let stored = NEVER;
  for (const minutes of [0, 1, 4, 7, 10]) {
    const { client, expect, open, release } = await startJobs(t);
    setClock(t, hour + minutes * 60_000);
    const pending = client.oncePer("k", HOUR_MS, () => statuses.push("work"));
    await open(stored);
    if (stored === NEVER) stored = confirm(await expect("advance"));
    await release();
    const { status, number } = await pending;
    statuses.push(status);
    assert.equal(number, hour / 1000);
  }
  assert.deepEqual(statuses, ["work", "ran", ...Array(4).fill("already_done")]);
});

test("a confirmed record survives a lost reply, a cancellation and a failed release", async (t) => {
  const { client, expect, open } = await startJobs(t);
  const controller = new AbortController();
  const pending = client.once("k", 42, { signal: controller.signal }, () => "value");
  assert.equal((await open()).label, `${hostname()} pid ${process.pid}`);
  const lost = await expect("advance");
  controller.abort();
  lost.socket.destroy();
  const repeat = await expect("advance");
  assert.deepEqual([repeat.node, repeat.body], ["b", lost.body]);
  const time = new Date(confirm(repeat).time * 1000);
  (await expect("release")).respond(200, { released: false });
  const checkpoint = { number: 42, token: 7n, label: "host", time };
  assert.deepEqual(await pending, { status: "ran", number: 42, checkpoint, value: "value" });
  assert.equal(JSON.parse(JSON.stringify(await pending)).checkpoint.token, "7");
});

test("a higher number supersedes a lower one", async (t) => {
  const { client, open, release } = await startJobs(t);
  const pending = client.once("k", 3, assert.fail);
  await open({ ...NEVER, number: 2 ** 53 - 1 });
  await release();
  const checkpoint = { number: 2 ** 53 - 1, token: 0n, label: "", time: undefined };
  assert.deepEqual(await pending, { status: "already_done", number: 3, checkpoint });
});

test("only the job's own lock means that it runs elsewhere", async (t) => {
  const { client, expect, open, release } = await startJobs(t);
  const blocker = { key: "k", label: "other" };
  const pending = client.once("k", 1, assert.fail);
  (await expect("acquire")).refuse(409, "locked", { blocker });
  assert.deepEqual(await pending, { status: "running_elsewhere", number: 1, blocker });
  const nested = settled(client.once("k", 1, () => client.acquire("inner")));
  await open();
  (await expect("acquire")).refuse(409, "locked");
  await release();
  assert.equal((await nested).code, "locked");
});

test("work that fails, is cancelled or outlives its lock is not recorded", async (t) => {
  const { client, open, release } = await startJobs(t);
  const controller = new AbortController();
  for (const [work, expected] of [
    [() => Promise.reject(failure), failure],
    [() => suspend(31_000), { code: "unrecorded", message: /lock lost/ }],
    [(ticket) => ticket.release(), { code: "unrecorded", message: /released/ }],
    [() => controller.abort(failure), failure],
  ]) {
    const failed = assert.rejects(client.once("k", 1, { signal: controller.signal }, work), expected);
    await open();
    await release();
    await failed;
  }
});

test("a refused record is unrecorded", async (t) => {
  const { client, expect, open } = await startJobs(t);
  const pending = settled(client.once("k", 1, String));
  await open();
  (await expect("advance")).refuse(409, "not_held");
  (await expect("release")).respond(200, { released: false });
  const { code, cause } = await pending;
  assert.deepEqual([code, cause.reason], ["unrecorded", "not_held"]);
});

test("lazy work is refused, and not recorded", async (t) => {
  const { client, open, release } = await startJobs(t);
  function* steps() {
    yield assert.fail();
  }
  async function* asyncSteps() {
    yield assert.fail();
  }
  for (const work of [steps, asyncSteps])
    await assert.rejects(client.once("k", 1, work), { code: "invalid" });
  const piped = () => new PassThrough().pipe(new PassThrough()).resume();
  const copying = () => new PassThrough().pipe(new Writable());
  const streams = [() => new PassThrough(), piped, copying, () => new ReadableStream()];
  for (const create of [steps, asyncSteps, ...streams]) {
    const failed = assert.rejects(
      client.once("k", 1, async () => create()),
      { code: "invalid", message: /without the lock/ },
    );
    await open();
    await release();
    await failed;
  }
});

test("a job may return a writable, a logger or a stream that has ended", async (t) => {
  const { client, expect, open, release } = await startJobs(t);
  // A logger of winston is a transform that is piped to its outputs.
  const logger = new PassThrough().resume();
  const ended = Readable.from([]);
  await ended.toArray();
  const closed = new ReadableStream({ start: (controller) => controller.close() });
  for (const value of [new Writable(), logger, ended, closed]) {
    const result = client.once("k", 1, () => value);
    await open();
    (await expect("advance")).respond(200, { number: 1, token: 7 });
    await release();
    assert.equal((await result).value, value);
  }
});

test("a job that was signalled in its grace is not recorded", async (t) => {
  const { client, expect, open, release } = await startJobs(t);
  const renewing = latch();
  const work = async (ticket, signal) => {
    suspend(20_000);
    await Promise.all([once(signal, "abort"), renewing]);
    ticket.throwIfEnded();
  };
  const failed = assert.rejects(client.once("k", 1, { graceMs: 15_000 }, work), {
    code: "unrecorded",
    message: /no renewal/,
  });
  await open();
  renewing.open(await expect("renew"));
  await release();
  await failed;
});

test("a job does not start in its grace", async (t) => {
  const { client, expect, release } = await startJobs(t);
  const failed = assert.rejects(client.once("k", 1, assert.fail), { code: "lost", reason: "expired" });
  (await expect("acquire")).grant();
  const read = await expect("advance");
  suspend(27_000);
  read.respond(200, NEVER);
  await release();
  await failed;
});

test("recording may use the grace", async (t) => {
  const { client, expect, open, release } = await startJobs(t);
  const advance = simulateTime();
  const pending = client.once("k", 1, { graceMs: 15_000 }, () => suspend(16_000));
  await open();
  const record = await expect("advance");
  await advance(1000);
  await expect("renew");
  confirm(record);
  await release();
  assert.equal((await pending).status, "ran");
});

test("an advance is repeated for at most a minute", async (t) => {
  const { client, expect, open, release } = await startJobs(t);
  const advance = simulateTime();
  const pending = settled(client.once("k", 1, { leaseMs: 250_000 }, String));
  await open();
  for (let copy = 0; copy < 30; copy++) {
    await expect("advance");
    await advance(2000);
  }
  await release();
  assert.equal((await pending).code, "unrecorded");
});

test("atMostOnce starts the work only after its own claim, within the ticket", async (t) => {
  const { client, expect, open, release } = await startJobs(t);
  const inDoubt = async (claim) => {
    claim.send(502, "<html>");
    (await expect("advance")).refuse(409, "not_held");
  };
  for (const [respond, expected] of [
    [confirm, "ran"],
    [(claim) => claim.respond(200, { ...NEVER, number: 5, token: 6 }), "already_done"],
    [(claim) => claim.refuse(409, "not_held"), "lost"],
    [inDoubt, "not_run"],
    [(claim) => confirm(claim) && suspend(31_000), "not_run"],
  ]) {
    const work = t.mock.fn();
    const pending = settled(client.once("k", 5, { atMostOnce: true }, work));
    await open();
    const claim = await expect("advance");
    assert.deepEqual([claim.body.number, work.mock.callCount()], [5, 0]);
    await respond(claim);
    await release();
    const { status, code } = await pending;
    assert.deepEqual([status ?? code, work.mock.callCount()], [expected, expected === "ran" ? 1 : 0]);
  }
});

test("a refused read names its cause, and nothing runs", async (t) => {
  const { client, expect, release } = await startJobs(t);
  for (const [status, code, expected] of [
    [501, "no_state_dir", { code: "no_state_dir", message: /--state-dir/ }],
    [409, "too_many_checkpoints", { code: "too_many_checkpoints", message: /--max-checkpoints/ }],
    [503, "storage_failed", { code: "unavailable", message: /storage_failed/ }],
    [501, "unsupported", { code: "unsupported" }],
  ]) {
    const failed = assert.rejects(client.once("k", 1, assert.fail), expected);
    (await expect("acquire")).grant();
    (await expect("advance")).refuse(status, code);
    await release();
    await failed;
  }
});

test("a checkpoint from a wrong clock is an error", async (t) => {
  const { client, open, release } = await startJobs(t);
  const message = /set by 'fast\\x1B'.*numbering has changed.*`ticketing checkpoints forget k`/;
  const failed = assert.rejects(client.oncePer("k", HOUR_MS, assert.fail), { code: "clock_ahead", message });
  await open({ ...NEVER, number: Math.floor(Date.now() / 1000) + 7200, label: "fast\x1b" });
  await release();
  await failed;
});

test("a scheduled time numbers a late trigger", async (t) => {
  const { client, expect } = await start(t);
  const options = { at: new Date("2020-03-01T23:30:00Z"), zone: "Asia/Tokyo" };
  const pending = client.oncePer("k", 24 * HOUR_MS, options, assert.fail);
  (await expect("acquire")).refuse(409, "locked");
  assert.equal((await pending).number, Date.UTC(2020, 2, 2) / 1000);
});

test("an invalid job sends nothing", async (t) => {
  const { client, expectSilence } = await start(t);
  for (const [method, ...parameters] of [
    ...[0, 1.5, 2 ** 53, "1"].map((number) => ["once", "k", number]),
    ...[0, -1000, 1500, Infinity].map((periodMs) => ["oncePer", "k", periodMs]),
    ...[{ limit: 2 }, { shared: true }, { zone: "UTC" }, null].map((options) => ["once", "k", 1, options]),
    ...[0, 1500, "1000", null, Infinity].map((expectNextMs) => ["once", "k", 1, { expectNextMs }]),
    ["once", ["a", "b"], 1],
    ["oncePer", "k", 1000, { zone: "Mars/Olympus" }],
    ["oncePer", "k", 1000, { at: 5 }],
    ["oncePer", "k", HOUR_MS, { at: new Date(Date.now() + 3 * HOUR_MS) }],
  ]) {
    await assert.rejects(client[method](...parameters, assert.fail), { code: "invalid" });
  }
  await expectSilence();
});
