import { setMaxListeners } from "node:events";
import { type Config, checkNames } from "./config.js";
import { check, TicketingError } from "./errors.js";
import { checkNumber } from "./options.js";
import { seconds } from "./time.js";
import { Transport } from "./transport.js";

/** The state that a client shares with its acquires and tickets. */
export class Session {
  readonly transport: Transport;
  /** In seconds. */
  readonly poll: number;
  readonly #closer = new AbortController();
  readonly closed = this.#closer.signal;
  readonly #pending = new Set<Promise<unknown>>();

  constructor(config: Config) {
    checkNames(config);
    const { pollMs = 10_000 } = config;
    checkNumber("pollMs", pollMs);
    check(pollMs > 0 && pollMs <= 20_000, `pollMs must be from 1 to 20000, not ${pollMs}`);
    this.poll = seconds(pollMs);
    this.transport = new Transport(config);
    setMaxListeners(0, this.closed);
  }

  /** Makes `close` wait for a task. */
  track<T>(task: Promise<T>): Promise<T> {
    const forget = () => this.#pending.delete(task);
    this.#pending.add(task);
    task.then(forget, forget);
    return task;
  }

  async close(): Promise<void> {
    this.#closer.abort(new TicketingError("closed", "the client is closed"));
    while (this.#pending.size > 0) await Promise.allSettled(this.#pending);
    this.transport.closeIdleConnections();
  }
}
