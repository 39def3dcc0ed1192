// Holds a lock in every form, each with its own client, and then closes the clients. It never calls `exit`.
// Usage: forms-worker.js ENDING CONFIG OPTIONS
import { writeSync } from "node:fs";
import { performance } from "node:perf_hooks";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "ticketing-client";
import { FORMS, keysOf } from "./forms.js";

const [ending, ...rest] = process.argv.slice(2);
const [config, options] = rest.map((json) => JSON.parse(json));
const endOfInput = () => text(process.stdin);

/** Moves the main thread's clock, which the standby follows. */
function skipSeconds(seconds) {
  const read = performance.now.bind(performance);
  performance.now = () => read() + seconds * 1000;
}

/** Resolves once the form's work has started. The work ignores its signal, and runs until `finish` is called. */
function begin(name) {
  const print = (line) => writeSync(1, `${name}: ${line}\n`);
  const holder = { print, hasLost: false };
  function onWarning(message) {
    print(message);
    holder.hasLost ||= message.includes("has lost its lock");
  }
  holder.client = new Client({ ...config, onWarning });
  const keys = keysOf(name);
  return new Promise((started) => {
    const work = (ticket) => new Promise((finish) => started(Object.assign(holder, { ticket, finish })));
    FORMS[name]
      .hold(holder.client, keys.length > 1 ? keys : name, options, work)
      .catch((error) => error.reason ?? error.code)
      .then((outcome) => print(`outcome ${outcome}`));
  });
}

/** Each resolves when the work may finish. The input ends once every lock has been renewed. */
const endings = {
  prompt: endOfInput,
  async late(closed) {
    await Promise.all([closed, endOfInput()]);
    // The validity that the tickets had at the close has then passed.
    skipSeconds(170);
  },
  async afterLoss(closed) {
    await endings.late(closed);
    while (!holders.every(({ hasLost }) => hasLost)) await sleep(20);
  },
  async never(closed) {
    await Promise.all([closed, endOfInput()]);
    await new Promise(() => {});
  },
};

const holders = await Promise.all(Object.keys(FORMS).map(begin));
// With a lease of 250 s, the first renewal becomes due at the close, so only the standby can send it.
skipSeconds(90);
const closed = Promise.all(holders.map(({ client }) => client.close()));
for (const { ticket, print } of holders)
  print(`ticket ${ticket.signal.reason.reason} ${ticket.remainingMs()}`);
void endings[ending](closed).then(() => {
  for (const { finish } of holders) finish();
});
