import { Acquisition } from "./acquire.js";
import { LockLostError, withCause } from "./errors.js";
import type { Terms } from "./options.js";
import type { Session } from "./session.js";
import type { Ticket } from "./ticket.js";
import { Trigger } from "./trigger.js";

/** One scoped call: it acquires a lock, runs work, and releases the lock once the work has ended. */
export class Scope {
  /** It is set once the lock is acquired. */
  ticket?: Ticket;
  /** It is set if the hold ended before the work, or the grace started. */
  loss?: LockLostError;
  readonly #session: Session;
  readonly #terms: Terms;
  readonly #stop = new Trigger();

  constructor(session: Session, terms: Terms) {
    this.#session = session;
    this.#terms = terms;
  }

  run<T>(work: (ticket: Ticket, stop: Trigger) => Promise<T>): Promise<T> {
    return this.#session.track(this.#run(work));
  }

  async #run<T>(work: (ticket: Ticket, stop: Trigger) => Promise<T>): Promise<T> {
    const ticket = await new Acquisition(this.#session, this.#terms).run(() => this.#onGrace());
    this.ticket = ticket;
    const stop = this.#stop.follow(ticket.ended).follow(this.#terms.signal);
    let value: T;
    try {
      ticket.checkClock();
      stop.throwIfAborted();
      value = await work(ticket, stop);
    } catch (error) {
      await this.#release(ticket);
      throw this.loss ? withCause(this.loss, error) : error;
    }
    await this.#release(ticket);
    if (this.loss) throw this.loss;
    return value;
  }

  #onGrace(): void {
    this.loss ??= new LockLostError("expired");
    this.#stop.abort(this.loss);
  }

  async #release(ticket: Ticket): Promise<void> {
    await ticket.endScope();
    this.#stop.detach();
    this.loss ??= ticket.loss();
  }
}
