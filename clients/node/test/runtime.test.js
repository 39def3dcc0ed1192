// What differs between the sockets of Node, Bun and Deno. The client runs under the command in RUNTIME.
import assert from "node:assert/strict";
import { execFile, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, describe, test } from "node:test";
import tls from "node:tls";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { latch, released, start } from "./mock.js";

const [runtime, ...flags] = process.env.RUNTIME?.split(" ") ?? [process.execPath];
const worker = fileURLToPath(new URL("runtime-worker.js", import.meta.url));
const LOCK = { key: "k", wait_ms: 0, lease_ms: 30_000 };
const directory = mkdtempSync(join(tmpdir(), "ticketing-"));
after(() => rmSync(directory, { recursive: true }));

/** Returns a key and a certificate, which are in NAME.key and NAME.pem. */
function issue(name, options) {
  const command = `req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=${name}`;
  const all = `${command} -keyout ${name}.key -out ${name}.pem ${options}`;
  execFileSync("openssl", all.split(" "), { cwd: directory, stdio: "pipe" });
  const read = (extension) => readFileSync(join(directory, `${name}.${extension}`));
  return { key: read("key"), cert: read("pem") };
}

const LEAF = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=";
issue("ca", "-addext keyUsage=keyCertSign");
const caFile = join(directory, "ca.pem");
const forName = issue("name", `${LEAF}DNS:locks.invalid`);
const forAddress = issue("address", `${LEAF}IP:127.0.0.1`);

/** Starts a client. Returns a function that sends it a command, and resolves with the first response. */
function open(t, settings, variables) {
  const env = { ...process.env, ADDRESSES: "127.0.0.1", NODE_NO_WARNINGS: "1", ...variables };
  const child = spawn(runtime, [...flags, worker], { env, stdio: ["pipe", "pipe", "inherit"] });
  t.after(() => child.kill());
  const waiting = new Map();
  createInterface({ input: child.stdout }).on("line", (line) => {
    const response = JSON.parse(line);
    waiting.get(response.id)(response);
  });
  function send(command, fields) {
    const id = waiting.size;
    child.stdin.write(`${JSON.stringify({ do: command, id, ...fields })}\n`);
    const response = new Promise((resolve) => waiting.set(id, resolve));
    return Object.assign(response, { id });
  }
  send.opened = send("open", { secret: "hunter2", ...settings });
  return send;
}

/** Unlike `once`, it accepts a reset. */
const closing = ({ socket }) => new Promise((resolve) => socket.on("close", resolve));

const TRUST = [
  ["a CA file", { ca_file: caFile }, {}],
  ["the runtime's CAs", {}, { NODE_EXTRA_CA_CERTS: caFile }],
];

/** Creates an intermediate CA in NAME.pem. Returns a server's key and chain from that CA. */
function issueThrough(name) {
  const issuer = issue(name, "-CA ca.pem -CAkey ca.key -addext keyUsage=keyCertSign");
  const { key, cert } = issue(`${name}-server`, `${LEAF.replaceAll("ca.", `${name}.`)}IP:127.0.0.1`);
  return { key, cert: Buffer.concat([cert, issuer.cert]) };
}

/** Asserts that a client with this CA file sends a request to a server with these TLS settings. */
async function assertTrusts(t, file, settings) {
  const { urls, expect } = await start(t, { hosts: ["127.0.0.1"], tls: settings });
  const send = open(t, { addresses: urls, ca_file: file });
  assert.notEqual((await send.opened).result, "invalid");
  const refused = send("acquire", LOCK).then(({ detail }) => assert.fail(detail));
  await Promise.race([refused, expect("acquire")]);
}

const [major, minor] = process.versions.node.split(".").map(Number);
const HAS_PARTIAL_CHAINS = major > 22 || (major === 22 && minor >= 9) || (major === 20 && minor >= 18);

describe("TLS", { concurrency: true }, () => {
  const fromIssuer = issueThrough("issuer");
  const fromSibling = issueThrough("sibling");
  const issuerFile = join(directory, "issuer.pem");

  test("a root CA covers its intermediate CAs", (t) => assertTrusts(t, caFile, fromIssuer));

  const skip = process.env.RUNTIME ? runtime === "bun" : !HAS_PARTIAL_CHAINS;
  test("an intermediate CA needs no root", { skip }, (t) => assertTrusts(t, issuerFile, fromIssuer));

  test("an intermediate CA does not cover its sibling", async (t) => {
    await assert.rejects(assertTrusts(t, issuerFile, fromSibling), /cert/i);
  });

  test("the environment cannot turn the check of the chain off", async (t) => {
    const { urls, receive } = await start(t, { hosts: ["127.0.0.1"], tls: forAddress });
    const refused = open(t, { addresses: urls }, { NODE_TLS_REJECT_UNAUTHORIZED: "0" })("acquire", LOCK);
    const leaked = receive().then(() => assert.fail("the server got a request"));
    const { detail } = await Promise.race([leaked, refused]);
    assert.match(detail, /certificate refused/);
  });

  test("a port without TLS is blamed on the URL, and leaves nothing in doubt", async (t) => {
    const { urls } = await start(t, { hosts: ["127.0.0.1"] });
    const addresses = urls.map((url) => url.replace("http", "https"));
    const { result, detail } = await open(t, { addresses, ca_file: caFile })("acquire", LOCK);
    assert.equal(result, "unavailable");
    assert.match(detail, /listen-http/);
  });

  test("byte order marks in a CA file are ignored", async (t) => {
    const file = join(directory, "marked.pem");
    writeFileSync(file, `\ufeff${forName.cert}\n\ufeff${readFileSync(caFile)}`);
    await assertTrusts(t, file, forAddress);
  });

  test("a certificate error is not blamed on the URL", async (t) => {
    const { urls } = await start(t, { hosts: ["127.0.0.1"], tls: forName });
    const { detail } = await open(t, { addresses: urls, ca_file: caFile })("acquire", LOCK);
    assert.match(detail, /cert/i);
    assert.doesNotMatch(detail, /listen-http/);
  });

  for (const [trust, settings, variables] of TRUST) {
    for (const [host, right, wrong] of [
      ["locks.invalid", forName, forAddress],
      ["127.0.0.1", forAddress, forName],
    ]) {
      test(`with ${trust}, only a certificate for ${host} gets the secret`, async (t) => {
        const impostor = await start(t, { hosts: [host], tls: wrong });
        const genuine = await start(t, { hosts: [host], tls: right });
        const contacted = once(impostor.server, "connection");
        const send = open(t, { addresses: [...impostor.urls, ...genuine.urls], ...settings }, variables);
        const pending = send("acquire", LOCK);
        const leaked = impostor.receive().then(() => assert.fail("the impostor got a request"));
        const request = await Promise.race([leaked, genuine.expect("acquire")]);
        assert.equal(request.authorization, "Bearer hunter2");
        // Without an attempt in doubt, this needs no cancel.
        request.refuse(403, "forbidden");
        assert.equal((await pending).result, "auth");
        await contacted;
      });
    }
  }
});

test("a name fails over from addresses that refuse or are frozen, and stays away", async (t) => {
  const { urls, expect } = await start(t, { hosts: ["locks.invalid"], aliases: ["127.0.0.2"] });
  const send = open(t, { addresses: urls }, { ADDRESSES: "127.0.0.3,127.0.0.1,127.0.0.2" });
  const ticket = send("acquire", LOCK);
  const frozen = await expect("acquire");
  const closed = closing(frozen);
  const repeat = await expect("acquire");
  repeat.grant();
  await Promise.all([ticket, closed]);
  const result = send("release", { of: ticket.id });
  const release = await expect("release");
  released(release);
  assert.equal((await result).result, "released");
  assert.deepEqual(
    [frozen.address, repeat.address, release.address],
    ["127.0.0.1", "127.0.0.2", "127.0.0.2"],
  );
});

test("a refused connection leaves nothing in doubt", async (t) => {
  const { urls, expect } = await start(t, { hosts: ["127.0.0.3", "127.0.0.1"] });
  const pending = open(t, { addresses: urls })("acquire", LOCK);
  (await expect("acquire")).refuse(403, "forbidden");
  assert.equal((await pending).result, "auth");
});

test("a request whose connection closes is in doubt, and is never resent unnoticed", async (t) => {
  const { urls, expect } = await start(t);
  const send = open(t, { addresses: urls });
  const ticket = send("acquire", LOCK);
  (await expect("acquire")).grant();
  await ticket;
  const result = send("release", { of: ticket.id });
  (await expect("release")).socket.destroy();
  const repeat = await expect("release");
  repeat.respond(200, { released: false });
  assert.deepEqual([repeat.node, (await result).result], ["b", "released"]);
});

test("a cancelled long poll is not resent", async (t) => {
  const { urls, expect } = await start(t);
  const send = open(t, { addresses: urls });
  const pending = send("acquire", { ...LOCK, wait_ms: 60_000 });
  (await expect("acquire")).refuse(409, "still_waiting", { definite: false });
  const closed = closing(await expect("acquire"));
  send("cancel", { of: pending.id });
  (await expect("cancel")).respond(200, { cancelled: "waiter" });
  await closed;
  send("watch", { key: "sentinel" });
  await expect("watch");
});

test("hundreds of long polls do not hold up a release", async (t) => {
  const { urls, expect, receive } = await start(t);
  const send = open(t, { addresses: urls });
  const ticket = send("acquire", LOCK);
  (await expect("acquire")).grant();
  await ticket;
  for (let count = 0; count < 300; count++) send("watch", { key: "k" });
  const result = send("release", { of: ticket.id });
  let request = await receive();
  while (request.route !== "release") request = await receive();
  released(request.operations[0]);
  assert.equal((await result).result, "released");
});

test("hundreds of long polls do not hold up a try", async (t) => {
  const { urls, receive } = await start(t);
  const send = open(t, { addresses: urls, poll_ms: 20_000 });
  for (let count = 0; count < 300; count++) send("watch", { key: "k" });
  const tried = latch();
  let polls = 0;
  async function serve() {
    for (;;) {
      const [{ op, body, respond, grant }] = (await receive()).operations;
      if (op === "acquire") return grant();
      if (body.wait) polls++;
      else respond(200, { version: "1", holders: [] });
      if (body.wait && polls === 300) tried.open(send("acquire", LOCK));
    }
  }
  void serve();
  assert.equal((await tried).result, "ticket");
});

for (const [scheme, settings] of [
  ["http", {}],
  ["https", { tls: forAddress }],
]) {
  test(`a request to an ${scheme} URL ignores the proxy variables`, async (t) => {
    const proxy = await start(t);
    const { urls, expect } = await start(t, settings);
    const { origin } = new URL(proxy.urls[0]);
    const variables = { HTTP_PROXY: origin, HTTPS_PROXY: origin, NODE_USE_ENV_PROXY: "1" };
    open(t, { addresses: urls, ca_file: settings.tls && caFile }, variables)("acquire", LOCK);
    const leaked = once(proxy.server, "connection").then(() => assert.fail("the proxy got a connection"));
    const request = await Promise.race([leaked, expect("acquire")]);
    assert.equal(request.authorization, "Bearer hunter2");
  });

  test(`an ${scheme} connection is reused until its server sends what nobody asked for`, async (t) => {
    const { urls, expect } = await start(t, settings);
    const send = open(t, { addresses: urls, ca_file: settings.tls && caFile });
    async function exchange() {
      const refused = send("acquire", LOCK);
      const { refuse, socket } = await expect("acquire");
      refuse(403, "forbidden");
      assert.equal((await refused).result, "auth");
      return socket;
    }
    const socket = await exchange();
    assert.ok((await exchange()) === socket);
    socket.write("HTTP/1.1 408 Request Timeout\r\ncontent-length: 0\r\n\r\n");
    await closing({ socket });
    assert.ok((await exchange()) !== socket);
  });

  test(`concurrent ${scheme} responses do not mix`, async (t) => {
    const { urls, expect } = await start(t, settings);
    const send = open(t, { addresses: urls, ca_file: settings.tls && caFile });
    const keys = Array.from("abcdefgh");
    const refusals = keys.map((key) => send("watch", { key }));
    const requests = [];
    for (const _ of keys) requests.push(await expect("watch"));
    for (const { body, refuse } of requests) refuse(403, "forbidden", { detail: body.key.repeat(5000) });
    const details = (await Promise.all(refusals)).map(({ detail }) => detail);
    assert.deepEqual(
      details,
      keys.map((key) => `forbidden: ${key.repeat(5000)}`),
    );
  });

  test(`an ${scheme} response can span many reads and end with its connection`, async (t) => {
    const { urls, expect } = await start(t, settings);
    const refused = open(t, { addresses: urls, ca_file: settings.tls && caFile })("acquire", LOCK);
    const detail = "é€".repeat(10_000);
    const body = JSON.stringify({ code: "forbidden", definite: true, detail }).padStart(300_000);
    (await expect("acquire")).socket.end(
      `HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 403 Forbidden\r\n\r\n${body}`,
    );
    assert.equal((await refused).detail, `forbidden: ${detail}`);
  });
}

test("a new connection resumes only its own node's TLS session", {
  skip: Boolean(process.env.RUNTIME),
}, async (t) => {
  const hosts = ["127.0.0.1", "127.0.0.2"];
  const { client, expect } = await start(t, { hosts, aliases: ["127.0.0.2"], tls: forAddress, caFile });
  const first = client.holders("k");
  const full = await expect("watch");
  full.respond(200, { version: "1", holders: [] });
  await first;
  const second = client.holders("k");
  (await expect("watch")).socket.destroy();
  // The other address has the same server, whose certificate does not cover it.
  const resumed = await expect("watch");
  assert.deepEqual([resumed.node, resumed.socket.isSessionReused()], ["a", true]);
  resumed.respond(200, { version: "1", holders: [] });
  await second;
});

test("connections share one parse of the CA file", { skip: Boolean(process.env.RUNTIME) }, async (t) => {
  const parse = t.mock.method(tls, "createSecureContext");
  const { client, expect } = await start(t, { tls: forAddress, caFile });
  const pending = [1, 2, 3].map(() => client.holders("k"));
  const requests = [await expect("watch"), await expect("watch"), await expect("watch")];
  for (const { respond } of requests) respond(200, { version: "1", holders: [] });
  await Promise.all(pending);
  assert.equal(parse.mock.calls.filter((call) => call.arguments[0]?.ca).length, 1);
});

/** Runs a script of this directory, and resolves with its output. */
function execute(script, parameters) {
  const path = fileURLToPath(new URL(script, import.meta.url));
  return promisify(execFile)(runtime, [...flags, path, ...parameters]);
}

test("work that exits the process is not recorded, and exits 82 instead of 0 if it may run again", async (t) => {
  const { urls, expect, expectSilence } = await start(t);
  for (const [requested, mode, expected] of [
    // Bun ignores an exit code that a listener sets.
    [0, "repeats", runtime === "bun" ? 0 : 82],
    [3, "repeats", 3],
    [0, "at-most-once", 0],
  ]) {
    const output = execute("job-worker.js", [urls[0], requested, mode]).catch((error) => error);
    (await expect("acquire")).grant();
    (await expect("advance")).respond(200, { number: 0, token: 0, due: 0 });
    if (mode === "at-most-once") {
      const claim = await expect("advance");
      claim.respond(200, { number: claim.body.number, token: 7, due: 0 });
    }
    const { code = 0, stderr } = await output;
    assert.equal(code, expected);
    assert.match(stderr, /TicketingWarning: the process is exiting during number \d+ of 'k'/);
    await expectSilence();
  }
});

test("an exit while a job is being recorded is not a success", async (t) => {
  const { urls, expect } = await start(t);
  const output = execute("job-worker.js", [urls[0], 0, "recording"]).catch((error) => error);
  (await expect("acquire")).grant();
  (await expect("advance")).respond(200, { number: 0, token: 0, due: 0 });
  const { code = 0, stderr } = await output;
  assert.equal(code, runtime === "bun" ? 0 : 82);
  assert.match(stderr, /its success may not be recorded/);
});

for (const kind of ["process", "worker"]) {
  const skip = kind === "worker" && runtime === "bun" && "Bun can crash when a worker ends";
  test(`a returned ${kind} is running until it exits`, { skip }, async () => {
    const { stdout } = await execute("running-worker.js", [kind]);
    assert.equal(stdout, "true undefined\n");
  });
}
