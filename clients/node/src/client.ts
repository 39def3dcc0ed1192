import { Acquisition } from "./acquire.js";
import type { Config } from "./config.js";
import { check, type ErrorCode, LockLostError, TicketingError } from "./errors.js";
import { checkKey, checkOptions, type LockOptions, MAX_WAIT_MS } from "./options.js";
import { toError } from "./reply.js";
import { Session } from "./session.js";
import type { Ticket } from "./ticket.js";
import { sleep, withSignal } from "./time.js";
import { RESPONSE_TIMEOUT_MS, type Request, SETTLE_TIMEOUT_MS } from "./transport.js";

/** A key, or up to 16 keys that are granted together or not at all. */
export type Keys = string | readonly string[];

/** One hold on a key. */
export interface Holder {
  token: bigint;
  slot: number;
  limit: number;
  label: string;
  ageMs: number;
  /** The holder renews its lease. */
  renews: boolean;
}

/** A key at one moment. */
export interface KeyState {
  /** Oldest first. It is empty if the key is free, and truncated if it is shorter than `holderCount`. */
  holders: Holder[];
  holderCount: number;
  waiting: number;
  /** The other keys that a key set at the head of the queue is waiting for. */
  needs: string[];
}

const TRANSIENT: ErrorCode[] = ["locked", "busy", "unavailable", "indeterminate", "insufficient_lease"];

/** A client for one Ticketing service. It connects on demand. */
export class Client implements AsyncDisposable {
  readonly #session: Session;

  /** Throws an `invalid` error if a setting is wrong or a file is unreadable. */
  constructor(config: Config = {}) {
    this.#session = new Session(config);
  }

  /**
   * Waits up to `waitMs` for a lock, and rejects with `locked` if it does not become free. If `signal`
   * aborts, it rejects with the signal's reason and withdraws the request in the background.
   */
  async acquire(key: Keys, options: LockOptions = {}): Promise<Ticket> {
    return this.#session.track(new Acquisition(this.#session, key, options).run());
  }

  /** Makes one attempt, and returns undefined if the lock is held. */
  async tryAcquire(key: Keys, options: Omit<LockOptions, "waitMs"> = {}): Promise<Ticket | undefined> {
    checkOptions(options);
    try {
      return await this.acquire(key, { ...options, waitMs: 0 });
    } catch (error) {
      if (error === options.signal?.reason) throw error;
      if (error instanceof TicketingError && error.code === "locked") return undefined;
      throw error;
    }
  }

  /** Runs `work` under a lock, and then releases it. Rejects with a `LockLostError` if the lock was lost. */
  async withLock<T>(key: Keys, options: LockOptions, work: (ticket: Ticket) => T | Promise<T>): Promise<T> {
    check(typeof work === "function", "withLock takes a key, options and a function");
    const ticket = await this.acquire(key, options);
    try {
      return await work(ticket);
    } finally {
      // A loss replaces the result, or the error that it caused in `work`.
      await ticket[Symbol.asyncDispose]();
    }
  }

  /**
   * Calls `lead` whenever this process is the leader for `key`. Followers can learn the leader's `label` from
   * {@link watch}.
   *
   * The signal passed to `lead` aborts when the lock is lost or `options.signal` aborts, and `lead` must then
   * finish. `campaign` releases the lock. It queues again after a loss, even one that only the release
   * reveals, and otherwise returns the result of `lead`. It retries during an outage, and rejects with errors
   * that a retry would not fix.
   */
  async campaign<T>(
    key: string,
    options: Omit<LockOptions, "waitMs">,
    lead: (signal: AbortSignal, ticket: Ticket) => T | Promise<T>,
  ): Promise<T> {
    checkOptions(options);
    check(typeof lead === "function", "campaign takes a key, options and a function");
    for (;;) {
      let term: Ticket | undefined;
      try {
        return await this.withLock(key, { ...options, waitMs: MAX_WAIT_MS }, (ticket) => {
          term = ticket;
          return withSignal([ticket.signal, options.signal], Infinity, (signal) => lead(signal, ticket));
        });
      } catch (error) {
        if (term?.signal.reason instanceof LockLostError || (await term?.release()) === "not_held") continue;
        if (term || error === options.signal?.reason) throw error;
        if (!(error instanceof TicketingError && TRANSIENT.includes(error.code))) throw error;
        this.#session.transport.warn("campaign", error.message);
        await withSignal([options.signal, this.#session.closed], Infinity, (signal) => sleep(1000, signal));
      }
    }
  }

  /** Returns the current state of a key, or rejects with `unavailable` after 5 s. */
  async holders(key: string, options: { signal?: AbortSignal } = {}): Promise<KeyState> {
    return (await this.#query(key, undefined, SETTLE_TIMEOUT_MS, options)).state;
  }

  /**
   * Yields the current state of a key, and then the state after each change of its holders. It may skip
   * intermediate states. It retries during an outage, until `signal` aborts or the client closes.
   */
  async *watch(key: string, options: { signal?: AbortSignal } = {}): AsyncGenerator<KeyState, void> {
    for (let known: string | undefined; ; ) {
      const { state, version } = await this.#query(key, known, Infinity, options);
      if (version !== known) yield state;
      known = version;
    }
  }

  /**
   * Ends pending acquires and watches, and waits for cancels and releases that are in flight. Tickets are
   * lost but not released, because their work may still be running.
   */
  close(): Promise<void> {
    return this.#session.close();
  }

  /** Closes the client at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #query(
    key: string,
    version: string | undefined,
    timeoutMs: number,
    options: { signal?: AbortSignal },
  ) {
    checkKey(key);
    checkOptions(options);
    const caller = options.signal;
    const { transport, poll, closed } = this.#session;
    const wait = version ? poll : undefined;
    const request: Request = {
      operation: "watch",
      build: () => [{ key, version, wait }, (wait ?? 0) * 1000 + RESPONSE_TIMEOUT_MS],
      isComplete: (reply) => typeof reply.version === "string" && Array.isArray(reply.holders),
      isFinal: (code) => code !== "busy",
    };
    const call = (signal: AbortSignal) => transport.call(request, signal);
    const { reply, lastFailure } = await withSignal([caller, closed], timeoutMs, call);
    caller?.throwIfAborted();
    closed.throwIfAborted();
    if (!reply) throw transport.unavailable(lastFailure);
    if (reply.code) throw toError(reply);
    const holders = reply.holders.map(({ token, slot, limit, label = "", age, renews }) => {
      return { token, slot, limit, label, ageMs: age * 1000, renews };
    });
    const state = {
      holders,
      holderCount: reply.holder_count,
      waiting: reply.waiting,
      needs: reply.needs ?? [],
    };
    return { state, version: reply.version };
  }
}
