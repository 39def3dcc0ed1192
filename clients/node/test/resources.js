// What this process has open, on Linux.
import { readdirSync, readlinkSync } from "node:fs";

/** Returns the ids of the threads. */
export const threads = () => readdirSync("/proc/self/task");

/** Returns the number of sockets. */
export const sockets = () => readdirSync("/proc/self/fd").filter(isSocket).length;

function isSocket(descriptor) {
  try {
    return readlinkSync(`/proc/self/fd/${descriptor}`).startsWith("socket:");
  } catch {
    return false; // It was the descriptor of the listing.
  }
}
