import { List } from "./list.js";
import { Timeout } from "./timer.js";

export type Signal = Trigger | AbortSignal;

export interface Subscription {
  remove(): void;
}

/** An `AbortController` for internal use. Node's own costs more to create and abort than a batched request. */
export class Trigger {
  aborted = false;
  reason: unknown;
  #subscribers?: List<() => void>;
  #parents?: Subscription[];
  #controller?: AbortController;

  /** Makes the trigger abort with `parent`, until it is detached. */
  follow(parent: Signal | undefined): this {
    if (parent?.aborted) this.abort(parent.reason);
    else if (parent) {
      this.#parents ??= [];
      this.#parents.push(subscribe(parent, () => this.abort(parent.reason)));
    }
    return this;
  }

  detach(): void {
    for (const subscription of this.#parents ?? []) subscription.remove();
  }

  /** The equivalent for callers, which is created on first use. */
  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    if (this.aborted && !this.#controller.signal.aborted) this.#controller.abort(this.reason);
    return this.#controller.signal;
  }

  abort(reason?: unknown): void {
    if (this.aborted) return;
    this.aborted = true;
    this.reason = reason;
    this.#controller?.abort(reason);
    notify(this.#subscribers);
  }

  throwIfAborted(): void {
    if (this.aborted) throw this.signal.reason;
  }

  /** Calls `subscriber` when the trigger aborts. */
  subscribe(subscriber: () => void): Subscription {
    this.#subscribers ??= new List();
    return this.#subscribers.push(subscriber);
  }
}

function notify(subscribers?: List<() => void>): void {
  for (let link = subscribers?.first; link; link = subscribers?.first) {
    link.remove();
    link.value();
  }
}

/** Tasks share one listener per signal, because Node warns of a leak when a signal has more than 10. */
const listeners = new WeakMap<EventTarget, List<() => void>>();
const onAbort = (event: Event) => notify(listeners.get(event.target as EventTarget));

function subscribe(signal: Signal, subscriber: () => void): Subscription {
  if (signal instanceof Trigger) return signal.subscribe(subscriber);
  const all = listeners.get(signal) ?? new List();
  listeners.set(signal, all);
  if (!all.first) signal.addEventListener("abort", onAbort);
  const link = all.push(subscriber);
  return {
    remove() {
      link.remove();
      if (!all.first) signal.removeEventListener("abort", onAbort);
    },
  };
}

/** Resolves when `task` has settled or the signal aborts. */
export function settledOrAborted(task: Promise<unknown>, signal: Signal): Promise<void> {
  if (signal.aborted) return Promise.resolve();
  return new Promise((resolve) => {
    const finish = () => {
      subscription.remove();
      resolve();
    };
    const subscription = subscribe(signal, finish);
    task.then(finish, finish);
  });
}

/** Runs `task` with a trigger that aborts with any of `parents`, or after `timeoutMs`. */
export async function withSignal<T>(
  parents: (Signal | undefined)[],
  timeoutMs: number,
  task: (signal: Trigger) => T | Promise<T>,
): Promise<T> {
  const trigger = new Trigger();
  for (const parent of parents) trigger.follow(parent);
  const timeout = timeoutMs < Infinity ? new Timeout(timeoutMs, () => trigger.abort()) : undefined;
  try {
    return await task(trigger);
  } finally {
    timeout?.cancel();
    trigger.detach();
  }
}

/** Resolves when `task` has settled or the time has passed. */
export function settledWithin(task: Promise<unknown>, timeoutMs: number): Promise<void> {
  return withSignal([], timeoutMs, (signal) => settledOrAborted(task, signal));
}

/** Resolves when the time has passed or any of `signals` aborts. */
export function sleep(ms: number, signals: (Signal | undefined)[]): Promise<void> {
  const never = new Promise(() => {});
  return withSignal(signals, ms, (signal) => settledOrAborted(never, signal));
}
