import os from "node:os";
// Fake timers replace the global `performance`, but not this one.
import { performance } from "node:perf_hooks";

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
