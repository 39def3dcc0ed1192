// Work that has not finished when its function returns would continue without the lock.

import { types } from "node:util";
import { check, invalid } from "./errors.js";
import type { Ticket } from "./ticket.js";
import { findUnfinished } from "./unfinished.js";

export type Work<T> = (ticket: Ticket, signal: AbortSignal) => T | Promise<T>;

const WRAP = "or wrap it in an object to return it unfinished";
const LAZY = `whose work would run without the lock; consume it inside an async function, ${WRAP}`;
const RUNNING = `so the lock is left to expire; wait for its exit inside an async function, ${WRAP}`;

/** @internal */
export function checkWork(work: unknown, usage: string): void {
  check(typeof work === "function", usage);
  check(!types.isGeneratorFunction(work), `the function returns a generator, ${LAZY}`);
}

/** @internal Waits for what the work of `ticket` has returned, or refuses it. */
export async function finishWork<T>(returned: T | Promise<T>, ticket: Ticket): Promise<T> {
  const value = await returned;
  if (isObject(value)) await finishContents(value, ticket);
  return value;
}

async function finishContents(value: object, ticket: Ticket): Promise<void> {
  const contents = new Contents(value);
  // The loop also visits the waits that are added meanwhile.
  for (const wait of contents.waits) await wait;
  // A process or stream may have ended while the promises were pending.
  const unfinished = contents.suspects.flatMap((suspect) => findUnfinished(suspect) ?? []);
  const running = unfinished.find(({ isRunning }) => isRunning);
  if (running) ticket.leaveToExpire();
  // Waiting marks a rejection as handled, so it must be thrown.
  await Promise.all(contents.promises);
  if (running) throw invalid(`the function returned ${running.kind}, ${RUNNING}`);
  if (unfinished[0]) throw invalid(`the function returned ${unfinished[0].kind}, ${LAZY}`);
}

/** What a value holds, at every depth of arrays, sets and the results of promises. */
class Contents {
  readonly promises: Promise<unknown>[] = [];
  /** One for each promise. It resolves once the promise has settled and its result has been added. */
  readonly waits: Promise<void>[] = [];
  /** The values that were unfinished when they were found. */
  readonly suspects: object[] = [];
  /** The collections and promises, which may contain themselves. */
  readonly #seen = new Set<object>();

  constructor(value: object) {
    this.#add(value);
  }

  #add(value: unknown): void {
    // The loop also visits the collections that it adds.
    const collections: Iterable<unknown>[] = [[value]];
    for (const collection of collections) {
      for (const item of collection) {
        if (!isObject(item)) continue;
        const isPromise = types.isPromise(item);
        if (!isPromise && findUnfinished(item)) this.suspects.push(item);
        if (!(isPromise || isCollection(item)) || this.#seen.has(item)) continue;
        this.#seen.add(item);
        if (isPromise) this.#follow(item);
        else collections.push(item);
      }
    }
  }

  /** Adds the result as soon as it exists, because the promises in it may reject before the others have settled. */
  #follow(promise: Promise<unknown>): void {
    const added = Promise.resolve(promise).then((result) => this.#add(result));
    this.promises.push(added);
    this.waits.push(added.catch(() => {}));
  }
}

function isObject(value: unknown): value is object {
  return typeof value === "object" && value !== null;
}

function isCollection(value: object): value is Iterable<unknown> {
  return Array.isArray(value) || types.isSet(value);
}
