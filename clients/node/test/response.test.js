// The parser of responses. SEED and RESPONSES select other generated inputs.
import assert from "node:assert/strict";
import http from "node:http";
import { Duplex } from "node:stream";
import { test } from "node:test";
import { ResponseParser } from "../dist/response.js";

const SEED = Number(process.env.SEED ?? 1);
const RESPONSES = Number(process.env.RESPONSES ?? 1000);
const OK = "HTTP/1.1 200 OK\r\n";
const CHUNKED = `${OK}transfer-encoding: chunked\r\n\r\n`;

/** Generates responses as strings with one character for each byte. */
class Generator {
  #state = SEED;

  below(limit) {
    this.#state = (Math.imul(this.#state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((this.#state / 2 ** 32) * limit);
  }

  pick(...choices) {
    return choices[this.below(choices.length)];
  }

  several(limit, make) {
    return Array.from({ length: this.below(limit + 1) }, make);
  }

  split(text) {
    const longest = this.pick(1, 3, 40, 1000);
    const pieces = [];
    for (let rest = text; rest; rest = rest.slice(pieces.at(-1).length)) {
      pieces.push(rest.slice(0, 1 + this.below(longest)));
    }
    return pieces;
  }

  field(name, value) {
    const spelling = this.pick(name, name.toLowerCase(), name.toUpperCase());
    return `${spelling}:${this.pick(" ", " ", "", "  ", "\t")}${value}${this.pick("", "", " ")}\r\n`;
  }

  /** Some of these resemble the fields that the parser reads. */
  otherField() {
    const name = this.pick("Server", "X-Content-Length", "Connection-Id", "X-Transfer-Encoding", "Via");
    return this.field(name, this.pick("", "7", "close", "chunked", "content-length: 3", "caf\xe9"));
  }

  chunk(content) {
    const size = content.length.toString(16).padStart(this.pick(1, 1, 8), "0");
    return `${this.pick(size, size.toUpperCase())}${this.pick("", "", ";a", ";a=b", ';a="b;c"')}\r\n${content}`;
  }

  /** Returns the field that announces a body, and the body. */
  framing(content) {
    const kind = this.pick("length", "chunks", "end");
    if (kind === "end") return ["", content];
    if (kind === "length") return [this.field("Content-Length", content.length), content];
    const chunks = this.split(content).map((piece) => `${this.chunk(piece)}\r\n`);
    const trailers = this.several(2, () => this.otherField());
    const coding = `Transfer-Encoding: ${this.pick("chunked", "Chunked", "identity, chunked")}\r\n`;
    return [coding, [...chunks, this.chunk(""), ...trailers, "\r\n"].join("")];
  }

  response() {
    const interim = () => `HTTP/1.1 ${this.pick("100 Continue", "103 Hints")}\r\n${this.otherField()}\r\n`;
    const word = () => this.pick('{"a": 1}', "é", "€", "🔒", "\r\n", "\r\n\r\n", "0\r\n\r\n", OK);
    const status = this.pick(200, 200, 200, 204, 304, 409, 502);
    const content = Buffer.from(this.several(12, word).join("")).toString("latin1");
    const [framing, body] = status === 204 || status === 304 ? ["", ""] : this.framing(content);
    const fields = [
      ...this.several(3, () => this.otherField()),
      ...this.several(2, () => this.field("Ticketing-Service", this.pick("standalone", "no-secret, new"))),
      ...this.several(1, () =>
        this.field("Connection", this.pick("close", "Close", "keep-alive", "x, close")),
      ),
    ];
    fields.splice(this.below(fields.length + 1), 0, framing);
    const line = `HTTP/1.${this.pick(1, 1, 1, 0)} ${status}${this.pick(" OK", " Bad Gateway", " ", "")}\r\n`;
    return [...this.several(2, interim), line, ...fields, "\r\n", body].join("");
  }

  /** Deletes, replaces or inserts a byte. */
  damage(text) {
    const at = this.below(text.length);
    return (
      text.slice(0, at) + this.pick("", "\r", "\n", " ", ":", "1", "x", "\0") + text.slice(at + this.below(2))
    );
  }
}

/** Returns the response in the input of a connection that then ends. */
function parse(pieces) {
  const parser = new ResponseParser();
  for (const piece of pieces) {
    const response = parser.push(piece);
    if (response) return response;
  }
  return parser.end();
}

function tryToParse(pieces) {
  try {
    return parse(pieces);
  } catch (error) {
    assert.match(error.message, /^malformed response|too large$/);
    return undefined;
  }
}

/** Returns what `node:http` reads from the same input, and whether it would keep the connection. */
function parseWithNode(input) {
  const socket = new Duplex({ read() {}, write: (_chunk, _encoding, done) => done() });
  const options = { method: "POST", headers: { connection: "keep-alive" }, createConnection: () => socket };
  return new Promise((resolve) => {
    const request = http.request(options, (response) => {
      const chunks = [];
      response.on("data", (chunk) => chunks.push(chunk));
      response.on("error", () => resolve(undefined));
      response.on("end", () => {
        const service = response.headers["ticketing-service"];
        const content = { status: response.statusCode, text: Buffer.concat(chunks).toString(), service };
        resolve({ content, isKept: request.shouldKeepAlive, version: response.httpVersion });
      });
    });
    request.on("error", () => resolve(undefined));
    request.end(() => {
      socket.push(input, "latin1");
      socket.push(null);
    });
  });
}

test("generated responses are read as node:http reads them, however they are split", async () => {
  const generator = new Generator();
  for (let count = 0; count < RESPONSES; count++) {
    const input = generator.response();
    const { content, isKept, version } = await parseWithNode(input);
    const { reusableMs, ...actual } = parse(generator.split(input));
    assert.deepEqual([actual, reusableMs > 0], [content, isKept && version === "1.1"], JSON.stringify(input));
  }
});

test("a generated response that is cut short is complete only if node:http agrees", async () => {
  const generator = new Generator();
  for (let count = 0; count < RESPONSES; count++) {
    const whole = generator.response();
    const input = whole.slice(0, whole.length - 1 - generator.below(generator.pick(5, whole.length)));
    const expected = await parseWithNode(input);
    assert.equal(parse(generator.split(input))?.text, expected?.content.text, JSON.stringify(input));
  }
});

test("a damaged response is refused, or has one reading", async () => {
  const generator = new Generator();
  let compared = 0;
  for (let count = 0; count < RESPONSES; count++) {
    const input = generator.damage(generator.response());
    const actual = tryToParse([input]);
    assert.equal(tryToParse(generator.split(input))?.text, actual?.text, JSON.stringify(input));
    // The versions of Node differ in what they refuse.
    const expected = actual && (await parseWithNode(input));
    if (!expected) continue;
    compared++;
    const { status, text } = expected.content;
    assert.deepEqual([actual.status, actual.text], [status, text], JSON.stringify(input));
  }
  assert.ok(compared > RESPONSES / 4, `only ${compared} responses were compared`);
});

test("a malformed response is refused without waiting for the connection to end", () => {
  for (const input of [
    "E unknown command\n",
    "HTTP/2 200\r\n\r\n",
    "HTTP/1.1 20 OK\r\n\r\n",
    "HTTP/1.1 101 Switching Protocols\r\n\r\n",
    `${OK}content-length : 1\r\n\r\n`,
    `${OK}a: b\r\n content-length: 1\r\n\r\n`,
    `${OK}a: b\ncontent-length: 1\r\n\r\n`,
    `${OK}content-length: 1\r\ncontent-length: 2\r\n\r\n`,
    `${OK}content-length: 1\r\ntransfer-encoding: chunked\r\n\r\n`,
    ...["", "-1", "+1", "0x1", "1e1", "1 1"].map((length) => `${OK}content-length: ${length}\r\n\r\n`),
    ...["", "-1", "0x1", "1 1", "g"].map((size) => `${CHUNKED}${size}\r\n`),
    `${CHUNKED}1\r\nab\r\n`,
    `${CHUNKED}0\r\n${OK}\r\n`,
  ]) {
    assert.throws(() => new ResponseParser().push(input), /malformed response/, JSON.stringify(input));
  }
});

test("a body has at most 4 MiB, and any other part 16 KiB", () => {
  const mebibyte = "x".repeat(1 << 20);
  const chunk = `100000\r\n${mebibyte}\r\n`;
  for (const [make, limit] of [
    [(size) => [`${OK}content-length: ${size}\r\n\r\n`, "x".repeat(size)], 4 << 20],
    [(size) => [`${OK}\r\n`, mebibyte, "x".repeat(size)], 3 << 20],
    [(size) => [CHUNKED, ...Array(size).fill(chunk), "0\r\n\r\n"], 4],
    [(size) => [`${OK}a: `.padEnd(size - 4, "x"), "\r\n\r\n"], 16 << 10],
    [(size) => [CHUNKED, "0;".padEnd(size - 2, "x"), "\r\n\r\n"], 16 << 10],
    [(size) => [CHUNKED, "0", "\r\na: ".padEnd(size - 4, "x"), "\r\n\r\n"], 16 << 10],
  ]) {
    assert.equal(parse(make(limit)).status, 200);
    assert.throws(() => parse(make(limit + 1)), /too large/);
  }
  assert.throws(() => new ResponseParser().push(OK.padEnd(17 << 10, "x")), /too large/);
});

test("a connection is not reused if more may follow its response", () => {
  for (const input of [
    `${OK}content-length: 1\r\n\r\nab`,
    `${CHUNKED}0\r\n\r\n\r\n`,
    "HTTP/1.1 204 No Content\r\ncontent-length: 1\r\n\r\n",
    "HTTP/1.1 304 Not Modified\r\ntransfer-encoding: chunked\r\n\r\n",
    `${OK}keep-alive: timeout=1\r\ncontent-length: 0\r\n\r\n`,
  ]) {
    assert.equal(parse([input]).reusableMs, 0, JSON.stringify(input));
  }
});
