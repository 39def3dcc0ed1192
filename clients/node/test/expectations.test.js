import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { rootCertificates } from "node:tls";
import { Client } from "ticketing-client";
import { configFromEnv } from "../dist/config.js";
import { Expectations } from "../dist/expectations.js";
import { start } from "./mock.js";

const OPEN = "standalone, no-secret";
const DEFAULT_URL = "http://127.0.0.1:5280";

function assertOne(warnings, text) {
  assert.ok(warnings.length === 1 && warnings[0].includes(text), String(warnings));
}

async function startAs(t, header, options) {
  const mock = await start(t, options);
  mock.server.prependListener("request", (_, response) => response.setHeader("Ticketing-Service", header));
  return mock;
}

const SEVERAL = { code: "invalid", message: /several entries.*is standalone.*list one entry/ };

test("an acquire refuses a standalone server among several, and leaves nothing there", async (t) => {
  const { client, expect } = await startAs(t, "new, standalone");
  for (const call of [
    () => client.tryAcquire("k"),
    () => client.withLock("k", { waitMs: Infinity }, assert.fail),
    () => client.campaign("k", {}, assert.fail),
    () => client.once("k", 1, assert.fail),
  ]) {
    for (const [respond, isInDoubt] of [
      [({ grant }) => grant(), true],
      [({ refuse }) => refuse(409, "still_waiting", { definite: false }), true],
      [({ refuse }) => refuse(503, "unavailable", { definite: false }), true],
      [({ refuse }) => refuse(409, "locked"), false],
      [({ refuse }) => refuse(401, "unauthorized"), false],
    ]) {
      const refused = assert.rejects(call(), SEVERAL);
      const request = await expect("acquire");
      respond(request);
      if (isInDoubt) {
        const cancel = await expect("cancel");
        assert.deepEqual([cancel.node, cancel.body.request_id], [request.node, request.body.request_id]);
        cancel.respond(200, { cancelled: "hold" });
      }
      await refused;
    }
  }
});

test("a query or watch refuses a standalone server among several", async (t) => {
  const { client, expect } = await startAs(t, OPEN);
  for (const call of [
    () => client.holders("k"),
    () => client.watch("k").next(),
    () => client.watch("k", { reportStale: true }).next(),
  ]) {
    const refused = assert.rejects(call(), SEVERAL);
    (await expect("watch")).respond(200, { version: "1", holders: [] });
    await refused;
  }
});

test("one entry, a repeated entry and a cluster are accepted", async (t) => {
  const cluster = await startAs(t, "no-secret", { secret: "secret" });
  await cluster.expectSilence();
  const { urls, expect } = await startAs(t, OPEN, { hosts: ["localhost"] });
  const [url] = urls;
  for (const list of [urls, [url, `${url}/`, url.replace("localhost", "LOCALHOST")]]) {
    const client = new Client({ urls: list, secret: "secret" });
    const state = client.holders("k");
    (await expect("watch")).respond(200, { version: "1", holders: [] });
    assert.deepEqual((await state).holders, []);
    await client.close();
  }
});

/** Hides the user's configuration, and returns the new home directory. */
function clearSigns(t) {
  const home = mkdtempSync(join(tmpdir(), "ticketing-"));
  const { env } = process;
  process.env = { HOME: home };
  t.after(() => {
    process.env = env;
    rmSync(home, { recursive: true });
  });
  return home;
}

// These two tests send no request, because the default port may belong to any program.
test("the default URL is refused at any sign of another configuration", (t) => {
  const home = clearSigns(t);
  const accept = (config) => assert.doesNotThrow(() => new Client(config));
  const refuse = (sign) => {
    const message = new RegExp(`${sign}.*set TICKETING_URL and use configFromEnv`);
    assert.throws(() => new Client(), { code: "invalid", message });
  };
  accept({ secret: "secret" });

  process.env.TICKETING_URL = `${DEFAULT_URL},https://locks.example`;
  refuse("TICKETING_URL is set");
  accept(configFromEnv());
  process.env.TICKETING_URL = " HTTP://127.0.0.1:5280/,";
  accept({});

  const file = join(home, ".config/ticketing/client.toml");
  mkdirSync(dirname(file), { recursive: true });
  writeFileSync(file, "");
  refuse(file);
  process.env.TICKETING_SERVERS = "locks.example";
  refuse("TICKETING_SERVERS is set");
  accept({ urls: [DEFAULT_URL] });
});

test("a default server that does not ask for the secret is refused", (t) => {
  clearSigns(t);
  const mismatch = (config, header) =>
    new Expectations(config, [DEFAULT_URL]).findMismatch(new URL(DEFAULT_URL), header);
  const secret = "secret";
  assert.match(mismatch({ secret }, OPEN), /does not ask for.*set TICKETING_URL/);
  assert.equal(mismatch({}, OPEN), undefined);
  assert.equal(mismatch({ secret }, "standalone"), undefined);
  assert.equal(mismatch({ secret, urls: [DEFAULT_URL] }, OPEN), undefined);
});

test("a damaged certificate in a CA file causes one warning", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "ticketing-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const caFile = join(directory, "ca.pem");

  async function warningsOf(...parts) {
    writeFileSync(caFile, parts.join("\n"));
    const warnings = [];
    const onWarning = (message) => warnings.push(message);
    await new Client({ urls: ["https://locks.example"], caFile, onWarning }).close();
    return warnings;
  }
  const [whole] = rootCertificates;
  const truncated = whole.slice(0, whole.length / 2);
  assert.deepEqual(await warningsOf(whole, "A comment", whole), []);
  assertOne(await warningsOf(whole, truncated), `${caFile}: certificate 2`);
  assertOne(await warningsOf(whole, whole.slice(1)), "certificate 2");
  assertOne(await warningsOf(whole, truncated, whole), "certificate 2");
});
