import { randomUUID } from "node:crypto";
import { MIN_BACKOFF_MS, type Outcome, RESPONSE_TIMEOUT_MS, type Request } from "./call.js";
import { isLocked, TicketingError } from "./errors.js";
import { type LockOptions, MAX_WAIT_MS, normalize } from "./options.js";
import { hasValidity, type Reply, toError, validUntil } from "./reply.js";
import type { Session } from "./session.js";
import { Ticket } from "./ticket.js";
import { now, seconds, sleep } from "./time.js";
import { SETTLE_TIMEOUT_MS } from "./transport.js";
import { settledOrAborted, Trigger, withSignal } from "./trigger.js";

const digits = (id: unknown) => String(id).replaceAll("-", "").toLowerCase();

/** The state of one call to `Client.acquire`. */
export class Acquisition implements Request {
  readonly operation = "acquire";
  /** It has a lane until it is queued, and then continues with long polls. */
  lane?: "acquires";
  mayQueue = false;
  readonly #session: Session;
  readonly #options: ReturnType<typeof normalize>;
  #waitUntil = 0;
  #id = "";
  #position?: string;
  /** A node has just responded, so the next copy may wait longer. */
  #answered = false;
  /** The server may have a waiter or hold for the id. */
  #inDoubt = false;

  constructor(session: Session, key: string | readonly string[], options: LockOptions) {
    this.#session = session;
    this.#options = normalize(key, options);
  }

  get keys(): readonly string[] {
    return this.#options.keys;
  }

  async run(): Promise<Ticket> {
    const { waitMs, maxHoldMs, signal: caller } = this.#options;
    const { closed } = this.#session;
    const signal = new Trigger([caller, closed]);
    try {
      const ticket = await (waitMs < 1000
        ? this.#tryThenQueue(waitMs, signal)
        : this.#awaitTicket(waitMs, signal));
      signal.throwIfAborted();
      ticket.start(maxHoldMs);
      return ticket;
    } catch (failure) {
      const error = closed.aborted ? (closed.reason as Error) : (failure as Error);
      const cancelFailure = this.#inDoubt ? await this.#cancel(caller) : undefined;
      caller?.throwIfAborted();
      if (cancelFailure === undefined) throw error;
      throw new TicketingError(
        "indeterminate",
        `outcome unknown: ${error.message}; cancel failed: ${cancelFailure}`,
      );
    } finally {
      signal.detach();
    }
  }

  /**
   * Polls briefly until a node has responded, and then for at most half of the remaining wait. A frozen node
   * therefore cannot use up the wait.
   */
  build(isRetry: boolean): [string, number] {
    // Each copy replaces the wait of the previous one, so a longer wait keeps its position.
    const wait = seconds(Math.min(this.#waitUntil - now(), MAX_WAIT_MS));
    const poll = Math.min(Math.ceil(wait / 2), this.#answered && !isRetry ? this.#session.poll : 1);
    let body = `{${this.#options.fields},"request_id":"${this.#id}","wait":${wait}`;
    if (poll > 0) body += `,"poll":${poll}`;
    if (this.#position !== undefined) body += `,"position":${JSON.stringify(this.#position)}`;
    return [`${body}}`, poll * 1000 + RESPONSE_TIMEOUT_MS];
  }

  isComplete(reply: Reply): boolean {
    const isOurs = reply.request_id === this.#id || digits(reply.request_id) === digits(this.#id);
    return typeof reply.token === "bigint" && hasValidity(reply) && isOurs;
  }

  isFinal(): boolean {
    return true;
  }

  /**
   * Serves a wait below 1 s, which the server would round up. The try runs to its response, so a short wait
   * never does worse than none.
   */
  async #tryThenQueue(waitMs: number, signal: Trigger): Promise<Ticket> {
    const [deadline, settling] = [now() + waitMs, this.#session.settling.running(this.keys)];
    const attempt = () =>
      this.#awaitTicket(0, signal).catch((error) => {
        if (isLocked(error)) return error;
        throw error;
      });
    let result = await attempt();
    if (isLocked(result) && settling.length > 0) {
      // The blocker may be a hold that this client had already given up.
      await settledOrAborted(Promise.allSettled(settling), signal);
      result = await attempt();
    }
    if (!isLocked(result)) return result;
    const leftMs = deadline - now();
    if (leftMs <= 0) throw result;
    return withSignal([signal], leftMs, (signal) =>
      this.#awaitTicket(1000, signal).catch((error) => Promise.reject(signal.aborted ? result : error)),
    );
  }

  /** Queues again if a grant expires before it arrives, as when the process is paused. */
  async #awaitTicket(waitMs: number, signal: Trigger): Promise<Ticket> {
    const { keys, lease, minWorkBudgetMs: budgetMs } = this.#options;
    this.#waitUntil = now() + seconds(waitMs) * 1000;
    this.mayQueue = waitMs > 0;
    for (;;) {
      this.#restart();
      const timeoutMs = Math.max(this.#waitUntil - now(), 0) + SETTLE_TIMEOUT_MS;
      const deadline = new Trigger([signal], timeoutMs);
      let grant: Reply | undefined;
      try {
        while (!grant) {
          const outcome = await this.#session.transport.call(this, deadline);
          grant = this.#interpret(outcome);
          if (outcome.reply?.code === "request_finished") await sleep(MIN_BACKOFF_MS, deadline.signal);
        }
      } finally {
        deadline.detach();
      }
      const ticket = new Ticket(this.#session, keys, this.#id, lease, grant);
      if (validUntil(grant) - now() > budgetMs) return ticket;
      const left = await ticket.renewGrant(signal);
      if (left !== undefined && left > budgetMs) return ticket;
      if (left !== undefined || now() >= this.#waitUntil) {
        const cause = left
          ? `${left.toFixed()} ms remain, but the work budget is ${budgetMs} ms`
          : "the grant expired before it arrived";
        throw new TicketingError("insufficient_lease", `insufficient lease: ${cause}`);
      }
    }
  }

  #restart(): void {
    [this.#inDoubt, this.#id, this.#position] = [false, randomUUID(), undefined];
    this.lane = "acquires";
  }

  /** Returns the grant, or undefined to send another copy. */
  #interpret({ reply, inDoubt, lastFailure }: Outcome): Reply | undefined {
    this.#inDoubt ||= inDoubt;
    if (!reply) throw this.#session.transport.unavailable(lastFailure);
    if (!reply.code) {
      this.#inDoubt = true;
      return reply;
    }
    if (reply.code === "still_waiting") {
      this.#inDoubt = this.#answered = true;
      this.lane = undefined;
      this.#position = reply.position ?? this.#position;
    } else if (reply.code === "request_finished") {
      // A reply was lost, or the grant expired before the client collected it.
      this.#restart();
    } else {
      if (["locked", "busy", "storage_failed"].includes(reply.code)) this.#inDoubt = false;
      throw toError(reply);
    }
    return undefined;
  }

  /**
   * Withdraws the request and returns the failure, if any. If `caller` aborts, it continues in the
   * background.
   */
  async #cancel(caller?: AbortSignal): Promise<string | undefined> {
    const { transport, settling } = this.#session;
    const isComplete = (reply: Reply) => typeof reply.cancelled === "string";
    const sent = settling.add(
      transport.settle("cancel", `{"request_id":"${this.#id}"}`, isComplete),
      this.keys,
    );
    if (caller) await settledOrAborted(sent, caller);
    if (caller?.aborted) return undefined;
    const { reply, lastFailure } = await sent;
    return reply ? undefined : lastFailure;
  }
}
