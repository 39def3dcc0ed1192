// Usage: node lock.mjs KEY WAIT_SECONDS WORK_SECONDS
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";

const LEASE = 15;
const STEP_BUDGET = 1; // The longest that one step of work may take.
const now = () => performance.now() / 1000;

// Repeats a request until its outcome is definite or `until` has passed.
async function post(operation, body, until) {
  const waitUntil = now() + (body.wait ?? 0);
  for (let sent = now(); sent < until; sent = now()) {
    if (body.wait) body.wait = Math.max(0, waitUntil - sent);
    try {
      const response = await fetch(`${process.env.TICKETING_URL}/v1/${operation}`, {
        method: "POST",
        headers: { Authorization: `Bearer ${process.env.TICKETING_SECRET ?? ""}` },
        body: JSON.stringify(body),
        signal: AbortSignal.timeout(Math.ceil(1000 * Math.min((body.wait ?? 0) + 4, until - sent))),
      });
      const reply = await response.json();
      if (response.ok || reply.definite) return { ...reply, deadline: sent + reply.waited + reply.valid_for };
    } catch (error) {
      console.error(`${operation}: ${error.cause ?? error}`);
    }
    await sleep(200);
  }
  return { code: "unknown" };
}

async function run(key, wait, work) {
  const request_id = randomUUID();
  let reply = await post("acquire", { key, request_id, wait, lease: LEASE }, now() + wait + 5);
  if (reply.code) {
    if (reply.code !== "locked") await post("cancel", { request_id }, now() + 10);
    console.error(`not acquired: ${reply.code}`);
    return 75;
  }
  const { token } = reply;
  try {
    for (const end = now() + work; now() < end; ) {
      if (reply.deadline - now() < (LEASE * 2) / 3) {
        reply = await post("renew", { key, token, request_id, lease: LEASE }, now() + LEASE);
      }
      if (reply.code || reply.deadline - now() < STEP_BUDGET) {
        console.error("lock lost");
        return 80;
      }
      console.log(`working with token ${token}`);
      await sleep(200);
    }
    return 0;
  } finally {
    await post("release", { key, token }, now() + 10);
  }
}

process.exitCode = await run(process.argv[2], Number(process.argv[3]), Number(process.argv[4]));
