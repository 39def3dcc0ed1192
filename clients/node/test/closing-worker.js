// Closes a client that holds a lock, and never calls `exit`. Usage: closing-worker.js SCENARIO CONFIG OPTIONS
import { readFileSync, writeSync } from "node:fs";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "ticketing-client";
import { sockets, threads } from "./resources.js";

const [scenario, ...rest] = process.argv.slice(2);
const [config, options] = rest.map((json) => JSON.parse(json));
const print = (line) => writeSync(1, `${line}\n`);
let onLoss = () => {};
function onWarning(message) {
  print(`warning: ${message}`);
  if (message.includes("has lost its lock")) onLoss();
}
const connect = () => new Client({ ...config, onWarning });
const client = connect();
const endOfInput = () => text(process.stdin);
const hang = () => new Promise(() => {});

/** Returns work that starts to close the client, and then ignores its signal until `finish` resolves. */
const closing = (finish) => () => {
  void client.close();
  return finish();
};

/** Returns a call of each operation that takes a lock or reads a key. */
const callsOf = (client, options) => [
  client.acquire("k", { ...options, waitMs: 60_000 }),
  client.tryAcquire("k", options),
  client.withLock("k", options, hang),
  client.once("k", 1, options, hang),
  client.oncePer("k", 60_000, options, hang),
  client.campaign("k", options, hang),
  client.holders("k", options),
  client.watch("k", { ...options, reportStale: true }).next(),
];

/** Makes every call that has nothing to do whenever the event loop is empty. Any leftover repeats the event. */
async function idleBeforeExit() {
  const open = connect();
  const ticket = await open.acquire("released");
  await ticket.release();
  // Its name would need a lookup.
  const unused = new Client({ urls: ["http://localhost:1"] });
  let rounds = 0;
  process.on("beforeExit", () => {
    print("beforeExit");
    if (++rounds > 1) return;
    void Promise.allSettled([
      client.close(),
      unused.close(),
      ticket.release(),
      ...callsOf(client, {}),
      ...callsOf(unused, {}),
      ...callsOf(open, { signal: AbortSignal.abort() }),
    ]);
  });
}

async function cycle() {
  const client = connect();
  const ticket = await client.acquire("k");
  await client.close();
  await ticket.release();
}

const scenarios = {
  async bareTicket() {
    const ticket = await client.acquire("k");
    await client.close();
    await endOfInput();
    return ticket.release();
  },
  idleWithoutLock: idleBeforeExit,
  async idleWithTicket() {
    await client.acquire("k");
    await client.close();
    await idleBeforeExit();
  },
  async idleWithWork() {
    await scenarios.hanging();
    await idleBeforeExit();
  },
  async cycles() {
    // Bun and Deno keep a few threads and sockets of their own. A leak for each client would exceed this margin.
    const margin = process.versions.bun || process.versions.deno ? 20 : 0;
    const maxSockets = sockets() + margin;
    const maxThreads = threads().length + margin;
    for (let count = 0; count < 1000; count++) await cycle();
    while (sockets() > maxSockets || threads().length > maxThreads) await sleep(50);
  },
  synchronous: () =>
    client.withLock(
      "k",
      closing(() => readFileSync(0)),
    ),
  polling: () =>
    client.withLock("k", async (ticket) => {
      setImmediate(() => client.close());
      while (ticket.remainingMs() > 0) await sleep(10);
      await endOfInput();
      print(`${ticket.remainingMs()} ms remain`);
    }),
  /** The work blocks the event loop until the hold has passed its maximum. */
  overrunning: () =>
    client.withLock(
      "k",
      options,
      closing(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, options.maxHoldMs + 50)),
    ),
  async untilLoss() {
    // Only a timer of the program keeps the process running.
    const timer = setTimeout(() => {}, 30_000);
    onLoss = () => clearTimeout(timer);
    await scenarios.hanging();
  },
  async hanging() {
    await new Promise((started) => {
      void client.withLock("k", options, () => {
        started();
        return hang();
      });
    });
    await client.close();
  },
  async untilThreadEnds() {
    await scenarios.hanging();
    const before = threads();
    while (before.every((id) => threads().includes(id))) await sleep(50);
  },
};

scenarios[scenario]().then(
  (result = "succeeded") => print(result),
  (error) => print(error.reason ?? error.code),
);
