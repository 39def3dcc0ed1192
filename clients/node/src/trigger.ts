import { List } from "./list.js";
import { startTimeout } from "./time.js";

/** An `AbortController` for internal use. Node's own costs more to create and abort than a batched request. */
export class Trigger {
  aborted = false;
  reason: unknown;
  readonly #subscribers = new List<() => void>();
  readonly #detachers: (() => void)[] = [];
  #controller?: AbortController;

  /** Creates a trigger that aborts with any of `parents`, or after `timeoutMs`, until it is detached. */
  constructor(parents: (Signal | undefined)[] = [], timeoutMs = Infinity) {
    const abort = () => this.abort(parents.find((parent) => parent?.aborted)?.reason);
    if (timeoutMs < Infinity) this.#detachers.push(startTimeout(timeoutMs, abort));
    for (const parent of parents) {
      if (parent?.aborted) abort();
      else if (parent) this.#detachers.push(subscribe(parent, abort));
    }
  }

  detach(): void {
    for (const detach of this.#detachers) detach();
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

  /** Calls `subscriber` when the trigger aborts. Returns a function that unsubscribes. */
  subscribe(subscriber: () => void): () => void {
    const link = this.#subscribers.push(subscriber);
    return () => this.#subscribers.remove(link);
  }
}

export type Signal = Trigger | AbortSignal;

function notify(subscribers?: List<() => void>): void {
  for (let link = subscribers?.first; link; link = subscribers?.first) {
    subscribers?.remove(link);
    link.value();
  }
}

/** Tasks share one listener per signal, because Node warns of a leak when a signal has more than 10. */
const listeners = new WeakMap<EventTarget, List<() => void>>();
const onAbort = (event: Event) => notify(listeners.get(event.target as EventTarget));

function subscribe(signal: Signal, subscriber: () => void): () => void {
  if (signal instanceof Trigger) return signal.subscribe(subscriber);
  const all = listeners.get(signal) ?? new List();
  listeners.set(signal, all);
  if (!all.first) signal.addEventListener("abort", onAbort);
  const link = all.push(subscriber);
  return () => {
    all.remove(link);
    if (!all.first) signal.removeEventListener("abort", onAbort);
  };
}

/** Resolves when `task` has settled or the signal aborts. */
export function settledOrAborted(task: Promise<unknown>, signal: Signal): Promise<void> {
  if (signal.aborted) return Promise.resolve();
  return new Promise((resolve) => {
    const finish = () => {
      unsubscribe();
      resolve();
    };
    const unsubscribe = subscribe(signal, finish);
    task.then(finish, finish);
  });
}

/** Runs `task` with a trigger that aborts with any of `parents`, or after `timeoutMs`. */
export async function withSignal<T>(
  parents: (Signal | undefined)[],
  timeoutMs: number,
  task: (signal: Trigger) => T | Promise<T>,
): Promise<T> {
  const trigger = new Trigger(parents, timeoutMs);
  try {
    return await task(trigger);
  } finally {
    trigger.detach();
  }
}
