// Work that has not finished when its function returns would continue without the lock.

import { type Duplex, Stream } from "node:stream";
import { types } from "node:util";
import { check } from "./errors.js";
import type { Ticket } from "./ticket.js";

export type Work<T> = (ticket: Ticket, signal: AbortSignal) => T | Promise<T>;

const LAZY = "whose work would run without the lock; consume it inside an async function";

/** @internal */
export function checkWork(work: unknown, usage: string): void {
  check(typeof work === "function", usage);
  check(!types.isGeneratorFunction(work), `the function returns a generator, ${LAZY}`);
}

/**
 * @internal Waits for what the function of a scoped call returned. An async function may resolve to a synchronous
 * generator, which is taken to iterate over data that the function has loaded.
 */
export async function finishWork<T>(returned: T | Promise<T>): Promise<T> {
  const value = await returned;
  const isLazy = types.isGeneratorObject(returned) || (types.isGeneratorObject(value) && isAsync(value));
  check(!isLazy, `the function returned a generator, ${LAZY}`);
  if (Array.isArray(value) && value.every(types.isPromise)) await finishAll(value);
  return value;
}

/** @internal Waits for what the function of a job returned. It is stricter, because a record is permanent. */
export async function finishJob<T>(returned: T | Promise<T>): Promise<T> {
  const value = await finishWork(returned);
  check(!isUnfinished(value), `the function returned a generator or an unfinished stream, ${LAZY}`);
  if (Array.isArray(value) && value.some(types.isPromise)) await finishAll(value);
  return value;
}

/** Waits for the result of `items.map(async …)`. Waiting marks a rejection as handled, so it must be thrown. */
async function finishAll(values: unknown[]): Promise<void> {
  await Promise.allSettled(values);
  await Promise.all(values);
}

function isAsync(value: unknown): boolean {
  return Symbol.asyncIterator in Object(value);
}

function isUnfinished(value: unknown): boolean {
  if (value instanceof Stream) {
    const { readable, writable, writableFinished, destroyed } = value as Partial<Duplex>;
    return !destroyed && Boolean(readable || writable || writableFinished === false);
  }
  const isIteratorHelper = Object(value)[Symbol.toStringTag] === "Iterator Helper";
  return types.isGeneratorObject(value) || isIteratorHelper || isAsync(value);
}
