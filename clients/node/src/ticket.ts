/// <reference lib="esnext.disposable" preserve="true" />

import { MIN_BACKOFF_MS, RESPONSE_TIMEOUT_MS, type Request } from "./call.js";
import { LockLostError, type LossReason } from "./errors.js";
import { hasValidity, type Reply, validUntil } from "./reply.js";
import type { Session } from "./session.js";
import { now } from "./time.js";
import { SETTLE_TIMEOUT_MS } from "./transport.js";
import { Trigger, withSignal } from "./trigger.js";

/** `not_held` means that the hold had already ended. After `unconfirmed`, the lock expires with its lease. */
export type ReleaseResult = "released" | "not_held" | "unconfirmed";

const LAZY_SIGNAL = {
  enumerable: true,
  get(this: Ticket) {
    return this.ended.signal;
  },
};

/** A held lock. It renews its lease, and keeps the process running, until it is released or lost. */
export class Ticket implements AsyncDisposable {
  readonly #ended = new Trigger();
  /** Aborts when the ticket is released, or with a {@link LockLostError} when it is lost. */
  declare readonly signal: AbortSignal;
  /** The fencing token. Pass it to the protected resource with every write. */
  readonly token: bigint;
  /** A number below the limit that no other holder of the key has. It is 0 for an exclusive lock. */
  readonly slot: number;
  readonly #session: Session;
  readonly #keys: readonly string[];
  readonly #id: string;
  readonly #leaseMs: number;
  #validUntil: number;
  #holdUntil = Infinity;
  #renewAt = Infinity;
  /** The most validity that the pending renewal can bring. */
  #renewableUntil = 0;
  #timer?: ReturnType<typeof setTimeout>;
  #unsubscribe?: () => void;
  #release?: Promise<ReleaseResult>;

  /** @internal */
  constructor(session: Session, keys: readonly string[], id: string, lease: number, grant: Reply) {
    Object.defineProperty(this, "signal", LAZY_SIGNAL);
    this.token = grant.token;
    this.slot = grant.slot ?? 0;
    this.#session = session;
    this.#keys = keys;
    this.#id = id;
    this.#leaseMs = lease * 1000;
    this.#validUntil = validUntil(grant);
  }

  /** @internal */
  get ended(): Trigger {
    return this.#ended;
  }

  /** Returns how long the lock stays held without another renewal, or 0 once the ticket has ended. */
  remainingMs(): number {
    const left = Math.min(this.#validUntil, this.#holdUntil) - now();
    if (left <= 0) this.#end(this.#holdUntil <= this.#validUntil ? "max_hold" : "expired");
    return this.ended.aborted ? 0 : left;
  }

  /** Throws the reason of {@link signal} if the ticket has ended, even if a blocked event loop delayed it. */
  throwIfEnded(): void {
    this.remainingMs();
    this.ended.throwIfAborted();
  }

  /** Stops renewal and frees the lock, within 5 s. It never rejects, and later calls have the same result. */
  release(): Promise<ReleaseResult> {
    this.#release ??= this.#session.settling.add(this.#sendRelease(), this.#keys);
    this.remainingMs();
    this.#end();
    return this.#release;
  }

  /** Releases the lock at the end of an `await using` block. Rejects if the lock was lost before that. */
  async [Symbol.asyncDispose](): Promise<void> {
    const result = await this.release();
    if (this.ended.reason instanceof LockLostError) throw this.ended.reason;
    if (result === "not_held") throw new LockLostError(result);
  }

  /** Returns the form for `JSON.stringify`, in which the token is a string. */
  toJSON(): { token: string; slot: number } {
    return { token: String(this.token), slot: this.slot };
  }

  /**
   * @internal Renews a grant that arrived with too little validity, as it can after a proxy resent the
   * request. Returns the validity, or undefined if the server no longer has the hold.
   */
  async renewGrant(signal: Trigger): Promise<number | undefined> {
    const renew = (signal: Trigger) => this.#session.transport.call(this.#renewal(), signal);
    const { reply } = await withSignal([signal], SETTLE_TIMEOUT_MS, renew);
    if (reply?.code) return undefined;
    if (reply) this.#validUntil = Math.max(this.#validUntil, validUntil(reply));
    return Math.max(this.#validUntil - now(), 0);
  }

  /** @internal Returns the fields that authorize a renewal or an advance. */
  credentials(): object {
    return { key: this.#keys[0], token: String(this.token), request_id: this.#id };
  }

  /** @internal */
  start(maxHoldMs: number): void {
    this.#holdUntil = now() + maxHoldMs;
    this.#renewAt = this.#validUntil - (this.#leaseMs * 2) / 3;
    this.#unsubscribe = this.#session.closed.subscribe(() => this.#end("closed"));
    this.#tick();
  }

  #end(loss?: LossReason): void {
    clearTimeout(this.#timer);
    this.#unsubscribe?.();
    if (!this.ended.aborted) this.ended.abort(loss && new LockLostError(loss));
  }

  /** Starts a renewal if one is due, and sets the timer. */
  #tick(): void {
    const left = this.remainingMs();
    if (left === 0) return;
    if (now() >= this.#renewAt) {
      this.#renewAt = Infinity;
      if (this.#validUntil < this.#holdUntil) void this.#renew();
    }
    clearTimeout(this.#timer);
    // Timers stop while the host is suspended, so read the clock every second.
    this.#timer = setTimeout(this.#onTimer, Math.max(Math.min(left, this.#renewAt - now(), 1000), 0));
  }

  /** Timers run before I/O, so a renewal may have been confirmed while the event loop was blocked. */
  readonly #onTimer = () => {
    const mayBeRenewed =
      this.#renewAt === Infinity && now() < Math.min(this.#renewableUntil, this.#holdUntil);
    if (mayBeRenewed) setImmediate(() => this.#tick());
    else this.#tick();
  };

  #renewal(): Request {
    const body = JSON.stringify({ ...this.credentials(), lease: this.#leaseMs / 1000 });
    return {
      operation: "renew",
      lane: "holds",
      build: () => {
        this.#renewableUntil = now() + this.#leaseMs;
        return [body, Math.min(RESPONSE_TIMEOUT_MS, this.#leaseMs / 6)];
      },
      isComplete: hasValidity,
      isFinal: (code) => code === "not_held",
    };
  }

  async #renew(): Promise<void> {
    const { reply } = await this.#session.transport.call(this.#renewal(), this.ended);
    if (!reply || this.ended.aborted) return;
    if (reply.code) return this.#end("not_held");
    this.#validUntil = Math.max(this.#validUntil, validUntil(reply));
    this.#renewAt = Math.max(this.#validUntil - (this.#leaseMs * 2) / 3, now() + MIN_BACKOFF_MS);
    this.#tick();
  }

  async #sendRelease(): Promise<ReleaseResult> {
    const body = `{"key":${JSON.stringify(this.#keys[0])},"token":"${this.token}"}`;
    const isComplete = (reply: Reply) => typeof reply.released === "boolean";
    const { reply, inDoubt } = await this.#session.transport.settle("release", body, isComplete);
    if (!reply) return "unconfirmed";
    // Another copy may have ended the hold, unless it is known to have ended before.
    return reply.released || (inDoubt && !(this.ended.reason instanceof LockLostError))
      ? "released"
      : "not_held";
  }
}
