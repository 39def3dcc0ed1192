// The syntax of an HTTP/1 response (RFC 9112). Every string of input has one character for each byte.

/** For a head, for the trailers, and for the line that starts a chunk. */
const MAX_HEAD_BYTES = 16 << 10;
const MAX_BODY_BYTES = 4 << 20;
/** A connection is given up this long before its server has announced to close it. */
const KEEP_ALIVE_MARGIN_MS = 1000;

const VERSION = "HTTP/1.";
const FIELD_LINES = "(?:[-!#-'*+.^`|~\\w]+:[\\t -~\\x80-\\xff]*\\r\\n)*";
const HEAD = new RegExp(`^HTTP/1\\.[01] [1-9]\\d\\d(?: [^\\r\\n]*)?\\r\\n${FIELD_LINES}\\r\\n$`);
const TRAILERS = new RegExp(`^\\r\\n${FIELD_LINES}\\r\\n$`);
const KNOWN_FIELD = /\n(connection|content-length|keep-alive|ticketing-service|transfer-encoding):([^\r]*)/gi;
const CHUNK_SIZE = /^[\da-f]+(?=[ \t]*(?:;[^\r\n]*)?\r\n$)/i;

export interface Response {
  status: number;
  text: string;
  /** The `Ticketing-Service` header (HT-8). */
  service?: string;
  /** How long the connection may be idle before its next request. It is 0 if the connection must not be reused. */
  reusableMs: number;
}

/** The values of a repeated field are joined with commas. */
interface Fields {
  connection?: string;
  "content-length"?: string;
  "keep-alive"?: string;
  "ticketing-service"?: string;
  "transfer-encoding"?: string;
}

/** What the parser expects next. */
type Part = "head" | "body" | "rest" | "chunk size" | "chunk" | "chunk end" | "trailers" | "nothing";

/** Reads one response, however its bytes are split. Its methods throw if the response is malformed or too large. */
export class ResponseParser {
  readonly #response: Response = { status: 0, text: "", service: undefined, reusableMs: 0 };
  #part: Part = "head";
  #input = "";
  #body = "";
  /** The bytes that the body or the current chunk still lacks. */
  #missing = 0;

  /** Returns the response once it is complete. */
  push(input: string): Response | undefined {
    this.#input += input;
    while (this.#part !== "nothing") {
      if (!this.#advance()) return undefined;
    }
    // The surplus would be taken for the response to the next request.
    if (this.#input !== "") this.#response.reusableMs = 0;
    return this.#finish();
  }

  /** Returns the response if the end of the connection completes it. */
  end(): Response | undefined {
    return this.#part === "rest" ? this.#finish() : undefined;
  }

  /** Reads the expected part, and returns false if that needs more input. */
  #advance(): boolean {
    switch (this.#part) {
      case "head":
        return this.#readHead();
      case "body":
        return this.#readContent("nothing");
      case "chunk size":
        return this.#readChunkSize();
      case "chunk":
        return this.#readContent("chunk end");
      case "chunk end":
        return this.#readChunkEnd();
      case "trailers":
        return this.#readTrailers();
      default:
        this.#expect(this.#input.length);
        this.#readContent("rest");
        return false;
    }
  }

  #readHead(): boolean {
    // Another protocol may never send an empty line.
    if (!VERSION.startsWith(this.#input.slice(0, VERSION.length))) throw malformed("it is not HTTP/1");
    const head = this.#takeThrough("\r\n\r\n");
    if (head === undefined) return false;
    if (!HEAD.test(head)) throw malformed("its status line or a header is invalid");
    const status = Number(head.slice(9, 12));
    if (status === 101) throw malformed("it switches protocols");
    if (status < 200) return true;
    const fields = knownFields(head);
    this.#response.status = status;
    this.#response.service = fields["ticketing-service"];
    const isDelimited = this.#startBody(status, fields);
    const isPersistent = head[VERSION.length] === "1" && !/\bclose\b/i.test(fields.connection ?? "");
    if (isDelimited && isPersistent) this.#response.reusableMs = idleLimit(fields["keep-alive"]);
    return true;
  }

  /** Selects the framing. Returns true if it leaves no doubt about where the next response would start. */
  #startBody(status: number, { "content-length": length, "transfer-encoding": coding }: Fields): boolean {
    if (length !== undefined && (coding !== undefined || !/^\d+$/.test(length))) {
      throw malformed("its length is invalid or ambiguous");
    }
    if (status === 204 || status === 304) {
      this.#part = "nothing";
      return coding === undefined && Number(length ?? 0) === 0;
    }
    if (length !== undefined) {
      this.#expect(Number(length));
      this.#part = "body";
    } else {
      this.#part = /(?:^|,)[ \t]*chunked$/i.test(coding ?? "") ? "chunk size" : "rest";
    }
    return this.#part !== "rest";
  }

  #expect(bytes: number): void {
    if (this.#body.length + bytes > MAX_BODY_BYTES) throw new Error("response too large");
    this.#missing = bytes;
  }

  #readContent(next: Part): boolean {
    const content = this.#take(this.#missing);
    this.#body += content;
    this.#missing -= content.length;
    if (this.#missing > 0) return false;
    this.#part = next;
    return true;
  }

  #readChunkSize(): boolean {
    const line = this.#takeThrough("\r\n");
    if (line === undefined) return false;
    const digits = CHUNK_SIZE.exec(line);
    if (!digits) throw malformed("the size of a chunk is invalid");
    this.#expect(Number.parseInt(digits[0], 16));
    this.#part = this.#missing > 0 ? "chunk" : "trailers";
    // With this line's break, the trailers end like a head even if there are none.
    if (this.#part === "trailers") this.#input = `\r\n${this.#input}`;
    return true;
  }

  #readChunkEnd(): boolean {
    if (this.#input.length < 2) return false;
    if (this.#take(2) !== "\r\n") throw malformed("a chunk is longer than its size");
    this.#part = "chunk size";
    return true;
  }

  #readTrailers(): boolean {
    const trailers = this.#takeThrough("\r\n\r\n");
    if (trailers === undefined) return false;
    if (!TRAILERS.test(trailers)) throw malformed("a trailer is invalid");
    this.#part = "nothing";
    return true;
  }

  /** Returns the input up to the end of `delimiter`, if that has arrived. */
  #takeThrough(delimiter: string): string | undefined {
    const index = this.#input.indexOf(delimiter);
    const length = index < 0 ? this.#input.length : index + delimiter.length;
    if (length > MAX_HEAD_BYTES) throw new Error("response headers too large");
    return index < 0 ? undefined : this.#take(length);
  }

  #take(length: number): string {
    const taken = this.#input.slice(0, length);
    this.#input = this.#input.slice(length);
    return taken;
  }

  /** Decodes only the whole body, because a character can span reads and chunks. */
  #finish(): Response {
    const body = this.#body;
    const isAscii = Buffer.byteLength(body) === body.length;
    this.#response.text = isAscii ? body : Buffer.from(body, "latin1").toString();
    return this.#response;
  }
}

/** The cause never quotes the response, in which a server may echo the secret. */
function malformed(cause: string): Error {
  return new Error(`malformed response: ${cause}`);
}

function knownFields(head: string): Fields {
  const fields: Fields = {};
  for (let match = KNOWN_FIELD.exec(head); match; match = KNOWN_FIELD.exec(head)) {
    const name = (match[1] as string).toLowerCase() as keyof Fields;
    const value = (match[2] as string).trim();
    fields[name] = fields[name] === undefined ? value : `${fields[name]}, ${value}`;
  }
  return fields;
}

function idleLimit(keepAlive?: string): number {
  const seconds = keepAlive && /\btimeout=(\d+)/i.exec(keepAlive)?.[1];
  return seconds ? Math.max(Number(seconds) * 1000 - KEEP_ALIVE_MARGIN_MS, 0) : Infinity;
}
