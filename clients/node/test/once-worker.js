// Contends for numbers in ticketing-http/tests/test_once.py.
// Usage: node once-worker.js KEY FIRST LAST LOGFILE [--at-most-once]
import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, configFromEnv } from "ticketing-client";

const [key, first, last, logFile, flag] = process.argv.slice(2);
const options = { leaseMs: 3000, waitMs: 30_000, atMostOnce: flag === "--at-most-once" };
const client = new Client(configFromEnv());
const log = (...fields) => appendFileSync(logFile, `${fields.join(" ")} node\n`);

for (let number = Number(first); number <= Number(last); ) {
  try {
    const { status, value, checkpoint } = await client.once(
      key,
      number,
      options,
      async ({ token }, signal) => {
        log("start", number, token);
        await sleep(20, undefined, { signal });
        log("end", number, token);
        return token;
      },
    );
    if (status === "ran") log("ran", number++, value);
    else if (status === "already_done") log("done", number++, checkpoint.number);
  } catch (error) {
    console.error(`${number}: ${error.message}`);
    await sleep(100);
  }
}
await client.close();
