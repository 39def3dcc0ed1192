// Work that blocks the event loop. The client runs under the command in RUNTIME, and never calls `exit`.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { hostname, tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { createPage, NOT_HELD, seatsOf, validityOf } from "../dist/seat.js";
import { released, start } from "./mock.js";
import { DUE, HEALTHY, runtime, scenariosOf, serve, withoutWorkers } from "./scenario.js";

const run = scenariosOf("busy-worker.js");
const ONLY_NODE = { skip: Boolean(process.env.RUNTIME) };

function temporaryFile(t, name, content) {
  const directory = mkdtempSync(join(tmpdir(), "ticketing-"));
  t.after(() => rmSync(directory, { recursive: true }));
  writeFileSync(join(directory, name), content);
  return join(directory, name);
}

const notHeld = ({ respond }) => respond(200, { released: false });

describe("while the event loop is blocked", { concurrency: 2, timeout: 300_000 }, () => {
  test("the standby renews with the ticket's credentials, under the URL's name", async (t) => {
    const { urls, expect } = await start(t, { hosts: ["localhost"] });
    const { output } = run(t, "untilRenewed", { urls, secret: "hunter2" });
    const acquire = await expect("acquire");
    acquire.grant(2n ** 64n - 1n, DUE);
    const renewal = await expect("renew");
    const { request_id } = acquire.body;
    assert.deepEqual(renewal.body, { key: "k", token: "18446744073709551615", request_id, lease: 30 });
    assert.deepEqual([renewal.authorization, renewal.host], ["Bearer hunter2", acquire.host]);
    renewal.grant();
    released(await expect("release"));
    assert.deepEqual(await output, ["succeeded"]);
  });

  test("work outlasts its lease", async (t) => {
    const mock = await start(t);
    const { output, unblock } = run(t, "untilEndOfInput", { urls: mock.urls }, { leaseMs: 6000 });
    let renewals = 0;
    function renew({ grant }) {
      grant();
      // They are a third of the lease apart.
      if (++renewals === 4) unblock();
    }
    serve(mock, { ...HEALTHY, acquire: ({ grant }) => grant(), renew });
    assert.deepEqual(await output, ["succeeded"]);
  });

  test("a long lease does not delay the standby, which would then miss steps of a few seconds", async (t) => {
    const mock = await start(t);
    const { output } = run(t, "untilRenewed", { urls: mock.urls }, { leaseMs: 250_000, graceMs: 0 });
    serve(mock, { ...HEALTHY, acquire: ({ grant }) => grant(7n, 6) });
    assert.deepEqual(await output, ["succeeded"]);
  });

  test("the standby fails over, and follows a rotation of the secret", async (t) => {
    const mock = await start(t);
    const secretFile = temporaryFile(t, "secret", "old");
    const { output } = run(t, "untilRenewed", { urls: mock.urls, secretFile });
    function renew({ node, authorization, grant, refuse }) {
      if (node === "a") return;
      if (authorization === "Bearer new") return grant();
      writeFileSync(secretFile, "new\n");
      refuse(401, "unauthorized");
    }
    serve(mock, { ...HEALTHY, renew });
    assert.equal((await output).at(-1), "succeeded");
  });

  test("one thread renews the tickets of several clients, in batches", async (t) => {
    const mock = await start(t);
    const { output } = run(t, "manyTickets", { urls: mock.urls, secret: "first" });
    const acquire = ({ grant }) => grant(7n, 25);
    const seen = serve(mock, { acquire, renew: ({ grant }) => grant(7n, 250), release: released });
    assert.deepEqual(await output, ["succeeded"]);
    const holds = (kind) =>
      new Set(
        seen
          .filter(({ op }) => op === kind)
          .map(({ body, authorization }) => `${body.key} ${body.request_id} ${authorization}`),
      );
    assert.deepEqual([holds("renew"), holds("renew").size], [holds("acquire"), 600]);
    assert.ok(seen.some(({ op, route }) => op === "renew" && route === "batch"));
  });

  test("a break that the standby sees fails the call, even if the release is unconfirmed", async (t) => {
    const mock = await start(t);
    const { output } = run(t, "untilRenewed", { urls: mock.urls });
    const renew = ({ refuse }) => refuse(409, "not_held");
    serve(mock, { ...HEALTHY, renew, release: ({ refuse }) => refuse(403, "forbidden") });
    assert.deepEqual(await output, ["not_held"]);
  });

  for (const scenario of ["untilEndOfInput", "beforeOtherWork", "onSlowLoop"]) {
    for (const how of ["end", "resetAndDestroy"]) {
      test(`a closed idle connection does not hide a break: ${scenario}, ${how}`, async (t) => {
        const { urls, expect } = await start(t);
        const { blocked, output, unblock } = run(t, scenario, { urls });
        const { grant, socket } = await expect("acquire");
        grant();
        await blocked;
        socket[how]();
        setTimeout(unblock, 300);
        notHeld(await expect("release"));
        assert.deepEqual(await output, ["not_held"]);
      });
    }
  }

  test("the call fails if no server confirms in time, and a warning has the cause", async (t) => {
    const mock = await start(t);
    const { output } = run(t, "untilRenewed", { urls: mock.urls }, { leaseMs: 9000 });
    const renew = ({ refuse }) => refuse(503, "busy");
    serve(mock, { acquire: ({ grant }) => grant(7n, 7), renew, release: notHeld });
    const [warning, result] = await output;
    assert.match(warning, /^warning: retrying renew: .*busy/);
    assert.equal(result, "expired");
  });

  test("the standby renews up to the maximum hold, and no further", async (t) => {
    const mock = await start(t);
    const { output } = run(t, "untilRenewed", { urls: mock.urls }, { leaseMs: 9000, maxHoldMs: 7000 });
    // Without the maximum hold, the second renewal would be due after 3 s.
    const seen = serve(mock, { ...HEALTHY, acquire: ({ grant }) => grant(7n, 6) });
    assert.deepEqual(await output, ["max_hold"]);
    assert.equal(seen.filter(({ op }) => op === "renew").length, 1);
  });

  test("the standby uses the client's addresses while it cannot look a name up", ONLY_NODE, async (t) => {
    const mock = await start(t, { hosts: ["localhost"] });
    const variables = { UV_THREADPOOL_SIZE: "1" };
    const { output, unblock } = run(t, "withBusyThreadPool", { urls: mock.urls }, {}, { variables });
    function release(request) {
      released(request);
      unblock();
    }
    serve(mock, { ...HEALTHY, release });
    assert.deepEqual(await output, ["succeeded"]);
  });

  for (const flag of ["--use-openssl-ca", "--use-system-ca"]) {
    const skip = ONLY_NODE.skip || !process.allowedNodeEnvironmentFlags.has(flag);
    test(`the standby trusts the CAs of ${flag}`, { skip }, async (t) => {
      const file = temporaryFile(t, "server.pem", "");
      const command = "req -x509 -nodes -newkey rsa:2048 -subj /CN=node -addext subjectAltName=IP:127.0.0.1";
      const key = execFileSync("openssl", [...command.split(" "), "-keyout", "-", "-out", file], {
        stdio: "pipe",
      });
      const mock = await start(t, { tls: { key, cert: readFileSync(file) } });
      const settings = { parameters: [flag], variables: { SSL_CERT_FILE: file } };
      const { output } = run(t, "untilRenewed", { urls: mock.urls }, {}, settings);
      serve(mock, HEALTHY);
      assert.deepEqual(await output, ["succeeded"]);
    });
  }

  test("the standby does not run the application's preloaded modules", ONLY_NODE, async (t) => {
    const mock = await start(t);
    const preload = temporaryFile(
      t,
      "preload.cjs",
      'require("assert")(require("worker_threads").isMainThread);',
    );
    const settings = {
      parameters: ["--require", preload],
      variables: { NODE_OPTIONS: `--require ${preload}` },
    };
    const { output } = run(t, "untilRenewed", { urls: mock.urls }, {}, settings);
    serve(mock, HEALTHY);
    assert.deepEqual(await output, ["succeeded"]);
  });

  test("where workers are not allowed, there is one warning", ONLY_NODE, async (t) => {
    const mock = await start(t);
    const { output, unblock } = run(t, "twice", { urls: mock.urls }, {}, withoutWorkers());
    unblock();
    serve(mock, HEALTHY);
    const [warning, ...rest] = await output;
    assert.match(warning, /^warning: synchronous work can cost a lock/);
    assert.deepEqual(rest, ["succeeded"]);
  });
});

test("the standby leaves a slow renewal to an event loop that runs", async (t) => {
  const { urls, expect } = await start(t);
  const { output, unblock } = run(t, "withoutBlocking", { urls });
  (await expect("acquire")).grant(7n, DUE);
  // Each attempt times out after 2 s. The standby would start at the first node within 1.5 s.
  const attempts = [await expect("renew"), await expect("renew")];
  assert.deepEqual(
    attempts.map(({ node }) => node),
    ["a", "b"],
  );
  attempts[1].grant();
  unblock();
  released(await expect("release"));
  assert.equal((await output).at(-1), "succeeded");
});

test("the standby renews for an event loop that is slow without ever being blocked for long", async (t) => {
  const mock = await start(t);
  const { output } = run(t, "crawling", { urls: mock.urls });
  const renew = ({ body, grant }) => body.key === "k" && grant();
  serve(mock, { ...HEALTHY, acquire: ({ grant }) => grant(7n, 21), renew });
  assert.equal((await output).at(-1), "succeeded");
});

const NEEDS_PROC = { skip: process.platform !== "linux", timeout: 60_000 };

test("the standby leaves the program's streams blocking", NEEDS_PROC, async (t) => {
  const mock = await start(t);
  serve(mock, HEALTHY);
  assert.deepEqual(await run(t, "streams", { urls: mock.urls }).output, ["succeeded"]);
});

test("the standby ends after its last client, and starts again", NEEDS_PROC, async (t) => {
  if (runtime === "bun") return t.skip("Bun keeps its worker");
  const mock = await start(t);
  serve(mock, HEALTHY);
  assert.deepEqual(await run(t, "afterClose", { urls: mock.urls }).output, ["succeeded"]);
});

test("a holder is named after its process unless it has a label", async (t) => {
  const mock = await start(t);
  const seen = serve(mock, { ...HEALTHY, acquire: ({ grant }) => grant(7n) });
  for (const options of [{}, { label: "" }]) await mock.client.withLock("k", options, () => {});
  const labels = seen.filter(({ op }) => op === "acquire").map(({ body }) => body.label);
  assert.deepEqual(labels, [`${hostname()} pid ${process.pid}`, undefined]);
});

test("a late result of the standby does not reach the next ticket in the seat", () => {
  const [seat] = seatsOf(createPage());
  const hold = { key: "é".repeat(64), token: 7n, id: "i".repeat(36), lease: 30, renewUntil: Infinity };
  seat.fill(1, hold, 1000);
  const first = seat.state;
  assert.deepEqual(seat.read(first), hold);
  seat.free();
  seat.extend(first, 2000);
  assert.equal(seat.state, undefined);
  seat.fill(1, hold, 1000);
  seat.extend(first, 2000);
  seat.revoke(first);
  assert.deepEqual([validityOf(seat.state), seat.read(first)], [1000, undefined]);
  seat.revoke(seat.state);
  assert.equal(validityOf(seat.state), NOT_HELD);
});
