// Measures pairs of acquire and release. Usage: node main.mjs ticketing|redis HOST:PORT
// For each line `TASKS SECONDS` on stdin, it prints the pairs per second and the CPU microseconds per pair.
// NODE_PATH must provide node-redis.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { Client } from "ticketing-client";

const UNLOCK = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";

const systems = {
  ticketing(address) {
    const client = new Client({ urls: [`http://${address}`] });
    async function pair(key) {
      const ticket = await client.acquire(key, { waitMs: 10_000 });
      assert.equal(await ticket.release(), "released");
    }
    return { pair, close: () => client.close() };
  },
  async redis(address) {
    const client = createRequire(import.meta.url)("redis").createClient({ url: `redis://${address}` });
    await client.connect();
    const script = await client.scriptLoad(UNLOCK);
    async function pair(key) {
      const value = randomUUID();
      assert.equal(await client.set(key, value, { NX: true, PX: 30_000 }), "OK");
      assert.equal(await client.evalSha(script, { keys: [key], arguments: [value] }), 1);
    }
    return { pair, close: () => client.disconnect() };
  },
};

const [system, address] = process.argv.slice(2);
const { pair, close } = await systems[system](address);
for await (const line of createInterface({ input: process.stdin })) {
  const [tasks, seconds] = line.split(" ").map(Number);
  const [start, usage] = [performance.now(), process.cpuUsage()];
  let pairs = 0;
  const loop = async (key) => {
    for (; performance.now() < start + seconds * 1000; pairs++) await pair(key);
  };
  await Promise.all(Array.from({ length: tasks }, () => loop(randomUUID())));
  const { user, system } = process.cpuUsage(usage);
  const rate = (1000 * pairs) / (performance.now() - start);
  console.log(JSON.stringify({ rate, cpu_us: (user + system) / pairs }));
}
await close();
