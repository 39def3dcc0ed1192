import http from "node:http";
import https from "node:https";
import type { Duplex } from "node:stream";
import type { Resolver } from "./resolver.js";

const MAX_RESPONSE_LENGTH = 4 << 20;

export interface Response {
  status: number;
  text: string;
}

/** One HTTP request in flight. */
export interface Post {
  /** The request may have been sent. */
  isConnected: boolean;
  isFinished: boolean;
  /** Closes the connection, unless the request has finished. The result is then a failure. */
  abort(): void;
  /** The response, or a description of the failure. */
  result: Promise<Response | string>;
}

/** A pool of HTTP connections. It has no limit, so a renewal never queues behind a long poll. */
export class Connections {
  readonly #http: http.Agent;
  readonly #https: https.Agent;

  constructor(resolver: Resolver, ca?: string) {
    // The timeout closes idle sockets.
    const options = { keepAlive: true, noDelay: true, timeout: 30_000, lookup: resolver.lookup };
    this.#http = new http.Agent(options);
    this.#https = new https.Agent({ ...options, ca, rejectUnauthorized: true });
  }

  /** Sends a request. If that needs a new connection while more than `maxIdle` are idle, it closes those. */
  post(url: string, secret: string, body: string, maxIdle: number): Post {
    const post = { isConnected: false, isFinished: false, abort() {} };
    const result = new Promise<Response | string>((resolve, reject) => {
      const isTls = url.startsWith("https:");
      const headers = {
        "content-type": "application/json",
        ...(secret && { authorization: `Bearer ${secret}` }),
      };
      const options = { method: "POST", headers, agent: isTls ? this.#https : this.#http };
      const fail = (error: Error) => {
        if (post.isConnected && !post.isFinished) this.closeIdle();
        post.isFinished = true;
        reject(error);
      };
      const pending = (isTls ? https : http).request(url, options, (response) => {
        let text = "";
        response.setEncoding("utf8").on("error", fail);
        response.on("data", (chunk) => {
          text += chunk;
          if (text.length > MAX_RESPONSE_LENGTH) pending.destroy(new Error("response too large"));
        });
        response.on("end", () => {
          post.isFinished = true;
          resolve({ status: response.statusCode ?? 0, text });
        });
      });
      post.abort = () => {
        if (post.isFinished) return;
        post.isFinished = true;
        pending.destroy();
        resolve("no response");
      };
      const connected = () => {
        post.isConnected = true;
      };
      pending.on("error", fail).on("socket", (socket) => {
        if (pending.reusedSocket) return connected();
        socket.once(isTls ? "secureConnect" : "connect", connected);
        if (this.#idle().length > maxIdle) this.closeIdle();
      });
      pending.end(body);
    });
    return Object.assign(post, { result: result.catch((error) => error.message || String(error.code)) });
  }

  /**
   * If one connection has died silently, as in a load balancer's failover, the idle ones may have too. Trying
   * them one by one could use up a lease.
   */
  closeIdle(): void {
    for (const socket of this.#idle()) socket.destroy();
  }

  /** Closes the idle connections, and from now on each connection after its response. */
  close(): void {
    this.#http.maxFreeSockets = this.#https.maxFreeSockets = 0;
    this.closeIdle();
  }

  #idle(): Duplex[] {
    return [this.#http, this.#https].flatMap((agent) =>
      Object.values(agent.freeSockets).flatMap((s) => s ?? []),
    );
  }
}
