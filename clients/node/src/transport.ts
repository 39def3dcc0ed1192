import { statSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { inspect } from "node:util";
import { baseUrls, type Config, readCa, readSecret } from "./config.js";
import { TicketingError } from "./errors.js";
import { parseReply, type Reply, toError } from "./reply.js";
import { Resolver } from "./resolver.js";
import { now, startTimeout, withSignal } from "./time.js";

/** Counted from when a response is due. */
export const RESPONSE_TIMEOUT_MS = 2000;
/** For a release or cancel, an acquire after its wait, and work after `close`. */
export const SETTLE_TIMEOUT_MS = 5000;
export const MIN_BACKOFF_MS = 60;
const MAX_BACKOFF_MS = 500;
/** For all nodes to load a new secret. */
const ROTATION_GRACE_MS = 10_000;
const MAX_COPIES = 4;
const MAX_RESPONSE_LENGTH = 4 << 20;

/** An operation that is safe to repeat on any node. */
export interface Request {
  operation: string;
  /** Returns the body of the next copy, and the time after which to try another node. */
  build(isRetry: boolean): [body: object, timeoutMs: number];
  /** Returns true if a 200 response has the required fields. */
  isComplete(reply: Reply): boolean;
  /** Returns true if a definite error ends the request. */
  isFinal(code: string): boolean;
}

export interface Outcome {
  /** A 200, `still_waiting` or a final error. If the signal aborted first, a 401 that was being retried. */
  reply?: Reply;
  lastFailure: string;
  /** Another copy may have been executed. */
  inDoubt: boolean;
}

interface Copy {
  /** The copy may have been sent, and has no definite result. */
  inDoubt: boolean;
  pending?: http.ClientRequest;
  /** A 401 that would be final if no rotation could be in progress. */
  refusal?: Reply;
}

/** Sends requests to whichever node responds. */
export class Transport {
  readonly #config: Config;
  readonly urls: string[];
  readonly #resolver: Resolver;
  readonly #http: http.Agent;
  readonly #https: https.Agent;
  #secret: string;
  #preferred = 0;
  #nextWarning = 0;
  /** The API has responded at least once. */
  #isReached = false;
  /** A server has accepted the secret since the last refusal. */
  #isAccepted = false;
  #graceUntil = 0;

  constructor(config: Config) {
    this.#config = { ...config };
    this.urls = baseUrls(config);
    this.#secret = readSecret(config);
    this.#resolver = new Resolver(this.urls);
    // Without a connection limit, a renewal never queues behind a long poll. The timeout closes idle sockets.
    const options = { keepAlive: true, noDelay: true, timeout: 30_000, lookup: this.#resolver.lookup };
    this.#http = new http.Agent(options);
    this.#https = new https.Agent({ ...options, ca: readCa(config), rejectUnauthorized: true });
  }

  /**
   * Repeats a request until it has a reply or the signal aborts. A copy that times out stays in flight beside
   * the next one, so neither a frozen node nor a slow cluster defeats the request.
   */
  call(request: Request, signal: AbortSignal): Promise<Outcome> {
    return new Promise((resolve) => {
      const copies: Copy[] = [];
      const start = now();
      let [count, backoff, lastFailure] = [0, MIN_BACKOFF_MS, "no response"];
      let [inDoubt, isDone] = [false, false];
      let cancelRetry = () => {};
      let refusal: Reply | undefined;

      const drop = (copy?: Copy) => {
        if (!copy) return;
        inDoubt ||= copy.inDoubt;
        copy.pending?.destroy();
        copy.pending = undefined;
      };
      const finish = (reply?: Reply) => {
        isDone = true;
        cancelRetry();
        signal.removeEventListener("abort", abort);
        copies.forEach(drop);
        resolve({ reply, lastFailure, inDoubt });
      };
      const abort = () => finish(refusal);
      const launch = (node: number) => {
        const [body, timeoutMs] = request.build(++count > 1);
        const url = this.urls[node] as string;
        const copy: Copy = { inDoubt: false };
        const retryAfter = (ms: number, failure?: string) => {
          const retry = () => {
            if (failure === undefined) this.#closeIdleConnections();
            lastFailure = `${url}: ${failure ?? this.#resolver.obstacle(url) ?? "no response"}`;
            const next = (node + 1) % this.urls.length;
            if (this.#preferred === node) this.#preferred = next;
            launch(next);
            if (now() - start >= RESPONSE_TIMEOUT_MS) this.warn(request.operation, lastFailure);
          };
          cancelRetry();
          cancelRetry = startTimeout(ms, retry);
        };
        if (copies.push(copy) > MAX_COPIES) drop(copies.shift());
        retryAfter(timeoutMs);
        this.#send(`${url}/v1/${request.operation}`, request, body, copy).then((result) => {
          if (isDone) return;
          refusal = copy.refusal ?? refusal;
          if (typeof result !== "string") {
            // An abort before this point discards the reply, so the copy stays in doubt until now.
            copy.inDoubt = false;
            this.#preferred = node;
            finish(result);
          } else if (copy === copies.at(-1)) {
            // An earlier copy fails when the latest supersedes it, which is no reason to send another.
            lastFailure = `${url}: ${result}`;
            if (count < this.urls.length) return retryAfter(0, result);
            retryAfter((backoff * (1 + Math.random())) / 2, result);
            backoff = Math.min(2 * backoff, MAX_BACKOFF_MS, timeoutMs);
          }
        });
      };

      if (signal.aborted) return finish();
      signal.addEventListener("abort", abort);
      this.#resolver.prefetch();
      launch(this.#preferred);
    });
  }

  /** Sends a release or cancel, which no signal may interrupt. */
  async settle(operation: string, body: object, isComplete: Request["isComplete"]): Promise<Outcome> {
    const build: Request["build"] = () => [body, RESPONSE_TIMEOUT_MS];
    const request = { operation, build, isComplete, isFinal: (code: string) => code !== "busy" };
    const outcome = await withSignal([], SETTLE_TIMEOUT_MS, (signal) => this.call(request, signal));
    const { reply, inDoubt } = outcome;
    return reply?.code ? { inDoubt, lastFailure: toError(reply).message } : outcome;
  }

  /** Returns the error for a request that got no final response. */
  unavailable(failure: string): TicketingError {
    const hint = this.#isReached ? "" : " (check the URL's scheme and port against the server's listen-http)";
    return new TicketingError("unavailable", `lock service unavailable: ${failure}${hint}`);
  }

  warn(operation: string, failure: string): void {
    if (now() < this.#nextWarning) return;
    this.#nextWarning = now() + 60_000;
    const message = `retrying ${operation}: ${failure}`;
    const emit = (text: string) => process.emitWarning(text, "TicketingWarning");
    const { onWarning = emit } = this.#config;
    // A failing logger must not end the process, or the operation that is being retried.
    (async () => onWarning(message))().catch((error) =>
      emit(`${message}; onWarning failed: ${inspect(error)}`),
    );
  }

  /** Closes the idle connections, and from now on each connection after its response. */
  close(): void {
    this.#http.maxFreeSockets = this.#https.maxFreeSockets = 0;
    this.#closeIdleConnections();
  }

  /**
   * If one connection has died silently, as in a load balancer's failover, the idle ones may have too. Trying
   * them one by one could use up a lease.
   */
  #closeIdleConnections(): void {
    for (const socket of [this.#http, this.#https]
      .flatMap((agent) => Object.values(agent.freeSockets))
      .flat()) {
      socket?.destroy();
    }
  }

  /** Posts one copy. Returns the reply that ends the request, or a description of the failure. */
  async #send(url: string, request: Request, body: object, copy: Copy): Promise<Reply | string> {
    const [secret, sent] = [this.#secret, now()];
    const response = await this.#post(url, secret, JSON.stringify(body), copy).catch((error: Error) => error);
    if (response instanceof Error) {
      if (copy.inDoubt && copy.pending) this.#closeIdleConnections();
      return response.message || String((response as { code?: string }).code);
    }
    const { status, text } = response;
    const reply = parseReply(text, sent);
    const isProblem = status >= 400 && typeof reply?.code === "string" && reply.code !== "";
    if (!reply || !(isProblem || (status === 200 && !reply.code && request.isComplete(reply)))) {
      return `unexpected response with HTTP status ${status}`;
    }
    this.#isReached = true;
    if (!reply.code || (reply.code === "still_waiting" && request.operation === "acquire")) {
      this.#isAccepted = true;
      return reply;
    }
    copy.inDoubt = reply.definite !== true;
    const isRotating = status === 401 && this.#mayBeRotating(secret);
    if (!copy.inDoubt && request.isFinal(reply.code)) {
      if (!isRotating) return reply;
      copy.refusal = reply;
    }
    return toError(reply).message;
  }

  /**
   * Returns true to retry after a server refused a secret. Nodes load a new secret one by one, so a secret
   * that has worked or has just changed gets a grace period.
   */
  #mayBeRotating(refused: string): boolean {
    if (this.#reloadSecret() !== refused || this.#isAccepted) this.#graceUntil = now() + ROTATION_GRACE_MS;
    this.#isAccepted = false;
    return now() < this.#graceUntil;
  }

  #post(url: string, secret: string, body: string, copy: Copy): Promise<{ status: number; text: string }> {
    return new Promise((resolve, reject) => {
      const isTls = url.startsWith("https:");
      const headers = {
        "content-type": "application/json",
        ...(secret && { authorization: `Bearer ${secret}` }),
      };
      const options = { method: "POST", headers, agent: isTls ? this.#https : this.#http };
      const pending = (isTls ? https : http).request(url, options, (response) => {
        let text = "";
        response.setEncoding("utf8").on("error", reject);
        response.on("data", (chunk) => {
          text += chunk;
          if (text.length > MAX_RESPONSE_LENGTH) pending.destroy(new Error("response too large"));
        });
        response.on("end", () => {
          copy.pending = undefined;
          resolve({ status: response.statusCode ?? 0, text });
        });
      });
      copy.pending = pending.on("error", reject);
      pending.on("socket", (socket) => {
        const connected = () => {
          copy.inDoubt = true;
        };
        if (pending.reusedSocket) connected();
        else socket.once(isTls ? "secureConnect" : "connect", connected);
      });
      pending.end(body);
    });
  }

  /** Returns the current secret. */
  #reloadSecret(): string {
    const { secretFile } = this.#config;
    try {
      // A pipe can be read only once.
      if (secretFile && statSync(secretFile).isFile()) this.#secret = readSecret(this.#config);
    } catch {
      // The file is being rewritten, so the old secret stays in use.
    }
    return this.#secret;
  }
}
