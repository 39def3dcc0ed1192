import { baseUrls, type Config, checkNames, readCa, readSecret } from "./config.js";
import { check, TicketingError } from "./errors.js";
import { Expectations } from "./expectations.js";
import { KeptHolds } from "./kept-holds.js";
import { List } from "./list.js";
import { checkNumber } from "./options.js";
import type { Reply } from "./reply.js";
import { type Outcome, RESPONSE_TIMEOUT_MS, type Request, SETTLE_TIMEOUT_MS } from "./request.js";
import { absolute } from "./secret.js";
import { Standby } from "./standby.js";
import { seconds } from "./time.js";
import { clearSpareSlots } from "./timer.js";
import { Transport } from "./transport.js";
import { settledWithin, Trigger } from "./trigger.js";
import { Warnings } from "./warnings.js";

/** A release or cancel. */
class Settlement implements Request {
  readonly lane = "releases";
  readonly timeoutMs = RESPONSE_TIMEOUT_MS;

  constructor(
    readonly operation: "release" | "cancel",
    readonly fields: string,
  ) {}

  build(): string {
    return this.fields;
  }

  isComplete({ released, cancelled }: Reply): boolean {
    return this.operation === "release" ? typeof released === "boolean" : typeof cancelled === "string";
  }

  isFinal(code: string): boolean {
    return code !== "busy";
  }
}

function createTransport(config: Config): Transport {
  const urls = baseUrls(config);
  const warnings = new Warnings(config.onWarning);
  const secret = readSecret(config);
  const secretFile = config.secretFile && absolute(config.secretFile);
  const ca = readCa(config, (message) => warnings.log(message));
  return new Transport({ urls, ca, secret, secretFile }, warnings, new Expectations(config, urls));
}

/** The state that a client shares with its acquires and tickets. */
export class Session {
  readonly transport: Transport;
  readonly standby: Standby;
  readonly kept: KeptHolds;
  /** In seconds. */
  readonly poll: number;
  readonly closed = new Trigger();
  /** Acquires and scoped calls. */
  readonly #tasks = new List<Promise<unknown>>();
  /** Cancels and releases, which can outlive their callers. */
  readonly #settling = new List<{ keys: readonly string[]; outcome: Promise<Outcome> }>();
  /** How many of those concern each key. */
  readonly #settlingKeys = new Map<string, number>();
  /** Resolves when a close has stopped waiting for the tasks. */
  #drained?: Promise<void>;

  constructor(config: Config) {
    checkNames(config);
    const { pollMs = 10_000 } = config;
    checkNumber("pollMs", pollMs);
    check(pollMs > 0 && pollMs <= 20_000, `pollMs must be from 1 to 20000, not ${pollMs}`);
    this.poll = seconds(pollMs);
    this.transport = createTransport(config);
    this.standby = new Standby(this.transport);
    this.kept = new KeptHolds(this.standby, this.transport.warnings);
  }

  /** Makes {@link close} wait for an acquire or a scoped call. */
  track<T>(task: Promise<T>): Promise<T> {
    const link = this.#tasks.push(task);
    const forget = () => link.remove();
    task.then(forget, forget);
    return task;
  }

  /** Sends a release or cancel, which no signal may interrupt. */
  async settle(operation: "release" | "cancel", fields: string, keys: readonly string[]): Promise<Outcome> {
    const outcome = this.transport.call(new Settlement(operation, fields), undefined, SETTLE_TIMEOUT_MS);
    const link = this.#settling.push({ keys, outcome });
    this.#countSettling(keys, 1);
    const result = await outcome;
    link.remove();
    this.#countSettling(keys, -1);
    return result;
  }

  isSettling(keys: readonly string[]): boolean {
    return keys.some((key) => this.#settlingKeys.has(key));
  }

  /** Resolves when the releases and cancels of these keys that are now in flight have ended. */
  settled(keys: readonly string[]): Promise<unknown> {
    const related = this.#settling.values().filter((other) => other.keys.some((key) => keys.includes(key)));
    return Promise.all(related.map(({ outcome }) => outcome));
  }

  async close(): Promise<void> {
    this.closed.abort(new TicketingError("closed", "the client is closed"));
    // Calls share this wait. With work that hangs, a new one in each `beforeExit` would keep the process running.
    this.#drained ??= settledWithin(Promise.allSettled(this.#tasks.values()), SETTLE_TIMEOUT_MS);
    await this.#drained;
    while (this.#settling.last) await this.#settling.last.value.outcome;
    this.transport.close();
    this.standby.close();
    // A test runner could report them as leaks.
    clearSpareSlots();
    this.kept.warn();
  }

  #countSettling(keys: readonly string[], change: number): void {
    for (const key of keys) {
      const count = (this.#settlingKeys.get(key) ?? 0) + change;
      if (count > 0) this.#settlingKeys.set(key, count);
      else this.#settlingKeys.delete(key);
    }
  }
}
