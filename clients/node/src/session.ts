import { type Config, checkNames } from "./config.js";
import { check, TicketingError } from "./errors.js";
import { List } from "./list.js";
import { checkNumber } from "./options.js";
import { seconds } from "./time.js";
import { SETTLE_TIMEOUT_MS, Transport } from "./transport.js";
import { settledOrAborted, Trigger, withSignal } from "./trigger.js";

/** Running tasks, some of which concern keys. */
class Tasks {
  readonly #all = new List<Promise<unknown>>();
  /** Not a `Map`, for the reason that {@link List} gives. */
  readonly #byKey: Record<string, List<Promise<unknown>>> = Object.create(null);

  add<T>(task: Promise<T>, keys: readonly string[] = []): Promise<T> {
    const link = this.#all.push(task);
    const links = keys.map((key) => {
      this.#byKey[key] ??= new List();
      return [key, this.#byKey[key], this.#byKey[key].push(task)] as const;
    });
    const forget = () => {
      this.#all.remove(link);
      for (const [key, tasks, link] of links) {
        tasks.remove(link);
        if (!tasks.first) delete this.#byKey[key];
      }
    };
    task.then(forget, forget);
    return task;
  }

  running(keys?: readonly string[]): Promise<unknown>[] {
    return keys ? keys.flatMap((key) => this.#byKey[key]?.values() ?? []) : this.#all.values();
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
