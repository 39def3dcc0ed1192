// Runs work that blocks the event loop from its first statement. Usage: busy-worker.js SCENARIO CONFIG OPTIONS
import { read, readFileSync, writeSync } from "node:fs";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "ticketing-client";
import { threads } from "./resources.js";

const [scenario, ...rest] = process.argv.slice(2);
const [config, options] = rest.map((json) => JSON.parse(json));
const print = (line) => writeSync(1, `${line}\n`);
const connect = () => new Client({ ...config, onWarning: (message) => print(`warning: ${message}`) });

function blockWhile(condition) {
  const cell = new Int32Array(new SharedArrayBuffer(4));
  while (condition()) Atomics.wait(cell, 0, 0, 10);
}

/** The tests grant less than 20 s, and renew for more than 25 s. */
const isUnchanged = (ticket) => ticket.remainingMs() > 0 && ticket.remainingMs() < 20_000;

function blockUntilEndOfInput() {
  print("blocked");
  readFileSync(0);
}

/** Slows some turns of the event loop, so that it always has work and never waits for I/O, as on a busy host. */
function crawl(turns) {
  const end = performance.now() + 3;
  blockWhile(() => performance.now() < end);
  if (turns > 1) setImmediate(crawl, turns - 1);
}

/** Returns the flags of standard output and standard error. */
const streamFlags = () =>
  [1, 2].map((number) => /^flags:.*/m.exec(readFileSync(`/proc/self/fdinfo/${number}`, "utf8"))[0]).join();

async function lockAndClose() {
  const client = connect();
  await client.withLock("k", (ticket) => blockWhile(() => isUnchanged(ticket)));
  await client.close();
}

const scenarios = {
  async streams() {
    const before = streamFlags();
    // The client stays open, because Node itself opens standard error when it closes any socket.
    await connect().withLock("k", (ticket) => blockWhile(() => isUnchanged(ticket)));
    if (streamFlags() !== before) print(`${before} became ${streamFlags()}`);
  },
  async afterClose() {
    await lockAndClose();
    const first = threads();
    await lockAndClose();
    if (first.some((id) => !threads().includes(id))) print("the next client did not get the same thread");
    while (first.every((id) => threads().includes(id))) await sleep(50);
    await lockAndClose();
  },
  untilRenewed: () => connect().withLock("k", options, (ticket) => blockWhile(() => isUnchanged(ticket))),
  crawling: () =>
    connect().withLock("k", async (ticket, signal) => {
      // The standby does not use this, so the server can tell the threads apart.
      ticket.credentials = () => '"key":"from the main thread"';
      while (!signal.aborted && ticket.remainingMs() < 25_000) {
        // A step is shorter than the standby's interval between scans.
        const end = performance.now() + 450;
        blockWhile(() => performance.now() < end);
        await sleep(0);
      }
    }),
  withBusyThreadPool: () =>
    connect().withLock("k", (ticket) => {
      // It occupies a thread of libuv until the input ends.
      read(0, () => {});
      blockWhile(() => isUnchanged(ticket));
    }),
  untilEndOfInput: () => connect().withLock("k", options, blockUntilEndOfInput),
  withoutBlocking: () => connect().withLock("k", () => text(process.stdin)),
  async beforeOtherWork() {
    // The other work starts while the release checks the connection.
    await connect().withLock("k", () => void setImmediate(() => setImmediate(blockUntilEndOfInput)));
  },
  async onSlowLoop() {
    await connect().withLock("k", () => {
      blockUntilEndOfInput();
      crawl(10);
    });
  },
  async twice() {
    await connect().withLock("k", () => {});
    await connect().withLock("k", options, blockUntilEndOfInput);
  },
  async manyTickets() {
    const clients = [connect(), new Client({ ...config, secret: "other" })];
    const keys = Array.from({ length: 600 }, (_, index) => `${index}`.padEnd(23, '"\x01é').padEnd(100, "k"));
    const tickets = await Promise.all(keys.map((key, index) => clients[index % 2].acquire(key)));
    print("blocked");
    blockWhile(() => tickets.some((ticket) => ticket.remainingMs() < 60_000));
    await Promise.all(tickets.map((ticket) => ticket.release()));
    await Promise.all(clients.map((client) => client.close()));
  },
};

print(
  await scenarios[scenario]().then(
    () => "succeeded",
    (error) => error.reason ?? error.stack,
  ),
);
