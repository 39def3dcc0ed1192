import type { Route } from "./transport.js";

/** A client that takes or renews tickets sends its route again after this time, with its current secret and addresses. */
export const ROUTE_INTERVAL_MS = 10_000;

/** From the main thread to the standby. `time` is that of the main thread's clock. */
export type ToStandby =
  | { type: "page"; page: SharedArrayBuffer }
  | { type: "trust"; certificates: string[] }
  | { type: "route"; time: number; number: number; route: Route; shortestLease: number; isClosed: boolean }
  | { type: "leave"; number: number }
  | { type: "pong"; time: number };

/** From the standby to the main thread. `number` is that of a route. */
export type FromStandby =
  | { type: "ping" }
  | { type: "lingered" }
  | { type: "warning"; number: number; message: string }
  | { type: "forgotten"; number: number };
