// Elects one leader among its copies, and resigns on SIGTERM. Usage: node leader.mjs ADDRESS
import { once } from "node:events";
import { Client, configFromEnv } from "ticketing-client";

const address = process.argv[2];
const client = new Client(configFromEnv());
const stop = new AbortController();
const { signal } = stop;
for (const name of ["SIGINT", "SIGTERM"]) process.once(name, () => stop.abort());

/** Reports each leader. A real follower forwards its requests to the label. */
async function follow() {
  for await (const { holders, stale } of client.watch("leader", { signal, reportStale: true })) {
    if (stale) console.error("the leader is unknown");
    else for (const { label, token } of holders) console.log(`${address} sees ${label} with token ${token}`);
  }
}

async function lead(term, { token }) {
  console.log(`${address} leads with token ${token}`);
  if (!term.aborted) await once(term, "abort");
  console.log(`${address} stops with token ${token}`);
}

follow().catch((error) => signal.aborted || console.error(error.message));
try {
  await client.campaign("leader", { label: address, leaseMs: 15_000, signal }, lead);
} catch (error) {
  if (!signal.aborted) throw error;
} finally {
  await client.close();
}
