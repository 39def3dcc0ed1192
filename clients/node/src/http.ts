import http from "node:http";
import https from "node:https";
import { isIP, type Socket } from "node:net";
import tls from "node:tls";
import type { Node } from "./node.js";
import { IS_BUN, IS_NODE, MAX_POLLS } from "./runtime.js";
import { now } from "./time.js";
import { polled } from "./timer.js";
import { agentOf, BUN_CONNECT_FAILURE, preventResend } from "./undocumented.js";

const IDLE_TIMEOUT_MS = 30_000;
/** After this time, an idle connection may have been closed without the event loop having read that. */
const UNREAD_AFTER_MS = 100;
/** Above this number, a new connection replaces an idle one to another node. */
const TARGET_CONNECTIONS = 16;
const MAX_RESPONSE_LENGTH = 4 << 20;
const CERTIFICATE_CODES = /^UNABLE_TO_|CERT/;
const CONNECT_CODES = ["ECONNREFUSED", BUN_CONNECT_FAILURE];

/** The long polls of this process that are in flight. */
let polls = 0;

export interface Response {
  status: number;
  text: string;
  /** The `Ticketing-Service` header (HT-8). */
  service?: string;
}

/** One HTTP request, as {@link Agents.post} needs it. */
export interface Post {
  readonly node: Node;
  readonly route: string;
  /** It is a watch, or an acquire that waits on its own route. */
  readonly isPoll: boolean;
  /** The request may have been sent. */
  isSent: boolean;
  /** Closes the connection, if the request is in flight. The result is then a failure. */
  abort?: () => void;
  /** Returns the body. It is called once there is a connection. */
  encode(): string;
}

/** The connections of a client. They have no limit, so a renewal never queues behind a long poll. */
export class Agents {
  readonly #http: http.Agent;
  readonly #https: https.Agent;
  /** When the event loop is last known to have read the idle connections. */
  #readAt = -Infinity;

  constructor(ca?: string) {
    // Bun silently resends a request whose reused connection fails, and cannot close idle connections.
    const options = { keepAlive: !IS_BUN, noDelay: true, timeout: IDLE_TIMEOUT_MS };
    this.#http = new http.Agent(options);
    // The file may hold an intermediate CA without its root. Node ignores the option before 20.18 and 22.9.
    const anchors = { ca, allowPartialTrustChain: true };
    // Given `ca`, Node blocks the event loop to parse it for each connection. Given a `secureContext`, Bun skips
    // the check of the host name.
    const trust = ca && IS_NODE ? { secureContext: tls.createSecureContext(anchors) } : { ca };
    this.#https = new https.Agent({ ...options, ...trust, rejectUnauthorized: true });
  }

  /** Returns the response, or a description of the failure. */
  async post(post: Post, secret: string): Promise<Response | string> {
    const { isPoll } = post;
    if (isPoll && polls >= MAX_POLLS) return "too many concurrent waits; raise BUN_CONFIG_MAX_HTTP_REQUESTS";
    if (isPoll) polls++;
    try {
      return await this.#exchange(post, secret);
    } catch (error) {
      const { message, code = "" } = error as NodeJS.ErrnoException;
      const hasBadCertificate = CERTIFICATE_CODES.test(code);
      // These errors precede the request. Bun has no other way to tell.
      if (hasBadCertificate || CONNECT_CODES.includes(code)) post.isSent = false;
      return hasBadCertificate ? `certificate refused: ${message || code}` : message || code;
    } finally {
      post.abort = undefined;
      if (isPoll) polls--;
    }
  }

  /**
   * If one connection has died silently, as in a load balancer's failover, the idle ones may have too. Trying
   * them one by one could use up a lease.
   */
  closeIdle(): void {
    for (const socket of this.#idle()) socket.destroy();
  }

  /**
   * Returns what a release must wait for, if a blocked event loop may have left an idle connection unread. A release
   * that fails on a closed connection is in doubt, so its retry could not reveal that the lock was broken.
   */
  checkIdle(): Promise<void> | undefined {
    const isCurrent = now() - this.#readAt < UNREAD_AFTER_MS || this.#idle().length === 0;
    return isCurrent ? undefined : this.#readIdle();
  }

  /** The first turn of the event loop may read only what precedes a connection's end. Idle timeouts also fire. */
  async #readIdle(): Promise<void> {
    const start = now();
    await polled();
    await polled();
    this.#readAt = now();
    const wasBlockedAgain = this.#readAt - start >= UNREAD_AFTER_MS;
    for (const socket of this.#idle()) {
      if (wasBlockedAgain || !socket.writable) socket.destroy();
    }
  }

  /** Closes the idle connections, and from now on each connection after its response. */
  close(): void {
    this.#http.maxFreeSockets = 0;
    this.#https.maxFreeSockets = 0;
    this.closeIdle();
  }

  #idle(): Socket[] {
    const lists = [this.#http, this.#https].flatMap((agent) => Object.values(agent.freeSockets));
    return lists.flatMap((list) => list ?? []).filter((socket) => !socket.destroyed);
  }

  #closeOneIdleAboveTarget(): void {
    const idle = this.#idle();
    const lists = [this.#http, this.#https].flatMap((agent) => Object.values(agent.sockets));
    const busy = lists.reduce((sum, list) => sum + (list?.length ?? 0), 0);
    if (busy + idle.length > TARGET_CONNECTIONS) idle[0]?.destroy();
  }

  #exchange(post: Post, secret: string): Promise<Response> {
    return new Promise((resolve, reject) => {
      const request = this.#open(post, secret);
      if (!request.reusedSocket) this.#closeOneIdleAboveTarget();
      const fail = (error: Error) => {
        reject(error);
        request.destroy();
      };
      const write = () => {
        post.isSent = true;
        request.end(post.encode());
      };
      post.abort = () => fail(new Error("no response"));
      request.on("error", reject);
      request.on("response", (response) => read(response, resolve, fail));
      if (request.reusedSocket || IS_BUN || this.#isIntercepted(request)) write();
      else {
        const event = post.node.url.protocol === "https:" ? "secureConnect" : "connect";
        request.once("socket", (socket) => socket.once(event, write));
      }
      preventResend(request);
    });
  }

  /** HTTP mocks replace the agent, and connect only once they have the whole request. */
  #isIntercepted(request: http.ClientRequest): boolean {
    const agent = agentOf(request);
    return agent !== this.#http && agent !== this.#https;
  }

  #open({ node, route }: Post, secret: string): http.ClientRequest {
    const { protocol, host, port, pathname } = node.url;
    const headers: http.OutgoingHttpHeaders = { host, "content-type": "application/json" };
    if (secret) headers.authorization = `Bearer ${secret}`;
    const path = `${pathname === "/" ? "" : pathname}/v1/${route}`;
    const options = { method: "POST", host: node.address, port, path, headers, agent: this.#http };
    if (protocol === "http:") return http.request(options);
    const servername = isIP(node.hostname) ? undefined : node.hostname;
    return https.request({ ...options, agent: this.#https, servername });
  }
}

function read(
  response: http.IncomingMessage,
  resolve: (response: Response) => void,
  fail: (error: Error) => void,
): void {
  let text = "";
  response.setEncoding("utf8");
  response.on("data", (chunk: string) => {
    text += chunk;
    if (text.length > MAX_RESPONSE_LENGTH) fail(new Error("response too large"));
  });
  response.on("error", fail);
  const service = response.headers["ticketing-service"]?.toString();
  response.on("end", () => resolve({ status: response.statusCode ?? 0, text, service }));
}
