import { statSync } from "node:fs";
import { inspect } from "node:util";
import { Call, type Copy, Exchange, type Outcome, RESPONSE_TIMEOUT_MS, type Request } from "./call.js";
import { baseUrls, type Config, readCa, readSecret } from "./config.js";
import { Connections } from "./connections.js";
import { TicketingError } from "./errors.js";
import { Lane, MAX_EXCHANGES } from "./lane.js";
import { parseReplies, type Reply, toError } from "./reply.js";
import { Resolver } from "./resolver.js";
import { now } from "./time.js";
import { Trigger } from "./trigger.js";

/** For a release or cancel, an acquire after its wait, and work after `close`. */
export const SETTLE_TIMEOUT_MS = 5000;
/** For all nodes to load a new secret. */
const ROTATION_GRACE_MS = 10_000;
/** For a server without the batch route to be upgraded. */
const BATCH_RETRY_MS = 60_000;
/** How long batches wait for slow commits after one left an operation unfinished. */
const PATIENT_MS = 60_000;

/** Sends requests to whichever node responds. */
export class Transport {
  readonly urls: string[];
  /** The node that responded last. */
  preferred = 0;
  readonly #config: Config;
  readonly #resolver: Resolver;
  readonly #connections: Connections;
  /** Renewals, releases and cancels never wait behind acquires. */
  readonly #lanes = { acquires: new Lane(this), holds: new Lane(this) };
  /** For each node that lacks the batch route, when to try it again. */
  readonly #nextBatch = new Map<number, number>();
  #secret: string;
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
    this.#connections = new Connections(this.urls, this.#resolver, readCa(config));
  }

  /** Repeats a request until it has a reply or the signal aborts. */
  call(request: Request, signal: Trigger): Promise<Outcome> {
    return new Promise((resolve) => {
      const call = new Call(this, request, signal, resolve);
      if (signal.aborted) return call.finish();
      this.#resolver.prefetch();
      this.dispatch(call);
    });
  }

  /** Sends a release or cancel, which no signal may interrupt. */
  async settle(operation: string, body: string, isComplete: Request["isComplete"]): Promise<Outcome> {
    const build: Request["build"] = () => [body, RESPONSE_TIMEOUT_MS];
    const request: Request = {
      operation,
      lane: "holds",
      build,
      isComplete,
      isFinal: (code) => code !== "busy",
    };
    const deadline = new Trigger([], SETTLE_TIMEOUT_MS);
    const outcome = await this.call(request, deadline);
    deadline.detach();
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

  close(): void {
    this.#connections.close();
  }

  /** Sends the next copy of a call, through its lane if possible. */
  dispatch(call: Call): void {
    const [{ lane }, node] = [call.request, call.node ?? this.preferred];
    if (lane && this.hasBatch(node)) this.#lanes[lane].add(call);
    else this.sendAlone(call, node);
  }

  withdraw(call: Call): void {
    if (call.request.lane) this.#lanes[call.request.lane].delete(call);
  }

  hasBatch(node: number): boolean {
    const retryAt = this.#nextBatch.get(node);
    return retryAt === undefined || now() >= retryAt;
  }

  /** Returns the node to try after one that failed. */
  leave(node: number): number {
    const next = (node + 1) % this.urls.length;
    if (this.preferred === node) this.preferred = next;
    return next;
  }

  /** Handles a copy that got no response in time, and returns a description of the failure. */
  onTimeout(exchange: Exchange): string {
    exchange.isOverdue = true;
    this.#connections.closeIdle();
    return this.#resolver.obstacle(this.urls[exchange.node] as string) ?? "no response";
  }

  /** Sends a copy outside the lanes, where it may be a long poll. */
  sendAlone(call: Call, node: number): void {
    this.withdraw(call);
    void this.send(new Exchange(node).add(call.build()), false);
  }

  /** Posts an exchange, and passes each result to its call. */
  async send(exchange: Exchange, isBatch: boolean): Promise<void> {
    const [{ node, sent }, secret] = [exchange, this.#secret];
    let { copies } = exchange;
    const first = copies[0] as Copy;
    const route = isBatch ? "batch" : first.call.request.operation;
    const patient = exchange.isPatient ? '"patient":true,' : "";
    const encode = () => {
      copies = copies.filter((copy) => !copy.isDropped);
      return isBatch ? `{${patient}"operations":[${copies.map(toOperation).join()}]}` : first.body;
    };
    const { acquires, holds } = this.#lanes;
    const maxIdle = 2 * MAX_EXCHANGES - acquires.exchanges.length - holds.exchanges.length;
    exchange.post = this.#connections.post(node, route, secret, encode, maxIdle);
    const cancelTimeouts = exchange.startTimeouts();
    const response = await exchange.post.result;
    cancelTimeouts();
    const { status, text } = typeof response === "string" ? { status: 0, text: "" } : response;
    const hasNoBatch = isBatch && (status === 404 || status === 405);
    if (hasNoBatch) this.#nextBatch.set(node, now() + BATCH_RETRY_MS);
    const replies = parseReplies(status, text, sent, copies.length, isBatch);
    const isHoldsBatch = isBatch && status === 200 && first.call.request.lane === "holds";
    if (isHoldsBatch && replies.some((reply) => reply?.code && !reply.definite))
      holds.patientUntil = now() + PATIENT_MS;
    const failure =
      typeof response === "string" ? response : `unexpected response with HTTP status ${status}`;
    for (const [index, copy] of copies.entries()) {
      const { call } = copy;
      if (call.isDone) continue;
      if (hasNoBatch) {
        // The copy stays in doubt, because a proxy may have sent it to a newer node first.
        call.onNoBatch(copy, node);
        continue;
      }
      const result = this.#interpret(copy, replies[index], secret) ?? failure;
      if (typeof result === "string") call.onFailure(copy, exchange, result);
      else {
        copy.isDecided = true;
        this.preferred = node;
        call.finish(result);
      }
    }
  }

  /** Returns the reply if it ends the call, a description if it is a failure, or undefined if it is malformed. */
  #interpret(copy: Copy, reply: Reply | undefined, secret: string): Reply | string | undefined {
    const { request } = copy.call;
    if (!reply || !(reply.code || request.isComplete(reply))) return undefined;
    this.#isReached = true;
    if (!reply.code || (reply.code === "still_waiting" && request.operation === "acquire")) {
      this.#isAccepted = true;
      return reply;
    }
    copy.isDecided = reply.definite === true;
    const isRotating = reply.status === 401 && this.#mayBeRotating(secret);
    if (copy.isDecided && request.isFinal(reply.code)) {
      if (!isRotating) return reply;
      copy.call.refusal = reply;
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

function toOperation({ call, body }: Copy): string {
  return `{"op":"${call.request.operation}",${body.slice(1)}`;
}
