import type { Socket } from "node:net";
import type { Dialer } from "./dialer.js";
import type { Node } from "./node.js";
import { type Response, ResponseParser } from "./response.js";

export const IDLE_TIMEOUT_MS = 30_000;
const CERTIFICATE_CODES = /^UNABLE_TO_|CERT/;

/** All connections of a thread read into this buffer, and each copies its bytes out before the next read. */
const buffer = Buffer.allocUnsafeSlow(64 << 10) as unknown as Uint8Array;

/** One HTTP request, as a connection needs it. */
export interface Post {
  readonly node: Node;
  readonly route: string;
  /** The request may have been sent. */
  isSent: boolean;
  /** Closes the connection, if the request is in flight. The result is then a failure. */
  abort?: () => void;
  /** Returns the body. It is called once there is a connection. */
  encode(): string;
}

/** What a connection needs of its pool. */
export interface Owner {
  onIdle(connection: Connection, reusableMs: number): void;
  onClosed(connection: Connection): void;
}

interface Exchange {
  readonly post: Post;
  readonly secret: string;
  readonly parser: ResponseParser;
  readonly resolve: (result: Response | string) => void;
}

/** An HTTP/1.1 connection, which carries one request at a time and never repeats one. */
export class Connection {
  readonly #owner: Owner;
  readonly #socket: Socket;
  /** The request's text before and after its route. */
  readonly #prefix: string;
  readonly #headers: string;
  readonly #abort = () => this.close();
  #state: "connecting" | "open" | "closed" = "connecting";
  #exchange?: Exchange;

  constructor(
    readonly node: Node,
    dialer: Dialer,
    owner: Owner,
  ) {
    // `URL` removes or escapes line breaks and spaces, so neither part can add a line to a request.
    const { host, pathname } = node.url;
    this.#prefix = `POST ${pathname === "/" ? "" : pathname}/v1/`;
    this.#headers = ` HTTP/1.1\r\nhost: ${host}\r\ncontent-type: application/json\r\n`;
    this.#owner = owner;
    // Bun passes a buffer of its own.
    const callback = (length: number, bytes: unknown) => this.#onRead(bytes as Buffer, length);
    this.#socket = dialer.dial(node, { buffer, callback }, () => this.#onReady());
    this.#socket.on("error", (error) => this.close(describe(error)));
    this.#socket.on("end", () => this.#onEnd());
    this.#socket.on("close", () => this.#onEnd());
    this.#socket.on("timeout", () => this.#onTimeout());
    this.#socket.setTimeout(IDLE_TIMEOUT_MS);
  }

  /** Returns the response, or a description of the failure. `secret` must have passed the checks of config.ts. */
  send(post: Post, secret: string): Promise<Response | string> {
    return new Promise((resolve) => {
      this.#exchange = { post, secret, parser: new ResponseParser(), resolve };
      post.abort = this.#abort;
      if (this.#state === "open") this.#write(this.#exchange);
    });
  }

  /** Fails the request in flight, if there is one. */
  close(failure = "no response"): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.#socket.destroy();
    this.#owner.onClosed(this);
    this.#finish(failure);
  }

  #onReady(): void {
    if (this.#state === "closed") return;
    this.#state = "open";
    if (this.#exchange) this.#write(this.#exchange);
  }

  #write({ post, secret }: Exchange): void {
    post.isSent = true;
    const body = post.encode();
    const authorization = secret ? `authorization: Bearer ${secret}\r\n` : "";
    const head = `${this.#prefix}${post.route}${this.#headers}${authorization}`;
    this.#socket.ref();
    this.#socket.write(`${head}content-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`);
  }

  /** Returns true, which keeps the socket reading. */
  #onRead(bytes: Buffer, length: number): boolean {
    // Bytes that no request has asked for, such as a proxy's 408, must not answer the next one.
    if (!this.#exchange?.post.isSent) {
      this.close("unexpected data before the request");
      return true;
    }
    try {
      const response = this.#exchange.parser.push(bytes.toString("latin1", 0, length));
      if (response) this.#onResponse(response);
    } catch (error) {
      this.close((error as Error).message);
    }
    return true;
  }

  #onResponse(response: Response): void {
    this.#finish(response);
    if (response.reusableMs === 0) {
      this.close();
      return;
    }
    this.#socket.unref();
    this.#owner.onIdle(this, response.reusableMs);
  }

  #onEnd(): void {
    const response = this.#exchange?.parser.end();
    if (response) this.#finish(response);
    this.close("the connection closed without a complete response");
  }

  /** A request has its own timeouts. */
  #onTimeout(): void {
    if (!this.#exchange) this.close();
  }

  #finish(result: Response | string): void {
    const exchange = this.#exchange;
    if (!exchange) return;
    this.#exchange = undefined;
    exchange.post.abort = undefined;
    exchange.resolve(result);
  }
}

export function describe({ message, code = "" }: NodeJS.ErrnoException): string {
  return CERTIFICATE_CODES.test(code) ? `certificate refused: ${message || code}` : message || code;
}
