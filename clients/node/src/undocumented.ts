// Everything that relies on behaviour which Node, Bun or Deno does not document. Each item says what happens if
// that behaviour changes. None of them can cause an early release.

import { PassThrough, type Stream, Writable } from "node:stream";
import type { Worker } from "node:worker_threads";
import { IS_DENO } from "./runtime.js";

/**
 * The event loop polls its sockets at least once in this many turns. While Deno has other work, its tokio runtime
 * does so only every 61 turns. If it needs more, a release on a closed connection can hide that the lock was broken.
 */
export const TURNS_PER_POLL = IS_DENO ? 64 : 1;

/**
 * `pipe` listens for `unpipe` on its destination until it has finished. If it stops doing so, every open writable
 * stream counts as unfinished, so work that returns one fails.
 */
export function mayBePipedTo(stream: Stream): boolean {
  if (showsPipe(stream)) return true;
  return (stream as Writable).writable === true && !showsPipe(new PassThrough().pipe(new Writable()));
}

function showsPipe(stream: Stream): boolean {
  return stream.listenerCount("unpipe") > 0;
}

/**
 * Older versions of Node have no `threadName`, and Deno keeps the id. Without either sign, a worker that has exited
 * counts as running, so work that returns one fails.
 */
export function hasExited(worker: Worker & { threadName?: string | null }): boolean {
  return worker.threadId === -1 || worker.threadName === null;
}

/**
 * Tells a test's fake timers from the runtime's by their names. After a wrong answer, the client may keep fake
 * timers. A ticket then does not renew, and reports its expiry when it is checked or its work ends.
 */
export function areTimersFake(): boolean {
  return setTimeout.name !== "setTimeout" || setImmediate.name !== "setImmediate";
}
