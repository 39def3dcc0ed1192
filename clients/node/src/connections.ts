import net from "node:net";
import tls from "node:tls";
import type { Resolver } from "./resolver.js";
import { concat, parseResponse, type Response } from "./response.js";

const IDLE_TIMEOUT_MS = 30_000;
const MAX_IDLE = 256;
const EMPTY: Buffer = Buffer.alloc(0);

/** One HTTP request in flight. */
export interface Post {
  /** The request may have been sent. */
  isConnected: boolean;
  /** Closes the connection, unless the request has finished. The result is then a failure. */
  abort(): void;
  /** The response, or a description of the failure. */
  result: Promise<Response | string>;
}

interface Connection {
  node: number;
  socket: net.Socket;
  received: Buffer;
  /** The request in flight, and the function that resolves its result. */
  current?: [Post, (result: Response | string) => void];
}

/**
 * A pool of HTTP/1.1 connections. It has no limit, so a renewal never queues behind a long poll. It does not use
 * `node:http`, where one exchange costs as much as a whole batch of operations.
 */
export class Connections {
  readonly #urls: URL[];
  /** For each node, the parts of a request before and after the route. */
  readonly #heads: [string, string][];
  readonly #resolver: Resolver;
  readonly #ca?: string;
  #context?: tls.SecureContext;
  /** For each node, a TLS session that a new connection can resume. */
  readonly #sessions = new Map<number, Buffer>();
  /** The most recently used is last. */
  #idle: Connection[] = [];
  #isClosed = false;

  constructor(urls: string[], resolver: Resolver, ca?: string) {
    this.#urls = urls.map((url) => new URL(`${url}/v1/`));
    this.#heads = this.#urls.map(({ pathname, host }) => [
      `POST ${pathname}`,
      ` HTTP/1.1\r\nhost: ${host}\r\ncontent-type: application/json\r\n`,
    ]);
    this.#resolver = resolver;
    this.#ca = ca;
  }

  /**
   * Sends a request, and gets its body from `encode` once it has a connection. If that needs a new connection
   * while more than `maxIdle` are idle, it closes those.
   */
  post(node: number, route: string, secret: string, encode: () => string, maxIdle: number): Post {
    const post = { isConnected: false, abort() {} } as Post;
    post.result = new Promise((resolve) => {
      try {
        const index = this.#idle.findLastIndex((connection) => connection.node === node);
        if (index < 0 && this.#idle.length > maxIdle) this.closeIdle();
        const connection = index < 0 ? this.#connect(node) : (this.#idle.splice(index, 1)[0] as Connection);
        const socket = connection.socket.ref();
        const [before, after] = this.#heads[node] as [string, string];
        const authorization = secret && `authorization: Bearer ${secret}\r\n`;
        const write = () => {
          const body = encode();
          const head = `${before}${route}${after}${authorization}content-length: ${Buffer.byteLength(body)}`;
          post.isConnected = true;
          socket.write(`${head}\r\n\r\n${body}`);
        };
        post.abort = () => connection.current?.[0] === post && this.#finish(connection, "no response");
        connection.current = [post, resolve];
        if (index >= 0) write();
        else socket.once(socket instanceof tls.TLSSocket ? "secureConnect" : "connect", write);
      } catch (error) {
        resolve(describe(error));
      }
    });
    return post;
  }

  /**
   * If one connection has died silently, as in a load balancer's failover, the idle ones may have too. Trying
   * them one by one could use up a lease.
   */
  closeIdle(): void {
    for (const { socket } of this.#idle.splice(0)) socket.destroy();
  }

  /** Closes the idle connections, and from now on each connection after its response. */
  close(): void {
    this.#isClosed = true;
    this.closeIdle();
  }

  #connect(node: number): Connection {
    const { protocol, hostname, port } = this.#urls[node] as URL;
    const [isTls, host] = [protocol === "https:", hostname.replace(/^\[|\]$/g, "")];
    const address = { host, port: Number(port || (isTls ? 443 : 80)), lookup: this.#resolver.lookup };
    const socket = isTls ? this.#connectTls(node, address) : net.connect(address);
    const connection: Connection = { node, socket, received: EMPTY };
    socket.setNoDelay().setKeepAlive(true, 1000).setTimeout(IDLE_TIMEOUT_MS);
    socket.on("data", (bytes: Buffer) => this.#receive(connection, bytes, false));
    socket.on("end", () => this.#receive(connection, EMPTY, true));
    socket.on("error", (error) => this.#fail(connection, describe(error)));
    socket.on("timeout", () => connection.current || this.#finish(connection, "idle"));
    return connection;
  }

  #connectTls(node: number, address: tls.ConnectionOptions & { host: string }): net.Socket {
    this.#context ??= tls.createSecureContext({ ca: this.#ca });
    const servername = net.isIP(address.host) ? undefined : address.host;
    const security = {
      secureContext: this.#context,
      session: this.#sessions.get(node),
      rejectUnauthorized: true,
    };
    return tls
      .connect({ ...address, servername, ...security })
      .on("session", (session) => this.#sessions.set(node, session))
      .on("error", () => this.#sessions.delete(node));
  }

  #receive(connection: Connection, bytes: Buffer, isLast: boolean): void {
    const { received, current } = connection;
    connection.received = received.length > 0 ? concat([received, bytes]) : bytes;
    try {
      const response = current && parseResponse(connection.received, isLast);
      if (response) this.#finish(connection, response);
      else if (isLast || !current) this.#fail(connection, "the connection was closed before the response");
    } catch (error) {
      this.#fail(connection, describe(error));
    }
  }

  #fail(connection: Connection, failure: string): void {
    if (connection.current?.[0].isConnected) this.closeIdle();
    this.#finish(connection, failure);
  }

  /** Ends the request in flight, if there is one, and keeps or closes the connection. */
  #finish(connection: Connection, result: Response | string): void {
    const { socket, current } = connection;
    connection.current = undefined;
    connection.received = EMPTY;
    if (typeof result !== "string" && result.isReusable && !this.#isClosed && this.#idle.length < MAX_IDLE) {
      socket.unref();
      this.#idle.push(connection);
    } else {
      socket.destroy();
      this.#idle = this.#idle.filter((other) => other !== connection);
    }
    current?.[1](result);
  }
}

/** The error after all addresses of a host have failed has only a code. */
function describe(error: unknown): string {
  const { message, code } = error as NodeJS.ErrnoException;
  return message || String(code);
}
