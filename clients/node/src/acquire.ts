import { randomBytes } from "node:crypto";
import { TicketingError } from "./errors.js";
import { type LockOptions, normalize } from "./options.js";
import { hasValidity, type Reply, toError } from "./reply.js";
import type { Session } from "./session.js";
import { Ticket } from "./ticket.js";
import { now, seconds, sleep, withSignal } from "./time.js";
import { MIN_BACKOFF_MS, RESPONSE_TIMEOUT_MS, type Request, SETTLE_TIMEOUT_MS } from "./transport.js";

const newRequestId = () => randomBytes(16).toString("hex");

/** The state of one call to `Client.acquire`. */
export class Acquisition implements Request {
  readonly operation = "acquire";
  readonly #session: Session;
  readonly #options: ReturnType<typeof normalize>;
  readonly #waitUntil: number;
  #id = newRequestId();
  #position?: string;
  /** A node has just responded, so the next copy may wait longer. */
  #answered = false;
  /** The server may have a waiter or hold for the id. */
  #inDoubt = false;

  constructor(session: Session, key: string | readonly string[], options: LockOptions) {
    this.#session = session;
    this.#options = normalize(key, options);
    this.#waitUntil = now() + this.#options.waitMs;
  }

  async run(): Promise<Ticket> {
    const { maxHoldMs, signal: caller } = this.#options;
    const { closed } = this.#session;
    try {
      return await withSignal([caller, closed], Infinity, async (signal) => {
        const ticket = await this.#awaitTicket(signal);
        signal.throwIfAborted();
        ticket.start(maxHoldMs);
        return ticket;
      });
    } catch (failure) {
      const error = closed.aborted ? closed.reason : failure;
      const cancelFailure = this.#inDoubt ? await this.#cancel(caller) : undefined;
      caller?.throwIfAborted();
      if (cancelFailure === undefined) throw error;
      throw new TicketingError(
        "indeterminate",
        `outcome unknown: ${error.message}; cancel failed: ${cancelFailure}`,
      );
    }
  }

  /**
   * Polls briefly until a node has responded, and then for at most half of the remaining wait. A frozen node
   * therefore cannot use up the wait.
   */
  build(isRetry: boolean): [object, number] {
    const wait = seconds(this.#waitUntil - now());
    const poll = Math.min(Math.ceil(wait / 2), this.#answered && !isRetry ? this.#session.poll : 1);
    const varying = { request_id: this.#id, wait, poll: poll || undefined, position: this.#position };
    return [{ ...this.#options.fields, ...varying }, poll * 1000 + RESPONSE_TIMEOUT_MS];
  }

  isComplete(reply: Reply): boolean {
    const id = String(reply.request_id).replaceAll("-", "").toLowerCase();
    return typeof reply.token === "bigint" && hasValidity(reply) && id === this.#id;
  }

  isFinal(): boolean {
    return true;
  }

  /** Queues again if a grant expires before it arrives, as when the process is paused. */
  async #awaitTicket(signal: AbortSignal): Promise<Ticket> {
    const { key, fields, minWorkBudgetMs: budgetMs } = this.#options;
    for (;;) {
      const timeoutMs = Math.max(this.#waitUntil - now(), 0) + SETTLE_TIMEOUT_MS;
      const grant = await withSignal([signal], timeoutMs, (signal) => this.#awaitGrant(signal));
      const ticket = new Ticket(this.#session, key, this.#id, fields.lease, grant);
      const left = await ticket.renewIfBelow(budgetMs, signal);
      if (left !== undefined && left > budgetMs) return ticket;
      if (left !== undefined || now() >= this.#waitUntil) {
        const cause = left
          ? `${left.toFixed()} ms remain, but the work budget is ${budgetMs} ms`
          : "the grant expired before it arrived";
        throw new TicketingError("insufficient_lease", `insufficient lease: ${cause}`);
      }
      this.#restart();
    }
  }

  #restart(): void {
    [this.#inDoubt, this.#id, this.#position] = [false, newRequestId(), undefined];
  }

  async #awaitGrant(signal: AbortSignal): Promise<Reply> {
    for (;;) {
      const { reply, inDoubt, lastFailure } = await this.#session.transport.call(this, signal);
      this.#inDoubt ||= inDoubt;
      if (!reply) throw this.#session.transport.unavailable(lastFailure);
      if (!reply.code) {
        this.#inDoubt = true;
        return reply;
      }
      if (reply.code === "still_waiting") {
        this.#inDoubt = this.#answered = true;
        this.#position = reply.position ?? this.#position;
      } else if (reply.code === "request_finished") {
        // A reply was lost, or the grant expired before the client collected it.
        this.#restart();
        await sleep(MIN_BACKOFF_MS, signal);
      } else {
        if (["locked", "busy", "storage_failed"].includes(reply.code)) this.#inDoubt = false;
        throw toError(reply);
      }
    }
  }

  /**
   * Withdraws the request and returns the failure, if any. If `caller` aborts, it continues in the
   * background.
   */
  #cancel(caller?: AbortSignal): Promise<string | undefined> {
    const isComplete = (reply: Reply) => typeof reply.cancelled === "string";
    const sent = this.#session.track(
      this.#session.transport.settle("cancel", { request_id: this.#id }, isComplete),
    );
    return withSignal([caller], Infinity, (signal) => {
      return new Promise((resolve) => {
        if (signal.aborted) resolve(undefined);
        signal.addEventListener("abort", () => resolve(undefined));
        sent.then(({ reply, lastFailure }) => resolve(reply ? undefined : lastFailure));
      });
    });
  }
}
