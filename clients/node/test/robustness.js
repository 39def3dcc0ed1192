// The worker for .ci/robustness. testing/testkit/tests/robustness/clients.py describes its input and output.
import { writeSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { Client, configFromEnv } from "ticketing-client";

const STEP_MS = 50;
const FAILURES = {
  locked: "refused",
  busy: "refused",
  unavailable: "refused",
  insufficient_lease: "late",
  indeterminate: "indeterminate",
  auth: "unauthorized",
  lost: "lost",
  unrecorded: "unrecorded",
  not_run: "not_run",
};
const STATUSES = { ran: "ok", already_done: "already_done", running_elsewhere: "refused" };
const workFailed = new Error("the work failed");
const client = new Client(configFromEnv());

const emit = (subject, text) => writeSync(1, `${process.hrtime.bigint()} ${subject} ${text}\n`);

new Worker(new URL("./heartbeat.js", import.meta.url));

async function work(plan, ticket, signal) {
  emit(plan.id, `work ${ticket.token} ${ticket.slot}`);
  const end = performance.now() + plan.workMs;
  try {
    do {
      emit(plan.id, "write");
      await sleep(Math.max(0, Math.min(STEP_MS, end - performance.now())), undefined, { signal });
    } while (performance.now() < end);
  } catch {
    emit(plan.id, "done stopped");
    throw signal.reason;
  }
  emit(plan.id, plan.style === "fails" ? "done failed" : "done succeeded");
  if (plan.style === "fails") throw workFailed;
}

async function call(plan, options) {
  const direct = (ticket, signal) => work(plan, ticket, signal);
  if (plan.kind === "lock") {
    await client.withLock(plan.keys, { ...options, limit: plan.limit }, direct);
    return "ok";
  }
  if (plan.kind === "watch") {
    for await (const { holders } of client.watch(plan.keys[0], { signal: options.signal })) {
      const texts = holders.map((it) => ` ${it.token}:${it.slot}:${it.limit}:${it.label}`);
      emit(plan.id, `state${texts.join("")}`);
    }
    return "cancelled";
  }
  const job = plan.style === "indirect" ? (ticket, signal) => [direct(ticket, signal)] : direct;
  const jobOptions = { ...options, atMostOnce: plan.kind === "once" };
  return STATUSES[(await client.once(plan.keys[0], plan.number, jobOptions, job)).status];
}

async function run(line) {
  const [id, kind, keys, ...rest] = line.split(" ");
  const [limit, waitMs, leaseMs, workMs, cancelMs, number] = rest.map(Number);
  const plan = { id, kind, keys: keys.split(","), limit, workMs, number, style: rest.at(-1) };
  const signal = cancelMs ? AbortSignal.timeout(cancelMs) : undefined;
  const result = await call(plan, { waitMs, leaseMs, label: id, signal }).catch((error) => {
    if (error === workFailed) return "failed";
    if (error === signal?.reason) return "cancelled";
    return FAILURES[error.code] ?? `error ${error}`;
  });
  emit(id, `ended ${result}`);
}

createInterface({ input: process.stdin }).on("line", run);
