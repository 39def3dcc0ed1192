// The values whose work continues after they are returned. conformance/vectors/returned.txt has their outcomes.

import { ChildProcess } from "node:child_process";
import { isReadable, type Readable, Stream, type Transform } from "node:stream";
import { types } from "node:util";
import { Worker } from "node:worker_threads";
import { hasExited, mayBePipedTo } from "./undocumented.js";

export interface Unfinished {
  /** Describes the value in an error. */
  kind: string;
  /** The value works by itself, rather than as it is read. */
  isRunning: boolean;
}

/** Describes a value that is not a promise, if it has work left. */
export function findUnfinished(value: object): Unfinished | undefined {
  try {
    const running = runningKind(value);
    const kind = running ?? lazyKind(value);
    return kind === undefined ? undefined : { kind, isRunning: running !== undefined };
  } catch {
    // It is a proxy whose traps refuse unknown properties.
    return undefined;
  }
}

function runningKind(value: object): string | undefined {
  if (value instanceof ChildProcess) {
    // A process that could not be started has no `pid`.
    const isRunning = value.pid !== undefined && value.exitCode === null && value.signalCode === null;
    return isRunning ? "a running child process" : undefined;
  }
  return value instanceof Worker && !hasExited(value) ? "a running worker thread" : undefined;
}

function lazyKind(value: object): string | undefined {
  // Its `then` may start the work, as that of a query builder does, and would repeat it for the caller.
  if (typeof (value as PromiseLike<unknown>).then === "function") return "a thenable that is not a promise";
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
