/// <reference lib="esnext.disposable" preserve="true" />

import { LockLostError, type LossReason } from "./errors.js";
import { credentialFields, holdFields } from "./fields.js";
import type { KeptHold } from "./kept-holds.js";
import type { Terms } from "./options.js";
import { lapseOf, longestRenewalTimeout, renewal, renewalDueAt } from "./renewal.js";
import { type Reply, validUntil } from "./reply.js";
import { MIN_BACKOFF_MS, type Outcome, type Request } from "./request.js";
import { NOT_HELD, type Seat, validityOf } from "./seat.js";
import type { Session } from "./session.js";
import { now } from "./time.js";
import { defer, Timer } from "./timer.js";
import { type Subscription, Trigger } from "./trigger.js";

/** `not_held` means that the hold had already ended. After `unconfirmed`, the lock expires with its lease. */
export type ReleaseResult = "released" | "not_held" | "unconfirmed";

const MIN_RENEWAL_TIMEOUT_MS = 200;
/** Before a timer that threw fires again. */
const ERROR_PAUSE_MS = 50;

const LAZY_SIGNAL = {
  enumerable: true,
  get(this: Ticket) {
    return this.ended.signal;
  },
};

/**
 * A held lock. It renews its lease, even during synchronous work, and keeps the process running until it is released
 * or lost. Release even a lost ticket, because its lock still renews after the client has closed.
 */
export class Ticket implements AsyncDisposable {
  readonly #ended = new Trigger();
  /** Aborts when the ticket is released, or with a {@link LockLostError} when it is lost. */
  declare readonly signal: AbortSignal;
  /** The fencing token. Pass it to the protected resource with every write. */
  readonly token: bigint;
  /** A number below the limit that no other holder of the key has. It is 0 for an exclusive lock. */
  readonly slot: number;
  readonly #session: Session;
  readonly #terms: Terms;
  readonly #id: string;
  #validUntil: number;
  #holdUntil = Infinity;
  #budgetUntil = 0;
  #renewAt = Infinity;
  /** The most validity that the pending renewal can bring. */
  #renewableUntil = 0;
  /** Stops the work of a scoped call. It is set until the grace starts or the work ends. */
  #onGrace?: () => void;
  #isSignalled = false;
  #timer?: Timer;
  /** Where the standby finds the ticket, and leaves the results of its renewals. */
  #seat?: Seat;
  /** The lock, if a close has ended the ticket. */
  #kept?: KeptHold;
  #subscription?: Subscription;
  #release?: Promise<ReleaseResult>;
  /** The release found the hold gone while the ticket should have been valid. */
  #wasBroken = false;
  #isLeftToExpire = false;

  /** @internal */
  constructor(session: Session, terms: Terms, id: string, grant: Reply) {
    Object.defineProperty(this, "signal", LAZY_SIGNAL);
    this.token = grant.token;
    this.slot = grant.slot ?? 0;
    this.#session = session;
    this.#terms = terms;
    this.#id = id;
    this.#validUntil = validUntil(grant);
  }

  /** @internal */
  get ended(): Trigger {
    return this.#ended;
  }

  /** Returns how long the lock stays held without another renewal, or 0 once the ticket has ended. */
  remainingMs(): number {
    return this.#remainingAt(now());
  }

  /** Throws the reason of {@link signal} if the ticket has ended, even if a blocked event loop delayed it. */
  throwIfEnded(): void {
    this.remainingMs();
    this.ended.throwIfAborted();
  }

  /**
   * Stops renewal and frees the lock, within 5 s, even if the client has closed. It never rejects, and later calls
   * have the same result.
   */
  release(): Promise<ReleaseResult> {
    const { keys } = this.#terms;
    this.#release ??= this.#session
      .settle("release", holdFields(keys, this.token), keys)
      .then((outcome) => this.#onReleased(outcome));
    this.stop();
    return this.#release;
  }

  /** Releases the lock at the end of an `await using` block. Rejects if the lock was lost before that. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.release();
    const loss = this.loss();
    if (loss) throw loss;
  }

  /** Returns the form for `JSON.stringify`, in which the token is a string. */
  toJSON(): { token: string; slot: number } {
    return { token: String(this.token), slot: this.slot };
  }

  /** @internal Returns the loss that ended the ticket, or that its release revealed. */
  loss(): LockLostError | undefined {
    if (this.ended.reason instanceof LockLostError) return this.ended.reason;
    return this.#wasBroken ? new LockLostError("not_held") : undefined;
  }

  /**
   * @internal Renews a grant that arrived with too little validity, as it can after a proxy resent the
   * request. Returns the validity, or undefined if the server no longer has the hold.
   */
  async renewGrant(signal: Trigger, timeoutMs: number): Promise<number | undefined> {
    const { reply } = await this.#session.transport.call(this.#renewal(), signal, timeoutMs);
    if (reply?.code) return undefined;
    if (reply) this.#validUntil = Math.max(this.#validUntil, validUntil(reply));
    return Math.max(this.#validUntil - now(), 0);
  }

  /** @internal Returns the JSON fields that authorize a renewal or an advance. */
  credentials(): string {
    return credentialFields(this.#terms.keys, this.token, this.#id);
  }

  /** @internal Issues the ticket at `time`. Only the ticket of a scoped call has `onGrace`. */
  start(time: number, onGrace?: () => void): void {
    this.#holdUntil = time + this.#terms.maxHoldMs;
    this.#budgetUntil = time + this.#terms.minWorkBudgetMs;
    this.#renewAt = this.#renewalDueAt();
    this.#onGrace = onGrace;
    this.#subscription = this.#session.closed.subscribe(() => this.#onClosed());
    const { keys, lease, graceMs } = this.#terms;
    const renewUntil = this.#holdUntil + graceMs;
    const hold = { key: keys[0] as string, token: this.token, id: this.#id, lease, renewUntil };
    this.#seat = this.#session.standby.guard(hold, this.#validUntil, time);
    this.#tick(time);
  }

  /** @internal Starts the grace or ends the ticket if that is due, because a blocked event loop delays timers. */
  checkClock(): void {
    this.#signalIfDue(now());
  }

  /** @internal Leaves the rest of the validity to the caller, because the work has ended. */
  disarmGrace(): void {
    this.#onGrace = undefined;
  }

  /** @internal Keeps {@link endScope} from releasing the lock, because a part of the work is still running. */
  leaveToExpire(): void {
    this.#isLeftToExpire = true;
  }

  /** @internal Ends the ticket of a scoped call. Returns its release, if it has one. */
  endScope(): Promise<ReleaseResult> | undefined {
    if (!this.#isLeftToExpire) return this.release();
    this.stop();
    return this.#release;
  }

  /** @internal Ends the ticket as a release does, but sends nothing. */
  stop(): void {
    this.remainingMs();
    this.#end();
    if (this.#kept) this.#session.kept.end(this.#kept);
  }

  /** The ticket ends, but the lease must not expire under work that is still running (SC-4). */
  #onClosed(): void {
    const { keys } = this.#terms;
    this.#kept = { keys, seat: this.#seat, validUntil: this.#validUntil, holdUntil: this.#holdUntil };
    this.#seat = undefined;
    this.#session.kept.add(this.#kept);
    this.#end("closed");
  }

  #remainingAt(time: number): number {
    if (time >= this.#renewalDueAt()) this.#readSeat();
    const left = Math.min(this.#validUntil, this.#holdUntil) - time;
    if (left <= 0) this.#end(lapseOf(this.#validUntil, this.#holdUntil));
    return this.ended.aborted ? 0 : left;
  }

  /** Adopts the result of a renewal that the standby made while the event loop was blocked. */
  #readSeat(): void {
    const state = this.#seat?.state;
    if (state === undefined) return;
    const validity = validityOf(state);
    if (validity === NOT_HELD) this.#end("not_held");
    else this.#validUntil = Math.max(this.#validUntil, validity);
  }

  #renewalDueAt(): number {
    return renewalDueAt(this.#validUntil, this.#terms.lease);
  }

  /** Returns when the work must be signalled unless a renewal is confirmed. */
  #signalAt(): number {
    if (!this.#onGrace) return this.#validUntil;
    return Math.min(this.#validUntil, Math.max(this.#validUntil - this.#terms.graceMs, this.#budgetUntil));
  }

  #signalIfDue(time: number): void {
    if (this.#remainingAt(time) === 0 || time < this.#signalAt()) return;
    this.#isSignalled = true;
    this.#onGrace?.();
    this.#onGrace = undefined;
  }

  #end(loss?: LossReason): void {
    if (this.#seat) this.#session.standby.dismiss(this.#seat);
    this.#seat = undefined;
    if (!this.ended.aborted) this.ended.abort(loss && new LockLostError(loss));
    this.#timer?.cancel();
    this.#subscription?.remove();
  }

  /** Does what is due at `time`, and sets the timer. */
  #tick(time: number): void {
    this.#signalIfDue(time);
    if (this.ended.aborted) return;
    if (time >= this.#renewAt) {
      this.#renewAt = Infinity;
      if (this.#signalAt() < this.#holdUntil) void this.#renew();
    }
    const dueAt = Math.min(this.#signalAt(), this.#holdUntil, this.#renewAt);
    // Timers stop while the host is suspended, so read the clock every second.
    this.#setTimer(Math.min(dueAt - time, 1000));
  }

  #setTimer(ms: number): void {
    const previous = this.#timer;
    this.#timer = new Timer(ms, () => this.#retryOnError(() => this.#onTimer()));
    previous?.cancel();
  }

  #retryOnError(step: () => void): void {
    try {
      step();
    } catch (error) {
      this.#onError(error);
    }
  }

  /** Without a timer, the ticket would be neither renewed nor signalled. */
  #onError(error: unknown): void {
    if (!this.ended.aborted) this.#setTimer(ERROR_PAUSE_MS);
    this.#session.transport.warnings.logOnce(`retrying the timer of a ticket: ${String(error)}`);
  }

  /** Timers run before I/O, so a renewal may have been confirmed while the event loop was blocked. */
  #onTimer(): void {
    const mayBeRenewed =
      this.#renewAt === Infinity && now() < Math.min(this.#renewableUntil, this.#holdUntil);
    if (mayBeRenewed) defer(() => this.#retryOnError(() => this.#tick(now())));
    else this.#tick(now());
  }

  /** With a grace, it leaves half of the time until the signal, and then until the expiry, for further attempts. */
  #renewalTimeoutAt(time: number): number {
    const { lease, graceMs } = this.#terms;
    const longestMs = longestRenewalTimeout(lease);
    const hasGrace = graceMs > 0 && (this.#onGrace !== undefined || this.#isSignalled);
    if (!hasGrace) return longestMs;
    return Math.min(longestMs, Math.max((this.#signalAt() - time) / 2, MIN_RENEWAL_TIMEOUT_MS));
  }

  #renewal(): Request {
    const { lease } = this.#terms;
    return renewal(this.credentials(), lease, (time) => {
      this.#renewableUntil = time + lease * 1000;
      return this.#renewalTimeoutAt(time);
    });
  }

  async #renew(): Promise<void> {
    try {
      const { reply } = await this.#session.transport.call(this.#renewal(), this.ended);
      this.#onRenewed(reply);
    } catch (error) {
      this.#renewAt = this.#renewalDueAt();
      this.#onError(error);
    }
  }

  #onRenewed(reply: Reply | undefined): void {
    this.#readSeat();
    if (!reply || this.ended.aborted) return;
    if (reply.code) {
      this.#end("not_held");
      return;
    }
    this.#validUntil = Math.max(this.#validUntil, validUntil(reply));
    const time = now();
    if (this.#seat) this.#session.standby.onRenewed(this.#seat, this.#validUntil, time);
    this.#renewAt = Math.max(this.#renewalDueAt(), time + MIN_BACKOFF_MS);
    this.#tick(time);
  }

  #onReleased({ reply, inDoubt }: Outcome): ReleaseResult {
    if (!reply || reply.code) return "unconfirmed";
    // Another attempt may have ended the hold, unless it is known to have ended before.
    if (reply.released || (inDoubt && !this.loss())) return "released";
    // After the validity, the response shows only that the lease expired while the release was delayed.
    this.#wasBroken = now() < this.#validUntil;
    return "not_held";
  }
}
