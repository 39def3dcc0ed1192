import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import os from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { rootCertificates } from "node:tls";
import { inspect } from "node:util";
import { Client, configFromEnv, TicketingError } from "ticketing-client";
import { offsets, simulateTime, suspend } from "./clock.js";
import { released, start } from "./mock.js";

test("invalid settings are refused without showing secrets", () => {
  for (const config of [
    { urls: [] },
    { urls: ["127.0.0.1:5280"] },
    { urls: ["http://user:hunter2@127.0.0.1:1"] },
    { secret: "hunter2\n" },
    { secret: "hunter2", secretFile: "package.json" },
    { secretFile: os.devNull },
    { urls: ["https://127.0.0.1:1"], caFile: "package.json" },
    { pollMs: 60_000 },
    { pollMs: "1000" },
    { url: "http://127.0.0.1:1" },
    "http://user:hunter2@127.0.0.1:1",
  ]) {
    assert.throws(() => new Client(config), { code: "invalid", message: /^(?!.*hunter2)/ });
  }
});

test("invisible characters in a secret are named", (t) => {
  const directory = mkdtempSync(join(os.tmpdir(), "ticketing-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const secretFile = join(directory, "secret");
  for (const [secret, message] of [
    ["hunter2\n", /ends with a line break/],
    ["hunter2\r", /ends with a line break/],
    ["hunter\n2", /line break inside/],
    ["hunter\r\n2", /line break inside/],
    ["h\0\r\0\n\0", /must be UTF-8/],
    ["\ufeffhunter2", /starts with a byte order mark/],
  ]) {
    writeFileSync(secretFile, `${secret}\r\n`);
    assert.throws(() => new Client({ secret }), { code: "invalid", message });
    assert.throws(() => new Client({ secretFile }), { code: "invalid", message });
  }
});

test("the environment lists URLs, and an empty secret is unset", () => {
  const config = configFromEnv({ TICKETING_URL: "http://a, http://b", TICKETING_SECRET: "" });
  assert.deepEqual([config.urls, config.secret], [["http://a", "http://b"], undefined]);
});

test("an empty TICKETING_URL is refused, and a missing one selects the default", () => {
  for (const TICKETING_URL of ["", " ", ",\n"]) {
    const config = configFromEnv({ TICKETING_URL });
    assert.throws(() => new Client(config), { code: "invalid", message: /TICKETING_URL is empty/ });
  }
  assert.equal(configFromEnv({}).urls, undefined);
});

test("inspecting or serializing shows no secret and no request id", async (t) => {
  const config = configFromEnv({ TICKETING_SECRET: "hunter2" });
  const copy = { ...config, pollMs: 1000 };
  assert.deepEqual([copy.secret, structuredClone(config).secret], ["hunter2", "hunter2"]);
  assert.match(inspect(copy), /secret: '\[redacted\]'.*pollMs: 1000/s);
  const { client, expect } = await start(t, { secret: config.secret });
  const pending = client.acquire("k");
  const granted = await expect("acquire");
  granted.grant();
  const ticket = await pending;
  const failed = client.acquire("k").catch((error) => error);
  const refused = await expect("acquire");
  refused.refuse(409, "locked");
  const hidden = new RegExp(`hunter2|${granted.body.request_id}|${refused.body.request_id}`);
  for (const value of [config, client, ticket, ticket.signal, client.watch("k"), await failed]) {
    assert.doesNotMatch(inspect(value, { depth: null, showHidden: true, getters: true }), hidden);
    assert.doesNotMatch(JSON.stringify(value), hidden);
  }
});

test("the environment may list URLs on separate lines", () => {
  const { urls } = configFromEnv({ TICKETING_URL: "http://a\nhttp://b,\r\n\thttp://c\n" });
  assert.deepEqual(urls, ["http://a", "http://b", "http://c"]);
});

test("a CA file needs https in either case, and an unreadable one names the format", async (t) => {
  const directory = mkdtempSync(join(os.tmpdir(), "ticketing-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const caFile = join(directory, "ca.pem");
  const [pem] = rootCertificates;
  const config = { urls: ["HTTPS://127.0.0.1:1"], caFile };
  writeFileSync(caFile, pem);
  await new Client(config).close();
  assert.throws(() => new Client({ urls: ["HTTP://127.0.0.1:1"], caFile }), { message: /not use https/ });
  writeFileSync(caFile, Buffer.from(`\ufeff${pem}`, "utf16le"));
  assert.throws(() => new Client(config), { code: "invalid", message: /must be PEM in UTF-8/ });
});

test("invalid arguments send nothing", async (t) => {
  const { client, expectSilence } = await start(t);
  for (const options of [
    { waitMs: -1 },
    { waitMs: Number.NaN },
    { wait: 10 },
    { leaseMs: 250_001 },
    { leaseMs: 999 },
    { minWorkBudgetMs: 30_000 },
    { maxHoldMs: 0 },
    { label: "é".repeat(65) },
    { limit: 1.5 },
    { signal: new AbortController() },
    { limit: 2, shared: true },
  ]) {
    await assert.rejects(client.acquire("k", options), { code: "invalid" });
  }
  for (const key of ["", "a b", "\ud800", undefined, [], ["a", "b"]]) {
    await assert.rejects(client.acquire(key, { shared: true }), { code: "invalid" });
  }
  await expectSilence();
});

test("misplaced arguments are invalid", { timeout: 30_000 }, async (t) => {
  const { client, expectSilence } = await start(t);
  for (const options of [5000, null, () => {}]) {
    for (const method of ["acquire", "tryAcquire", "withLock", "campaign", "holders"]) {
      await assert.rejects(client[method]("k", options, assert.fail), { code: "invalid" });
    }
    await assert.rejects(client.watch("k", options).next(), { code: "invalid" });
  }
  await assert.rejects(client.withLock("k", {}), { code: "invalid" });
  await assert.rejects(client.campaign("k", {}), { code: "invalid" });
  await assert.rejects(client.acquire("k", { waitMs: "5" }), { message: /must be a number.*string/ });
  await expectSilence();
});

test("a CA file without URLs names the variable", () => {
  assert.throws(() => new Client({ caFile: "ca.pem" }), { message: /default.*TICKETING_URL.*configFromEnv/ });
});

test("concurrent acquires add one listener to a shared signal", async (t) => {
  const { client } = await start(t);
  const controller = new AbortController();
  const { signal } = controller;
  const pending = Array.from({ length: 25 }, () => client.acquire("k", { signal }).catch((error) => error));
  const count = getEventListeners(signal, "abort").length;
  controller.abort("stop");
  assert.deepEqual(await Promise.all(pending), Array(25).fill("stop"));
  assert.deepEqual([count, getEventListeners(signal, "abort").length], [1, 0]);
});

test("an acquire resumes on another node with its id and position", async (t) => {
  const { client, expect } = await start(t);
  const pending = client.acquire(["a", "b"], { waitMs: 3_600_000 });
  const first = await expect("acquire");
  first.respond(409, { code: "still_waiting", definite: false, position: "p" });
  (await expect("acquire")).send(502, "<html>");
  const { node, body, grant } = await expect("acquire");
  assert.deepEqual([node, body.request_id, body.position], ["b", first.body.request_id, "p"]);
  grant(2n ** 64n - 1n);
  const ticket = await pending;
  assert.equal(ticket.token, 2n ** 64n - 1n);
  assert.ok(!inspect(ticket).includes(body.request_id));
  const disposed = ticket[Symbol.asyncDispose]();
  const release = await expect("release");
  assert.deepEqual(release.body, { key: "a", token: "18446744073709551615" });
  released(release);
  await disposed;
});

test("locked names the blocker, and tryAcquire returns undefined", async (t) => {
  const { client, expect } = await start(t);
  const blocker = { key: "k", holders: 1, waiting: 2, label: "job", reserved: false };
  const failed = assert.rejects(client.acquire("k"), {
    code: "locked",
    message: "locked: held",
    blocker: { ...blocker, token: 7n, ageMs: 1500 },
  });
  const detail = "held; retry with a new request_id";
  (await expect("acquire")).refuse(409, "locked", { detail, blocker: { ...blocker, token: 7, age: 1.5 } });
  await failed;
  const attempt = client.tryAcquire("k");
  (await expect("acquire")).refuse(409, "locked");
  assert.equal(await attempt, undefined);
});

test("an aborted acquire rejects with the reason and is withdrawn", async (t) => {
  const { client, expect } = await start(t);
  const controller = new AbortController();
  const pending = client.acquire("k", { waitMs: 60_000, signal: controller.signal });
  const { body } = await expect("acquire");
  controller.abort(new Error("stop"));
  await assert.rejects(pending, { message: "stop" });
  const cancel = await expect("cancel");
  assert.equal(cancel.body.request_id, body.request_id);
  cancel.respond(200, { cancelled: "waiter" });
});

test("an acquire that is aborted as its grant is parsed is withdrawn", async (t) => {
  const { client, expect } = await start(t);
  for (let microtasks = 0, ticket; !ticket; microtasks++) {
    const controller = new AbortController();
    const abortLater = async () => {
      for (let turn = 0; turn < microtasks; turn++) await undefined;
      controller.abort();
    };
    const { parse } = JSON;
    const spy = t.mock.method(JSON, "parse", (text) => {
      if (text.includes("valid_for")) abortLater();
      return parse(text);
    });
    const pending = client.acquire("k", { signal: controller.signal }).catch(() => {});
    (await expect("acquire")).grant();
    ticket = await pending;
    spy.mock.restore();
    if (!ticket) (await expect("cancel")).respond(200, { cancelled: "hold" });
  }
});

test("a signal's reason is not mistaken for the result of an acquire", async (t) => {
  const { client, expectSilence } = await start(t);
  const reason = new TicketingError("locked", "another task failed");
  const signal = AbortSignal.abort(reason);
  await assert.rejects(client.tryAcquire("k", { signal }), reason);
  await assert.rejects(client.campaign("k", { signal }, assert.fail), reason);
  await expectSilence();
});

test("after a request gets no response, no idle connection is used", async (t) => {
  for (const fail of [() => {}, (socket) => socket.resetAndDestroy()]) {
    const { client, expect } = await start(t);
    const free = { version: "1", holders: [] };
    const queries = [1, 2, 3].map(() => client.holders("k"));
    const requests = [await expect("watch"), await expect("watch"), await expect("watch")];
    for (const request of requests) request.respond(200, free);
    await Promise.all(queries);
    const pending = client.watch("k").next();
    fail((await expect("watch")).socket);
    const retry = await expect("watch");
    retry.respond(200, free);
    await pending;
    assert.ok(requests.every(({ socket }) => socket !== retry.socket));
  }
});

test("an acquire is indeterminate if its cancel is refused", async (t) => {
  const { client, expect } = await start(t);
  const failed = assert.rejects(client.acquire("k"), { code: "indeterminate" });
  (await expect("acquire")).send(200, "{}");
  (await expect("acquire")).refuse(401, "unauthorized");
  (await expect("cancel")).refuse(401, "unauthorized");
  await failed;
});

test("a refused secret is read again", async (t) => {
  const directory = mkdtempSync(join(os.tmpdir(), "ticketing-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const secretFile = join(directory, "secret");
  writeFileSync(secretFile, "old\n");
  const { client, expect } = await start(t, { secretFile });
  writeFileSync(secretFile, "new\n");
  const failed = assert.rejects(client.acquire("k"), { code: "auth" });
  for (const secret of ["old", "new", "new"]) {
    const request = await expect("acquire");
    assert.equal(request.authorization, `Bearer ${secret}`);
    request.refuse(401, "unauthorized");
  }
  const last = await expect("acquire");
  suspend(11_000);
  last.refuse(401, "unauthorized");
  await failed;
});

test("a relative secret file is read again after a change of directory", async (t) => {
  const directory = mkdtempSync(join(os.tmpdir(), "ticketing-"));
  const original = process.cwd();
  t.after(() => {
    process.chdir(original);
    rmSync(directory, { recursive: true });
  });
  process.chdir(directory);
  writeFileSync("secret", "old\n");
  const { client, expect } = await start(t, { secretFile: "secret" });
  writeFileSync("secret", "new\n");
  process.chdir(original);
  const pending = client.acquire("k");
  (await expect("acquire")).refuse(401, "unauthorized");
  const retry = await Promise.race([expect("acquire"), pending]);
  assert.equal(retry.authorization, "Bearer new");
  retry.grant();
  await pending;
});

test("only an accepted secret is retried, and only for a while", async (t) => {
  const { client, expect, expectSilence } = await start(t);
  for (const isAccepted of [false, true]) {
    const failed = assert.rejects(client.watch("k").next(), { code: "auth" });
    (await expect("watch")).refuse(401, "unauthorized");
    if (isAccepted) {
      const retry = await expect("watch");
      suspend(11_000);
      retry.refuse(401, "unauthorized");
    }
    await failed;
    await expectSilence();
  }
});

test("an expired grant queues again while the wait lasts", async (t) => {
  const { client, expect } = await start(t);
  const message = "insufficient lease: the grant expired before it arrived";
  const failed = assert.rejects(client.acquire("k", { waitMs: 600_000 }), { message });
  const ids = new Set();
  for (let turn = 0; turn < 2; turn++) {
    const request = await expect("acquire");
    ids.add(request.body.request_id);
    suspend(400_000);
    request.grant();
    (await expect("renew")).refuse(409, "not_held");
  }
  (await expect("cancel")).respond(200, { cancelled: "nothing" });
  await failed;
  assert.equal(ids.size, 2);
});

test("a release reveals a loss unless an earlier copy may have succeeded", async (t) => {
  const { client, expect, hold } = await start(t);
  const notHeld = async () => (await expect("release")).respond(200, { released: false });
  const loss = { code: "lost", reason: "not_held" };
  await Promise.all([assert.rejects((await hold())[Symbol.asyncDispose](), loss), notHeld()]);
  const failed = assert.rejects(client.withLock("k", {}, String), loss);
  (await expect("acquire")).grant();
  await Promise.all([failed, notHeld()]);
  const campaign = client.campaign("k", {}, (_, { token }) => token);
  (await expect("acquire")).grant(7n);
  await notHeld();
  (await expect("acquire")).grant(9n);
  (await expect("release")).send(502, "<html>");
  await notHeld();
  assert.equal(await campaign, 9n);
});

test("an error hints at the URL if no server has responded", async (t) => {
  const { client, server } = await start(t);
  server.on("connection", (socket) => socket.destroy());
  await assert.rejects(client.holders("k"), { code: "unavailable", message: /listen-http/ });
});

test("validity counts from the send time, and a short grant is renewed first", async (t) => {
  const { client, expect } = await start(t);
  const pending = client.acquire("k", { leaseMs: 240_000, minWorkBudgetMs: 200_000 });
  const request = await expect("acquire");
  suspend(50_000);
  request.grant();
  const renewal = await expect("renew");
  suspend(10_000);
  renewal.grant();
  const remaining = (await pending).remainingMs();
  assert.ok(remaining > 200_000 && remaining < 230_100, String(remaining));
});

test("renewal survives errors and a frozen node", async (t) => {
  const { expect, hold } = await start(t);
  const ticket = await hold({ leaseMs: 240_000 });
  suspend(100_000);
  (await expect("renew")).refuse(429, "busy");
  assert.equal((await expect("renew")).node, "b");
  (await expect("renew")).grant(7n, 150);
  const next = await expect("renew");
  assert.ok(ticket.remainingMs() > 140_000);
  next.refuse(409, "not_held");
  await once(ticket.signal, "abort");
  assert.equal(ticket.signal.reason.reason, "not_held");
});

test("a suspension expires a ticket, but setting the clock does not", async (t) => {
  const { hold, expectSilence } = await start(t);
  const ticket = await hold();
  for (const step of [3_600_000, -7_200_000]) {
    const before = ticket.remainingMs();
    offsets.wall += step;
    ticket.throwIfEnded();
    assert.ok(ticket.remainingMs() <= before);
  }
  suspend(3_600_000);
  await once(ticket.signal, "abort");
  assert.throws(() => ticket.throwIfEnded(), { code: "lost", reason: "expired" });
  assert.equal(ticket.remainingMs(), 0);
  await expectSilence();
});

test("withLock releases after an error, and reports a loss that the work ignored", async (t) => {
  const { client, expect } = await start(t);
  for (const [work, error] of [
    [() => Promise.reject(new Error("failed")), { message: "failed" }],
    [() => suspend(21_000), { reason: "max_hold" }],
  ]) {
    const failed = assert.rejects(client.withLock("k", { maxHoldMs: 20_000 }, work), error);
    (await expect("acquire")).grant();
    released(await expect("release"));
    await failed;
  }
});

test("close ends tickets and refuses acquires", async (t) => {
  const { client, hold } = await start(t);
  const ticket = await hold();
  await client.close();
  assert.equal(ticket.signal.reason.reason, "closed");
  await assert.rejects(client.acquire("k"), { code: "closed" });
});

test("a watch yields only changes", async (t) => {
  const { client, expect } = await start(t);
  const states = client.watch("k");
  const holder = { slot: 1, limit: 2, label: '{"token": 1}', renews: true };
  const held = { version: "1", holders: [{ ...holder, token: 7, age: 3 }] };
  const [first, second] = [states.next(), states.next()];
  (await expect("watch")).respond(200, held);
  assert.deepEqual((await first).value.holders, [{ ...holder, token: 7n, ageMs: 3000 }]);
  (await expect("watch")).respond(200, held);
  const request = await expect("watch");
  assert.deepEqual(request.body, { key: "k", version: "1", wait: 10 });
  request.respond(200, { version: "2", holders: [] });
  assert.deepEqual((await second).value.holders, []);
});

test("a deposed leader campaigns again", async (t) => {
  const { client, expect } = await start(t);
  const campaign = client.campaign("k", {}, async (signal, { token }) => {
    if (token === 7n) await once(signal, "abort");
    return token;
  });
  (await expect("acquire")).refuse(429, "busy");
  (await expect("acquire")).grant(7n, 19);
  (await expect("renew")).refuse(409, "not_held");
  released(await expect("release"));
  (await expect("acquire")).grant(9n);
  released(await expect("release"));
  assert.equal(await campaign, 9n);
});

test("results and errors can be logged as JSON", async (t) => {
  const { client, expect, hold } = await start(t);
  const logged = (value) => JSON.parse(JSON.stringify(value));
  const refused = client.acquire("k").catch(logged);
  (await expect("acquire")).refuse(409, "locked", { blocker: { key: "k", token: 7 } });
  assert.deepEqual((await refused).blocker, { key: "k", token: "7" });
  const state = client.holders("k");
  (await expect("watch")).respond(200, { version: "1", holders: [{ token: 7, age: 1 }] });
  assert.deepEqual(logged(await state).holders, [{ token: "7", label: "", ageMs: 1000 }]);
  assert.deepEqual(logged(await hold()), { token: "7", slot: 0 });
});

test("an endless wait outlasts the longest one and keeps its position", async (t) => {
  const { client, expect } = await start(t);
  const pending = client.acquire("k", { waitMs: Infinity });
  const first = await expect("acquire");
  suspend(100_000_000);
  first.respond(409, { code: "still_waiting", definite: false, position: "p" });
  const { body, grant } = await expect("acquire");
  assert.deepEqual(body, { ...first.body, wait: 65_535, poll: 10, position: "p" });
  grant();
  await pending;
});

test("a short wait tries, queues and cancels", async (t) => {
  const { client, expect } = await start(t);
  const advance = simulateTime();
  const failed = assert.rejects(client.acquire("k", { waitMs: 400 }), { code: "locked" });
  const attempt = await expect("acquire");
  attempt.refuse(409, "locked");
  const queued = await expect("acquire");
  assert.deepEqual([attempt.body.wait, queued.body.wait], [0, 1]);
  await advance(500);
  const cancel = await expect("cancel");
  assert.equal(cancel.body.request_id, queued.body.request_id);
  cancel.respond(200, { cancelled: "waiter" });
  await failed;

  const pending = client.acquire("k", { waitMs: 12 });
  const slow = await expect("acquire");
  await advance(1000);
  slow.grant();
  await pending;
});

test("a try is not refused for a hold that the client has given up", async (t) => {
  for (const operation of ["cancel", "release"]) {
    const { client, expect, hold, expectSilence } = await start(t);
    if (operation === "cancel") {
      const controller = new AbortController();
      const aborted = client.acquire(["j", "k"], { signal: controller.signal });
      await expect("acquire");
      controller.abort();
      await assert.rejects(aborted, { name: "AbortError" });
    } else (await hold()).release();
    const slow = await expect(operation);
    const pending = client.tryAcquire("k");
    (await expect("acquire")).refuse(409, "locked");
    await expectSilence();
    slow.respond(200, { cancelled: "hold", released: true });
    (await Promise.race([pending, expect("acquire")])).grant(9n);
    assert.equal((await pending).token, 9n);
  }
});

test("a release after a known loss is not_held, even if another copy is in doubt", async (t) => {
  const { expect, hold } = await start(t);
  const ticket = await hold();
  suspend(31_000);
  const result = ticket.release();
  (await expect("release")).send(502, "<html>");
  (await expect("release")).respond(200, { released: false });
  assert.equal(await result, "not_held");
});

test("a watch that reports staleness survives a failover and reports an outage", async (t) => {
  const { client, expect } = await start(t);
  const advance = simulateTime();
  const states = client.watch("k", { reportStale: true });
  const held = { version: "1", holder_count: 1, holders: [{ token: 7 }] };
  const brief = async (next) => [(await next).value.holderCount, (await next).value.stale];
  /** Leaves each request unanswered for the given time. */
  async function ignore(...requests) {
    for (const [wait, ms] of requests) {
      assert.equal((await expect("watch")).body.wait, wait);
      await advance(ms);
    }
  }
  let next = states.next();
  await ignore(...Array(4).fill([undefined, 2000]), [undefined, 1000]);
  assert.deepEqual(await brief(next), [0, true]);
  next = states.next();
  (await expect("watch")).respond(200, held);
  assert.deepEqual(await brief(next), [1, false]);

  next = states.next();
  await ignore([4, 6000], [0, 2000]);
  (await expect("watch")).respond(200, held);
  await ignore([4, 6000], [0, 2000], [0, 1000]);
  assert.deepEqual(await brief(next), [1, true]);
  next = states.next();
  (await expect("watch")).respond(200, held);
  assert.deepEqual(await brief(next), [1, false]);

  suspend(60_000);
  next = states.next();
  const request = await expect("watch");
  assert.equal(request.body.wait, 0, "a slow caller needs a prompt confirmation");
  request.respond(200, { version: "2", holder_count: 0, holders: [] });
  assert.deepEqual(await brief(next), [0, false]);
});

test("an operation of a batch that is refused during a rotation is retried", async (t) => {
  const { client, expect, hold } = await start(t, { secret: "secret" });
  await hold();
  const pending = client.acquire("other", { waitMs: 30_000 });
  const refused = await expect("acquire");
  assert.equal(refused.route, "batch");
  refused.refuse(401, "unauthorized");
  await Promise.race([pending, expect("acquire").then((retry) => retry.grant())]);
  assert.equal((await pending).token, 7n);
});
