// Work that has not finished when its function returns would continue without the lock.

import { isReadable, type Readable, Stream, type Transform } from "node:stream";
import { types } from "node:util";
import { check, invalid } from "./errors.js";
import type { Ticket } from "./ticket.js";
import { mayBePipedTo } from "./undocumented.js";

export type Work<T> = (ticket: Ticket, signal: AbortSignal) => T | Promise<T>;

const LAZY =
  "whose work would run without the lock; consume it inside an async function, " +
  "or wrap it in an object to return it unfinished";

/** @internal */
export function checkWork(work: unknown, usage: string): void {
  check(typeof work === "function", usage);
  check(!types.isGeneratorFunction(work), `the function returns a generator, ${LAZY}`);
}

/** @internal Waits for what work has returned, or refuses it. */
export async function finishWork<T>(returned: T | Promise<T>): Promise<T> {
  const value = await returned;
  const kind = lazyKindUnlessOpaque(value);
  if (kind) throw invalid(`the function returned ${kind}, ${LAZY}`);
  const promises = promisesIn(value);
  // Waiting marks a rejection as handled, so it must be thrown.
  await Promise.allSettled(promises);
  await Promise.all(promises);
  return value;
}

function lazyKindUnlessOpaque(value: unknown): string | undefined {
  try {
    return lazyKind(value);
  } catch {
    // It is a proxy whose traps refuse unknown properties.
    return undefined;
  }
}

/** Describes a value that does its work as it is read. */
function lazyKind(value: unknown): string | undefined {
  if (typeof value !== "object" || value === null) return undefined;
  if (value instanceof Stream) {
    const isUnfinished = mayBePipedTo(value) || hasOutputLeft(value as Transform);
    return isUnfinished ? "an unfinished stream" : undefined;
  }
  // `isReadable` is false for a web stream that has ended, and null for what is not a stream.
  if (Symbol.asyncIterator in value) {
    return isReadable(value as Readable) === false ? undefined : "an async iterable";
  }
  const isIteratorHelper = Reflect.get(value, Symbol.toStringTag) === "Iterator Helper";
  return types.isGeneratorObject(value) || isIteratorHelper ? "a generator" : undefined;
}

/** A transform that has a reader, as a logger does, only passes on what is written to it. */
function hasOutputLeft(stream: Transform): boolean {
  const isSink = "_transform" in stream && stream.writable && stream.readableFlowing;
  return stream.readable && !isSink;
}

/** Finds the result of `items.map(async …)`, also in nested arrays and sets. */
function promisesIn(value: unknown): Promise<unknown>[] {
  const promises: Promise<unknown>[] = [];
  if (!isCollection(value)) return promises;
  // The loop also visits the collections that it adds, each of them once.
  const collections = new Set([value]);
  for (const collection of collections) {
    for (const item of collection) {
      if (types.isPromise(item)) promises.push(item);
      else if (isCollection(item)) collections.add(item);
    }
  }
  return promises;
}

function isCollection(value: unknown): value is Iterable<unknown> {
  return Array.isArray(value) || types.isSet(value);
}
