// Closes a client while its work runs, and never calls `exit`. Usage: closing-worker.js SCENARIO CONFIG OPTIONS
import { readdirSync, readFileSync, writeSync } from "node:fs";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "ticketing-client";

const [scenario, ...rest] = process.argv.slice(2);
const [config, options] = rest.map((json) => JSON.parse(json));
const print = (line) => writeSync(1, `${line}\n`);
let onLoss = () => {};
const client = new Client({
  ...config,
  onWarning(message) {
    print(`warning: ${message}`);
    if (message.includes("has lost its lock")) onLoss();
  },
});
const endOfInput = () => text(process.stdin);
const hang = () => new Promise(() => {});
const threads = () => readdirSync("/proc/self/task");

/** Returns work that starts to close the client, and then ignores its signal until `finish` resolves. */
const closing = (finish) => () => {
  void client.close();
  return finish();
};

const scenarios = {
  withLock: () => client.withLock("k", options, closing(endOfInput)),
  campaign: () => client.campaign("k", options, closing(endOfInput)),
  job: () => client.once("k", 1, options, closing(endOfInput)),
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
  afterClose: () =>
    client.withLock("k", options, async () => {
      await client.close();
      await endOfInput();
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
  async besideBareTicket() {
    await Promise.all([client.acquire("bare"), scenarios.withLock()]);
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
  () => print("succeeded"),
  (error) => print(error.reason ?? error.code),
);
