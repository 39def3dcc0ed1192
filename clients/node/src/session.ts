import { type Config, checkNames } from "./config.js";
import { check, TicketingError } from "./errors.js";
import { checkNumber } from "./options.js";
import { seconds } from "./time.js";
import { SETTLE_TIMEOUT_MS, Transport } from "./transport.js";
import { settledOrAborted, Trigger, withSignal } from "./trigger.js";

/** The running tasks of each key. */
class Tasks {
  readonly #byKey = new Map<string, Set<Promise<unknown>>>();

  add<T>(keys: readonly string[], task: Promise<T>): Promise<T> {
    for (const key of new Set(keys)) {
      const tasks = this.#byKey.get(key) ?? new Set();
      this.#byKey.set(key, tasks.add(task));
      const forget = () => tasks.delete(task) && tasks.size === 0 && this.#byKey.delete(key);
      task.then(forget, forget);
    }
    return task;
  }

  running(keys: readonly string[] = [...this.#byKey.keys()]): Promise<unknown>[] {
    return keys.flatMap((key) => [...(this.#byKey.get(key) ?? [])]);
  }
}

/** The state that a client shares with its acquires and tickets. */
export class Session {
  readonly transport: Transport;
  /** In seconds. */
  readonly poll: number;
  readonly closed = new Trigger();
  /** Acquires and scoped calls. */
  readonly calls = new Tasks();
  /** Cancels and releases, which can outlive their callers. */
  readonly settling = new Tasks();

  constructor(config: Config) {
    checkNames(config);
    const { pollMs = 10_000 } = config;
    checkNumber("pollMs", pollMs);
    check(pollMs > 0 && pollMs <= 20_000, `pollMs must be from 1 to 20000, not ${pollMs}`);
    this.poll = seconds(pollMs);
    this.transport = new Transport(config);
  }

  async close(): Promise<void> {
    this.closed.abort(new TicketingError("closed", "the client is closed"));
    const calls = Promise.allSettled(this.calls.running());
    await withSignal([], SETTLE_TIMEOUT_MS, (signal) => settledOrAborted(calls, signal));
    while (this.settling.running().length > 0) await Promise.allSettled(this.settling.running());
    this.transport.close();
  }
}
