// Everything that relies on behaviour which Node, Bun or Deno does not document. Each function says what happens if
// that behaviour changes. None of them can cause an early release.

import type { Agent, ClientRequest } from "node:http";
import { PassThrough, type Stream, Writable } from "node:stream";
import type { Worker } from "node:worker_threads";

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

/**
 * Returns the agent that a request really uses, which HTTP mocks replace. Without it, a request counts as sent
 * before it has a connection, so a failed acquire is cancelled or `indeterminate`.
 */
export function agentOf(request: ClientRequest & { agent?: Agent }): Agent | undefined {
  return request.agent;
}

/**
 * Keeps Deno from silently resending a request whose reused connection closes, which it does even after
 * `destroy`. Otherwise a resent release can report a loss that did not happen.
 */
export function preventResend(request: ClientRequest): void {
  if (request.reusedSocket) request.reusedSocket = false;
}

/** Bun's code for a connection that could not be opened. With another, the request counts as possibly sent. */
export const BUN_CONNECT_FAILURE = "FailedToOpenSocket";
