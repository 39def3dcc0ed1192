import type { Attempt, Call, Carrier } from "./call.js";
import type { Post } from "./connection.js";
import type { Node } from "./node.js";
import type { Pace } from "./pace.js";
import { now } from "./time.js";
import { Timeout } from "./timer.js";

export const MAX_OPERATIONS = 256;
/** This many attempts gain little by waiting for more. */
export const FULL_BATCH = 16;
/** HAProxy can resend only a request that fits in its buffer. */
const MAX_BODY_BYTES = 14_000;
const ENVELOPE_BYTES = '{"patient":true,"operations":[]}'.length;
/** What a batch adds to the fields of each operation, at most. */
const OPERATION_BYTES = '{"op":"acquire",},'.length;

/** One HTTP request, with attempts of one lane or with one attempt that uses no lane. */
export class Batch implements Carrier, Post {
  attempts: Attempt[] = [];
  readonly sent = now();
  route = "batch";
  isSent = false;
  abort?: () => void;
  /** Its calls or its lane have given it up, so its failure says nothing about the node. */
  isAborted = false;
  /** It no longer holds up its lane. */
  isStalled = false;
  /** It waits for a slow commit as long as its operations' own routes would. */
  isPatient = false;
  /** One of its attempts has timed out. */
  hasTimedOut = false;
  hasEnded = false;
  #bytes = ENVELOPE_BYTES;
  #wanted = 0;
  readonly #timeouts = new Map<number, Timeout>();
  readonly #pace?: Pace;

  /** `pace` is that of the batch's lane. */
  constructor(
    readonly node: Node,
    pace?: Pace,
  ) {
    this.#pace = pace;
  }

  get isWanted(): boolean {
    return this.#wanted > 0;
  }

  /** Adds the next attempt of a call. Returns false if the batch has no capacity for it. */
  add(call: Call): boolean {
    if (this.attempts.length === MAX_OPERATIONS) return false;
    const attempt = call.build(this);
    const bytes = this.#bytes + Buffer.byteLength(attempt.fields) + OPERATION_BYTES;
    if (bytes > MAX_BODY_BYTES && this.attempts.length > 0) return false;
    this.#bytes = bytes;
    this.#wanted++;
    this.attempts.push(attempt);
    call.onAdded(attempt);
    return true;
  }

  /** Sends the only attempt on its own route. */
  useOwnRoute(): void {
    this.route = (this.attempts[0] as Attempt).call.request.operation;
  }

  /**
   * Gives up one attempt, and the connection with the last one. Closing a connection does not take its bytes off the
   * link, so a full batch that was sent keeps its place in the lane until it times out.
   */
  drop(attempt: Attempt): void {
    attempt.isDropped = true;
    this.#wanted--;
    const keepsPlace = this.isSent && this.attempts.length >= FULL_BATCH && !this.hasTimedOut;
    if (!this.isWanted && !keepsPlace) this.giveUp();
  }

  /** Notes a response of the API. */
  onResponse(): void {
    if (this.attempts.length >= FULL_BATCH) this.#pace?.record(this.sent);
  }

  giveUp(): void {
    this.isAborted = true;
    this.abort?.();
  }

  /** Returns the body, and forgets the attempts that were dropped while the batch was connecting. */
  encode(): string {
    if (this.route !== "batch") return `{${this.attempts[0]?.fields}}`;
    this.attempts = this.attempts.filter((attempt) => !attempt.isDropped);
    const operations = this.attempts.map(
      ({ call, fields }) => `{"op":"${call.request.operation}",${fields}}`,
    );
    return `{${this.isPatient ? '"patient":true,' : ""}"operations":[${operations.join()}]}`;
  }

  /** Starts one timer for each distinct timeout of the attempts. `onTimeout` describes the failure. */
  startTimeouts(onTimeout: () => string): void {
    for (const { timeoutMs } of this.attempts) {
      if (this.#timeouts.has(timeoutMs)) continue;
      this.#timeouts.set(timeoutMs, new Timeout(timeoutMs, () => this.#expire(timeoutMs, onTimeout)));
    }
  }

  end(): void {
    this.hasEnded = true;
    for (const timeout of this.#timeouts.values()) timeout.cancel();
  }

  #expire(timeoutMs: number, onTimeout: () => string): void {
    const leftMs = (this.#pace?.dueAt(this.sent) ?? -Infinity) - now();
    if (leftMs > 0) {
      this.#timeouts.set(timeoutMs, new Timeout(leftMs, () => this.#expire(timeoutMs, onTimeout)));
      return;
    }
    const failure = onTimeout();
    this.hasTimedOut = true;
    if (!this.isWanted) this.giveUp();
    for (const attempt of this.attempts) {
      if (attempt.timeoutMs === timeoutMs) attempt.call.onTimeout(attempt, failure);
    }
  }
}
