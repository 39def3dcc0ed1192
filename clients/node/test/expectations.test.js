import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { rootCertificates } from "node:tls";
import { Client } from "ticketing-client";
import { baseUrls, configFromEnv } from "../dist/config.js";
import { Expectations } from "../dist/expectations.js";
import { start } from "./mock.js";

const OPEN = "standalone, no-secret";

function assertOne(warnings, text) {
  assert.ok(warnings.length === 1 && warnings[0].includes(text), String(warnings));
}

test("a standalone server among several causes one warning", async (t) => {
  async function warningsOf(header, options) {
    const warnings = [];
    const onWarning = (message) => warnings.push(message);
    const { server, expectSilence } = await start(t, { ...options, secret: "secret", onWarning });
    server.on("request", (_, response) => response.setHeader("Ticketing-Service", header));
    await expectSilence();
    await expectSilence();
    return warnings;
  }
  assertOne(await warningsOf("new, standalone"), "is standalone");
  assert.deepEqual(await warningsOf("no-secret"), []);
  assert.deepEqual(await warningsOf(OPEN, { hosts: ["127.0.0.1"] }), []);
});

test("the default URL causes one warning at any sign of another configuration", (t) => {
  const home = mkdtempSync(join(tmpdir(), "ticketing-"));
  const { env } = process;
  process.env = { HOME: home };
  t.after(() => {
    process.env = env;
    rmSync(home, { recursive: true });
  });

  /** No request is sent, because the default port may belong to any program. */
  function warningsOf(config, header) {
    const warnings = [];
    const urls = baseUrls(config);
    const expectations = new Expectations(config, urls, { log: (text) => warnings.push(text) });
    expectations.check(new URL(urls[0]), header);
    expectations.check(new URL(urls[0]), header);
    return warnings;
  }
  const secret = "secret";
  assert.deepEqual(warningsOf({}, OPEN), []);
  assert.deepEqual(warningsOf({ secret }, "standalone"), []);
  assertOne(warningsOf({ secret }, OPEN), "does not ask for");

  process.env.TICKETING_URL = "http://127.0.0.1:5280,https://locks.example";
  assertOne(warningsOf({}, OPEN), "TICKETING_URL is set");
  assertOne(warningsOf({}, OPEN), "use configFromEnv()");
  assert.deepEqual(warningsOf(configFromEnv(), ""), []);
  process.env.TICKETING_URL = " HTTP://127.0.0.1:5280/,";
  assert.deepEqual(warningsOf({}, OPEN), []);

  const file = join(home, ".config/ticketing/client.toml");
  mkdirSync(dirname(file), { recursive: true });
  writeFileSync(file, "");
  assertOne(warningsOf({ secret }, OPEN), file);
  process.env.TICKETING_SERVERS = "locks.example";
  assertOne(warningsOf({}, OPEN), "TICKETING_SERVERS is set");
  assert.deepEqual(warningsOf({ urls: ["http://127.0.0.1:5280"], secret }, OPEN), []);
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
  assertOne(await warningsOf(whole, truncated), `certificate 2 in ${caFile}`);
  assertOne(await warningsOf(whole, truncated, whole), "certificate 2");
});
