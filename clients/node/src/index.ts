export { Client, type Keys } from "./client.js";
export { type Config, configFromEnv } from "./config.js";
export { type Blocker, type ErrorCode, LockLostError, type LossReason, TicketingError } from "./errors.js";
export type { Checkpoint, OnceOptions, OncePerOptions, OnceResult } from "./once.js";
export { type LockOptions, MAX_WAIT_MS } from "./options.js";
export type { ReleaseResult, Ticket } from "./ticket.js";
export type { Holder, KeyState, WatchOptions } from "./watch.js";
