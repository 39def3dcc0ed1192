// The causes and hints in errors and warnings.
import assert from "node:assert/strict";
import { test } from "node:test";
import { DEAD, grant, refusal, SILENCE_HINT, silent, simulate, UNREACHABLE } from "./cluster.js";

const count = (text, message) => message.split(text).length - 1;

function assertHints(message, silence, url) {
  const counts = [count(SILENCE_HINT, message), count("check the URL's scheme and port", message)];
  assert.deepEqual(counts, [silence, url], message);
}

test("an error lists each node, and the hint about a silent one replaces that about the URL", async (t) => {
  const { client, warnings, finish } = simulate(t, { a: silent, b: DEAD });
  const { code, message } = await finish(client.holders("k"));
  assert.equal(code, "unavailable");
  assert.match(message, /\/a: no response; .*\/b: connect ECONNREFUSED/);
  assertHints(message, 1, 0);
  assertHints(warnings.join(), 1, 0);
});

test("a warning has the hint about the URL until the API responds", async (t) => {
  const nodes = { a: DEAD };
  const { client, warnings, finish } = simulate(t, nodes);
  assertHints((await finish(client.holders("k"))).message, 0, 1);
  assertHints(warnings.join(), 0, 1);
  nodes.a = () => refusal("locked");
  await finish(client.tryAcquire("k"));
  nodes.a = DEAD;
  assertHints((await finish(client.holders("k"))).message, 0, 0);
});

test("a node that was sent nothing is not silent", async (t) => {
  const { client, finish } = simulate(t, { a: UNREACHABLE });
  assertHints((await finish(client.holders("k"))).message, 0, 1);
});

test("a later failure of a node ends its silence", async (t) => {
  const nodes = { a: silent };
  const { client, advance, finish } = simulate(t, nodes);
  const pending = client.holders("k");
  await advance(100);
  nodes.a = DEAD;
  assertHints((await finish(pending)).message, 0, 1);
});

test("a failed acquire and its cancel share one hint", async (t) => {
  const { client, finish } = simulate(t, { a: silent });
  const { code, message } = await finish(client.acquire("k"));
  assert.equal(code, "indeterminate");
  assertHints(message, 1, 0);
});

test("the warning of an unrecorded failure has the hint", async (t) => {
  const node = (operation) => {
    if (operation.op === "acquire") return grant(operation);
    if (operation.op === "release") return { released: true };
    return operation.result ? undefined : { number: 0, token: 0, due: 0 };
  };
  const { client, warnings, finish } = simulate(t, { a: node });
  await finish(client.once("k", 5, () => assert.fail("disk full")));
  assert.match(warnings.at(-1), /may not be recorded/);
  assertHints(warnings.at(-1), 1, 0);
});

test("a silent node stays listed among many failures", async (t) => {
  const { client, finish } = simulate(t, { a: silent, b: DEAD, c: DEAD, d: DEAD, e: DEAD });
  const { message } = await finish(client.holders("k"));
  assert.match(message, /\/a: no response; /);
  assert.equal(count("http://", message), 4);
  assertHints(message, 1, 0);
});
