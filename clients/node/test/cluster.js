// A cluster without sockets, so that simulated time cannot overtake a response.
import assert from "node:assert/strict";
import { Client } from "ticketing-client";
import { Pool } from "../dist/cjs/pool.js";
import { simulateTime, stopSimulation } from "./clock.js";

export const SILENCE_HINT =
  "a silent node may be in quarantine after a crash, without a leader, overloaded or not a Ticketing " +
  "server; check its /readyz";

// A node is one of these two, or a function from an operation to its result. Without a result, it is silent.
export const DEAD = Symbol("refuses connections");
export const UNREACHABLE = Symbol("leaves connections pending");
export const silent = () => undefined;
export const refusal = (code, definite = true) => ({ status: 409, code, definite });
export const grant = ({ request_id, lease }, token = 7) => ({
  token,
  request_id,
  waited: 0,
  valid_for: lease,
});

function respond(node, post) {
  const fields = JSON.parse(post.encode());
  const isBatch = post.route === "batch";
  const operations = isBatch ? fields.operations : [{ op: post.route, ...fields }];
  const results = operations.map((operation) => node(operation, post.route));
  if (!results.every(Boolean)) return undefined;
  if (isBatch) return { status: 200, text: JSON.stringify({ results }) };
  return { status: results[0].status ?? 200, text: JSON.stringify(results[0]) };
}

/** Starts a client in simulated time. `nodes` maps names to behaviours, and a test may change it. */
export function simulate(t, nodes, onWarning = () => {}) {
  const exchange = t.mock.method(Pool.prototype, "post", (post) => {
    const node = nodes[post.node.url.pathname.slice(1)];
    if (node === DEAD) return "connect ECONNREFUSED";
    post.isSent = node !== UNREACHABLE;
    const response = post.isSent ? respond(node, post) : undefined;
    if (response) return response;
    return new Promise((resolve) => {
      post.abort = () => resolve("no response");
    });
  });
  const advance = simulateTime(10);
  const warnings = [];
  const client = new Client({
    urls: Object.keys(nodes).map((name) => `http://127.0.0.1/${name}`),
    onWarning(message) {
      warnings.push(message);
      onWarning();
    },
  });

  /** Advances the time until a call has ended, and returns its result or its error. */
  async function finish(call) {
    let hasEnded = false;
    const outcome = call
      .catch((error) => error)
      .finally(() => {
        hasEnded = true;
      });
    await new Promise(setImmediate);
    while (!hasEnded) await advance(10);
    return outcome;
  }

  /** Makes a call whose caller gives up after a time. It is an acquire by default. */
  async function giveUpAfter(ms, call = (signal) => client.acquire("k", { waitMs: 60_000, signal })) {
    const caller = new AbortController();
    const outcome = call(caller.signal).catch((error) => error);
    await new Promise(setImmediate);
    await advance(ms);
    caller.abort();
    assert.equal(await finish(outcome), caller.signal.reason);
  }

  t.after(async () => {
    await finish(client.close());
    stopSimulation();
  });
  return { client, warnings, advance, finish, giveUpAfter, requests: () => exchange.mock.callCount() };
}
