import os from "node:os";
import { setTimeout as delay } from "node:timers/promises";

const uptimeOffset = os.uptime() * 1000 - performance.now();
let wallOffset = Date.now() - performance.now();
let suspended = 0;

/**
 * Returns monotonic milliseconds, including the time for which the host was suspended. On Apple systems,
 * `performance.now()` reads `mach_continuous_time`, which unlike `CLOCK_MONOTONIC` never steps back.
 */
export function now(): number {
  const monotonic = performance.now();
  const offset = Date.now() - monotonic;
  // The wall clock jumps when it is set and when the host resumes. The uptime jumps only in the second case.
  if (Math.abs(offset - wallOffset) > 100) {
    wallOffset = offset;
    suspended = Math.max(suspended, os.uptime() * 1000 - monotonic - uptimeOffset);
  }
  return monotonic + suspended;
}

/** Converts to whole seconds, rounding up. A negative duration gives 0. */
export function seconds(ms: number): number {
  return Math.ceil(Math.max(ms, 0) / 1000);
}

/** Sleeps until the time has passed or the signal aborts. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return delay(ms, undefined, { signal }).catch(() => {});
}

/**
 * Calls `expire` after a timeout, and returns a function that cancels it. A blocked event loop must not use up
 * the timeout while a request waits to be sent or a response to be read. The last part therefore consists of
 * three timers that start one after another, and the loop polls once more before the call.
 */
export function startTimeout(ms: number, expire: () => void): () => void {
  const step = Math.min(ms / 4, 500);
  let immediate: ReturnType<typeof setImmediate> | undefined;
  const next = (steps: number) => {
    if (steps > 0) timer = setTimeout(next, step, steps - 1);
    else immediate = setImmediate(expire);
  };
  let timer = setTimeout(next, ms - 3 * step, 3);
  return () => {
    clearTimeout(timer);
    clearImmediate(immediate);
  };
}
