// Measures lock operations. Usage: node main.mjs ticketing|scoped|job|semaphore|watch|redis HOST:PORT
// For each line `TASKS SECONDS` on stdin, it prints the operations per second and the CPU microseconds of each.
// The first line with each number of tasks takes longer, because it warms up until the rate is steady.
// NODE_PATH must provide node-redis.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { Client } from "ticketing-client";

const UNLOCK = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";
const WINDOW_SECONDS = 1;
/** The rate is steady once this many windows in a row have not exceeded the best one by `MIN_GAIN`. */
const STEADY_WINDOWS = 3;
const MIN_GAIN = 1.02;

const noWork = () => {};

/** Returns a system. `prepare` takes the client and a key, and returns a function that runs one operation. */
const withClient = (prepare) => (address) => {
  const client = new Client({ urls: [`http://${address}`] });
  return { prepare: (key) => prepare(client, key), close: () => client.close() };
};

const systems = {
  ticketing: withClient((client, key) => async () => {
    const ticket = await client.acquire(key, { waitMs: 10_000 });
    assert.equal(await ticket.release(), "released");
  }),
  scoped: withClient((client, key) => () => client.withLock(key, noWork)),
  job: withClient((client, key) => {
    let number = 0;
    return async () => {
      number++;
      assert.equal((await client.once(key, number, noWork)).status, "ran");
    };
  }),
  semaphore: withClient((client, key) => () => client.withLock(key, { limit: 5 }, noWork)),
  watch: withClient((client, key) => {
    const states = client.watch(key);
    return async () => {
      const ticket = await client.acquire(key, { waitMs: 10_000 });
      assert.equal((await states.next()).value.holderCount, 1);
      assert.equal(await ticket.release(), "released");
      assert.equal((await states.next()).value.holderCount, 0);
    };
  }),
  async redis(address) {
    const client = createRequire(import.meta.url)("redis").createClient({ url: `redis://${address}` });
    await client.connect();
    const script = await client.scriptLoad(UNLOCK);
    const prepare = (key) => async () => {
      const value = randomUUID();
      assert.equal(await client.set(key, value, { NX: true, PX: 30_000 }), "OK");
      assert.equal(await client.evalSha(script, { keys: [key], arguments: [value] }), 1);
    };
    return { prepare, close: () => client.disconnect() };
  },
};

/** Repeats each operation in its own task. */
async function measure(operations, seconds) {
  const start = performance.now();
  const usage = process.cpuUsage();
  let count = 0;
  const loop = async (operation) => {
    for (; performance.now() < start + seconds * 1000; count++) await operation();
  };
  await Promise.all(operations.map(loop));
  const { user, system } = process.cpuUsage(usage);
  return { rate: (1000 * count) / (performance.now() - start), cpu_us: (user + system) / count };
}

/** V8 keeps optimizing for many seconds, and more for one library than for another. */
async function warmUp(operations) {
  let best = 0;
  let steady = 0;
  while (steady < STEADY_WINDOWS) {
    const { rate } = await measure(operations, WINDOW_SECONDS);
    if (rate > best * MIN_GAIN) {
      best = rate;
      steady = 0;
    } else steady++;
  }
}

const [system, address] = process.argv.slice(2);
const { prepare, close } = await systems[system](address);
const warm = new Set();
for await (const line of createInterface({ input: process.stdin })) {
  const [tasks, seconds] = line.split(" ").map(Number);
  const operations = Array.from({ length: tasks }, () => prepare(randomUUID()));
  if (!warm.has(tasks)) await warmUp(operations);
  warm.add(tasks);
  console.log(JSON.stringify(await measure(operations, seconds)));
}
await close();
