// Works under a lock. Usage: node lock.mjs KEY WAIT_SECONDS WORK_SECONDS [LIMIT]
import { setTimeout as sleep } from "node:timers/promises";
import { Client, configFromEnv, LockLostError } from "ticketing-client";

const [key, wait, work, limit = 1] = process.argv.slice(2);
const client = new Client(configFromEnv());
const stop = new AbortController();
for (const name of ["SIGINT", "SIGTERM"]) process.once(name, () => stop.abort());
try {
  await client.withLock(
    key,
    { waitMs: wait * 1000, leaseMs: 15_000, limit: Number(limit), signal: stop.signal },
    async (ticket, signal) => {
      for (const end = performance.now() + work * 1000; performance.now() < end; ) {
        ticket.throwIfEnded();
        console.log(`working in slot ${ticket.slot} with token ${ticket.token}`);
        await sleep(200, undefined, { signal });
      }
    },
  );
} catch (error) {
  console.error(error.message);
  process.exitCode = error instanceof LockLostError ? 80 : 75;
} finally {
  await client.close();
}
