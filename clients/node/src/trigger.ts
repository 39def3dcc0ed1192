import { startTimeout } from "./time.js";

/** An `AbortController` for internal use. Node's own costs more to create and abort than a batched request. */
export class Trigger {
  aborted = false;
  reason: unknown;
  #subscribers?: Set<() => void>;
  #controller?: AbortController;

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
    if (this.#subscribers) for (const subscriber of this.#subscribers) subscriber();
  }

  throwIfAborted(): void {
    if (this.aborted) throw this.signal.reason;
  }

  subscribe(subscriber: () => void): void {
    this.#subscribers ??= new Set();
    this.#subscribers.add(subscriber);
  }

  unsubscribe(subscriber: () => void): void {
    this.#subscribers?.delete(subscriber);
  }
}

export type Signal = Trigger | AbortSignal;

/** Tasks share one listener per signal, because Node warns of a leak when a signal has more than 10. */
const subscribers = new WeakMap<EventTarget, Set<() => void>>();

function notify(event: Event): void {
  for (const subscriber of subscribers.get(event.target as EventTarget) ?? []) subscriber();
}

function subscribe(signal: Signal, subscriber: () => void): void {
  if (signal instanceof Trigger) signal.subscribe(subscriber);
  else {
    const all = subscribers.get(signal) ?? new Set();
    subscribers.set(signal, all.add(subscriber));
    if (all.size === 1) signal.addEventListener("abort", notify);
  }
}

function unsubscribe(signal: Signal, subscriber: () => void): void {
  if (signal instanceof Trigger) signal.unsubscribe(subscriber);
  else {
    const all = subscribers.get(signal);
    if (all?.delete(subscriber) && all.size === 0) signal.removeEventListener("abort", notify);
  }
}

/** Resolves when `task` has settled or the signal aborts. */
export function settledOrAborted(task: Promise<unknown>, signal: Signal): Promise<void> {
  if (signal.aborted) return Promise.resolve();
  return new Promise((resolve) => {
    const finish = () => {
      unsubscribe(signal, finish);
      resolve();
    };
    subscribe(signal, finish);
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
  const abort = () => trigger.abort(parents.find((parent) => parent?.aborted)?.reason);
  const cancelTimeout = startTimeout(timeoutMs, abort);
  for (const parent of parents) {
    if (parent?.aborted) abort();
    else if (parent) subscribe(parent, abort);
  }
  try {
    return await task(trigger);
  } finally {
    cancelTimeout();
    for (const parent of parents) if (parent) unsubscribe(parent, abort);
  }
}
