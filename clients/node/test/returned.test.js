// The shapes of conformance/vectors/returned.txt, as the results of scoped calls and jobs.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { open } from "node:fs/promises";
import { Readable } from "node:stream";
import { test } from "node:test";
import { Worker } from "node:worker_threads";
import { latch, released, start } from "./mock.js";

const failure = new Error("disk full");
const CHECKPOINT = { number: 0, token: 0, due: 0 };

/** Builds the value of a shape. Its pending parts end when `gate` opens, and its running ones after the test. */
class Builder {
  gate = latch();
  pending = 0;
  /** Each asserts that a value was not consumed. */
  checks = [];

  constructor(t) {
    this.t = t;
  }

  /** Returns the value in an array, because an async function would wait for a promise. */
  async build(tokens) {
    const name = tokens.shift();
    const items = [];
    if (tokens[0] === "(") {
      while (tokens.shift() !== ")") items.push(...(await this.build(tokens)));
    }
    if (name in ENDED) return [await ENDED[name](this)];
    return [SHAPES[name](this, ...items)];
  }

  later(finish) {
    this.pending++;
    return this.gate.then(async () => {
      await new Promise(setImmediate);
      try {
        return await finish();
      } finally {
        this.pending--;
      }
    });
  }

  unconsumed(iterator) {
    this.checks.push(async () => assert.equal((await iterator.next()).value, 1));
    return iterator;
  }
}

function* count(last) {
  for (let number = 1; number <= last; number++) yield number;
}

async function* countLater() {
  yield 1;
}

async function exited(running) {
  await once(running, "exit");
  return running;
}

/** A failure may precede the promise that reveals it. */
function handled(promise) {
  promise.catch(() => {});
  return promise;
}

const SHAPES = {
  list: (_, ...items) => items,
  set: (_, ...items) => new Set(items),
  cycle(_, item) {
    const list = [item];
    list.push(list);
    return list;
  },
  map: (_, item) => new Map([["key", item]]),
  object: (_, item) => ({ item }),
  future: (builder, item) => builder.later(() => item),
  done: (_, item) => Promise.resolve(item),
  value: () => "value",
  null: () => null,
  iterator: (builder) => builder.unconsumed([1].values()),
  failure: (builder) => handled(builder.later(() => Promise.reject(failure))),
  // biome-ignore lint/suspicious/noThenProperty: this shape is a thenable.
  awaitable: (builder) => ({ then: (resolve) => builder.later(() => {}).then(resolve) }),
  lazy: (builder) => builder.unconsumed(count(1)),
  endless: (builder) => builder.unconsumed(count(Infinity)),
  async_lazy: (builder) => builder.unconsumed(countLater()),
  readable(builder) {
    const stream = Readable.from([1]);
    builder.checks.push(async () => assert.deepEqual(await stream.toArray(), [1]));
    return stream;
  },
  process({ t }) {
    const child = spawn("cat");
    t.after(() => child.kill());
    return child;
  },
  thread({ t }) {
    const worker = new Worker("setInterval(() => {}, 1000)", { eval: true });
    t.after(() => worker.terminate());
    return worker;
  },
  process_and_exit(builder) {
    const child = SHAPES.process(builder);
    return [child, builder.later(() => child.kill() && exited(child))];
  },
};

/** The atoms that take time to prepare. */
const ENDED = {
  async file({ t }) {
    const file = await open(new URL(import.meta.url));
    t.after(() => file.close());
    return file;
  },
  async ended_readable() {
    const stream = Readable.from([1]);
    await stream.toArray();
    return stream;
  },
  ended_process: () => exited(spawn("true")),
  ended_thread: () => exited(new Worker("", { eval: true })),
};

const CALLS = {
  withLock: (client, work) => client.withLock("k", work),
  campaign: (client, work) => client.campaign("k", {}, work),
  once: async (client, work) => (await client.once("k", 1, work)).value,
};

async function checkShape(t, call, shape, outcome) {
  const { client, expect, expectSilence } = await start(t);
  const builder = new Builder(t);
  const [value] = await builder.build(shape.match(/\w+|./g));
  const started = latch();
  const work = (...parameters) => {
    started.open(parameters.find(({ token }) => token));
    return value;
  };
  const result = handled(CALLS[call](client, work));
  (await expect("acquire")).grant();
  if (call === "once") (await expect("advance")).respond(200, CHECKPOINT);
  const ticket = await started;
  if (outcome === "waited") await expectSilence();
  let pendingAtEnd = ticket.signal.aborted ? builder.pending : undefined;
  ticket.signal.onabort = () => {
    pendingAtEnd = builder.pending;
  };
  if (outcome !== "returned") builder.gate.open();
  const succeeds = outcome === "returned" || outcome === "waited";
  if (call === "once") {
    const { body, respond } = await expect("advance");
    assert.equal(body.result, succeeds ? undefined : "failure");
    respond(200, succeeds ? { number: 1, token: 7 } : CHECKPOINT);
  }
  if (outcome !== "expires") released(await expect("release"));
  if (succeeds) assert.equal(await result, await value);
  else await assert.rejects(result, shape.includes("failure") ? failure : { code: "invalid" });
  assert.equal(ticket.remainingMs(), 0);
  if (outcome !== "returned") assert.equal(pendingAtEnd, 0);
  await expectSilence();
  for (const check of builder.checks) await check();
}

const table = readFileSync(new URL("../../../conformance/vectors/returned.txt", import.meta.url), "utf8");
for (const row of table.match(/^[^#\n]+/gm)) {
  const [shape, , , , outcome] = row.split(/ +/);
  if (outcome === "-") continue;
  test(`${shape}: ${outcome}`, { timeout: 60_000 }, async (t) => {
    for (const call of Object.keys(CALLS)) await checkShape(t, call, shape, outcome);
  });
}

async function returnFromWithLock({ client, expect }, work) {
  const result = handled(client.withLock("k", work));
  (await expect("acquire")).grant();
  released(await expect("release"));
  return result;
}

test("a nested promise may fail while another is pending", async (t) => {
  const slow = () => new Promise((resolve) => setTimeout(resolve, 20));
  const work = () => [slow(), Promise.resolve().then(() => [Promise.reject(failure)])];
  await assert.rejects(returnFromWithLock(await start(t), work), failure);
});

test("rows, strict proxies, a stream that a promise reads and a process that never started are returned", async (t) => {
  const mock = await start(t);
  const stream = Readable.from([1]);
  const strict = new Proxy({}, { get: assert.fail, has: assert.fail, getPrototypeOf: assert.fail });
  const missing = () => spawn("/missing").on("error", () => {});
  // biome-ignore lint/suspicious/noThenProperty: a column may have this name.
  const rows = [{ then: "tomorrow" }, Object.create(null), Buffer.alloc(1), new Date()];
  for (const work of [() => rows, () => [strict], () => [stream, stream.toArray()], () => [missing()]]) {
    assert.ok(Array.isArray(await returnFromWithLock(mock, work)));
  }
});
