// Runs work that blocks the event loop from its first statement. Usage: busy-worker.js SCENARIO CONFIG OPTIONS
import { read, readFileSync, writeSync } from "node:fs";
import { text } from "node:stream/consumers";
import { Client } from "ticketing-client";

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

const scenarios = {
  untilRenewed: () => connect().withLock("k", options, (ticket) => blockWhile(() => isUnchanged(ticket))),
  withBusyThreadPool: () =>
    connect().withLock("k", (ticket) => {
      // It occupies a thread of libuv until the input ends.
      read(0, () => {});
      blockWhile(() => isUnchanged(ticket));
    }),
  untilEndOfInput: () => connect().withLock("k", options, blockUntilEndOfInput),
  withoutBlocking: () => connect().withLock("k", () => text(process.stdin)),
  async beforeOtherWork() {
    // The other work starts after the release was called, and before it is sent.
    await connect().withLock("k", () => void setImmediate(blockUntilEndOfInput));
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
    await Promise.all(clients.map((client) => client.close()));
  },
};

print(
  await scenarios[scenario]().then(
    () => "succeeded",
    (error) => error.reason ?? error.stack,
  ),
);
