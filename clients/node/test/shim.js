// Lets `ticketing-conformance client --http` drive this client. See conformance/HTTP.md.
import { createInterface } from "node:readline";
import { Client, LockLostError } from "ticketing-client";

let client;
const tickets = new Map();
const controllers = new Map();

const commands = {
  open({ addresses, secret, secret_file, ca_file, poll_ms }, respond) {
    client = new Client({
      urls: addresses,
      secret,
      secretFile: secret_file,
      caFile: ca_file,
      pollMs: poll_ms,
    });
    respond("opened");
  },
  async acquire(command, respond, signal) {
    const { label, limit, shared } = command;
    const ticket = await client.acquire(command.keys ?? command.key, {
      waitMs: command.wait_ms,
      leaseMs: command.lease_ms,
      minWorkBudgetMs: command.min_work_budget_ms,
      maxHoldMs: command.max_hold_ms,
      label,
      limit,
      shared,
      signal,
    });
    tickets.set(command.id, ticket);
    respond("ticket", {
      token: ticket.token,
      slot: ticket.slot,
      remaining_ms: Math.floor(ticket.remainingMs()),
    });
    if (!ticket.signal.aborted)
      await new Promise((resolve) => ticket.signal.addEventListener("abort", resolve));
    const { reason } = ticket.signal;
    if (reason instanceof LockLostError && reason.reason !== "closed")
      respond("lost", { reason: reason.reason });
  },
  remaining({ of }, respond) {
    respond("remaining", { remaining_ms: Math.floor(tickets.get(of).remainingMs()) });
  },
  async release({ of }, respond) {
    respond(await tickets.get(of).release());
  },
  async watch({ key }, respond, signal) {
    for await (const { holders, waiting } of client.watch(key, { signal })) {
      const brief = holders.map(({ token, slot, limit, label }) => ({ token, slot, limit, label }));
      respond("holders", { holders: brief, waiting });
    }
  },
  require({ feature }, respond) {
    if (feature !== "jobs") process.exit(89);
    respond("supported");
  },
  async once({ key, number, lease_ms, at_most_once, expect_next_ms, fail, hang }, respond) {
    const options = { leaseMs: lease_ms, atMostOnce: at_most_once, expectNextMs: expect_next_ms };
    const { status } = await client.once(key, number, options, () => {
      respond("started");
      // test_once.py kills the process during the work.
      if (hang) return new Promise(() => {});
      if (fail) throw Object.assign(new Error(fail), { code: "failed" });
    });
    respond(status);
  },
  cancel({ of }, respond) {
    controllers.get(of).abort();
    respond("cancelled");
  },
  async close(_, respond) {
    await client.close();
    respond("closed");
  },
};

async function execute(command) {
  const respond = (result, fields) => {
    const quoteTokens = (_, value) => (typeof value === "bigint" ? String(value) : value);
    console.log(JSON.stringify({ id: command.id, result, ...fields }, quoteTokens));
  };
  const controller = new AbortController();
  controllers.set(command.id, controller);
  if (!Object.hasOwn(commands, command.do)) process.exit(89);
  try {
    await commands[command.do](command, respond, controller.signal);
  } catch (error) {
    if (error.name === "AbortError") respond("cancelled");
    else if (error.code === "locked") respond("timeout", { detail: error.message, blocker: error.blocker });
    else respond(error.code, { detail: error.message });
  }
}

createInterface({ input: process.stdin })
  .on("line", (line) => execute(JSON.parse(line)))
  .on("close", () => process.exit());
