import { check } from "./errors.js";
import { TIMER_MARGIN_MS } from "./reply.js";

/** The longest finite `waitMs`. */
export const MAX_WAIT_MS = 65_535_000;

/** The options of an acquire. The defaults make one attempt at an exclusive lock. */
export interface LockOptions {
  /** The time to queue for the lock, which may be `Infinity`. Above 1 s, it is rounded up to whole seconds. */
  waitMs?: number;
  /** How long the lock outlives a holder that stops renewing: 1 to 250 s, rounded up. Default: 30 s. */
  leaseMs?: number;
  /** The validity that must remain when the ticket is returned. */
  minWorkBudgetMs?: number;
  /** Ends the ticket that long after it was returned, in case the work hangs. */
  maxHoldMs?: number;
  /** Identifies the holder to operators and watchers, in up to 128 bytes. */
  label?: string;
  /** Makes the key a semaphore with at most that many holders, up to 65,535. */
  limit?: number;
  /** Takes a read lock, which excludes only holders with a limit. */
  shared?: boolean;
  /** Cancels the acquire, and signals the work of `withLock` and `campaign`. It never ends a ticket. */
  signal?: AbortSignal;
}

const NAMES = new Set("waitMs leaseMs minWorkBudgetMs maxHoldMs label limit shared signal".split(" "));

function isText(value: unknown): value is string {
  return typeof value === "string" && Buffer.byteLength(value) <= 128 && !/\p{Surrogate}/u.test(value);
}

function isWithin(value: number, min: number, max: number): boolean {
  return value >= min && value <= max;
}

/** @internal */
export function checkKey(key: unknown): void {
  const isValid = isText(key) && /^[^ \r\n]+$/.test(key);
  check(isValid, () => `key "${String(key)}" must be 1 to 128 bytes of UTF-8 without space, CR or LF`);
}

/** @internal */
export function checkNumber(name: string, value: unknown): void {
  check(typeof value === "number", () => `${name} must be a number, but its type is ${typeof value}`);
}

/** @internal Checks what the options of all operations have in common. */
export function checkOptions(options: { signal?: AbortSignal }): void {
  check(typeof options === "object" && options !== null, "the options must be an object");
  const { signal } = options;
  check(
    signal === undefined || typeof signal?.throwIfAborted === "function",
    "signal must be an AbortSignal",
  );
}

/** @internal Checks the arguments of an acquire, and applies defaults and rounding. */
export function normalize(key: string | readonly string[], options: LockOptions) {
  checkOptions(options);
  const keys: string[] = Array.isArray(key) ? [...key] : [key];
  const { waitMs = 0, leaseMs = 30_000, minWorkBudgetMs = 0, maxHoldMs = Infinity } = options;
  const { label = "", limit = 1, shared = false, signal } = options;
  for (const name of Object.keys(options)) check(NAMES.has(name), () => `unknown option ${name}`);
  checkNumber("waitMs", waitMs);
  checkNumber("leaseMs", leaseMs);
  checkNumber("minWorkBudgetMs", minWorkBudgetMs);
  checkNumber("maxHoldMs", maxHoldMs);
  checkNumber("limit", limit);
  const lease = Math.ceil(leaseMs / 1000);
  check(isWithin(keys.length, 1, 16), () => `a lock needs 1 to 16 keys, not ${keys.length}`);
  keys.forEach(checkKey);
  check(
    isWithin(waitMs, 0, MAX_WAIT_MS) || waitMs === Infinity,
    () => `waitMs must be from 0 to ${MAX_WAIT_MS} or Infinity, not ${waitMs}`,
  );
  check(isWithin(leaseMs, 1000, 250_000), () => `leaseMs must be from 1000 to 250000, not ${leaseMs}`);
  // The server deducts 0.2% for clock drift.
  const usableMs = lease * 998 - TIMER_MARGIN_MS;
  check(
    minWorkBudgetMs >= 0 && minWorkBudgetMs < usableMs,
    () => `this lease needs a minWorkBudgetMs from 0 to below ${usableMs}, not ${minWorkBudgetMs}`,
  );
  const minHoldMs = Math.max(minWorkBudgetMs, 1);
  check(
    isWithin(maxHoldMs, minHoldMs, Infinity),
    () => `maxHoldMs must be at least ${minHoldMs}, not ${maxHoldMs}`,
  );
  check(isText(label), "the label must be at most 128 bytes of UTF-8");
  check(
    Number.isInteger(limit) && isWithin(limit, 1, 65_535),
    () => `limit must be from 1 to 65535, not ${limit}`,
  );
  check(typeof shared === "boolean", "shared must be a boolean");
  check(!shared || options.limit === undefined, "set either limit or shared, not both");
  check(
    keys.length === 1 || (limit === 1 && !shared),
    "a set of keys cannot be shared or have a limit above 1",
  );
  /** The JSON fields that are the same in every copy. */
  let fields = keys.length === 1 ? `"key":${JSON.stringify(keys[0])}` : `"keys":${JSON.stringify(keys)}`;
  fields += `,"lease":${lease}`;
  if (label) fields += `,"label":${JSON.stringify(label)}`;
  if (limit > 1) fields += `,"limit":${limit}`;
  if (shared) fields += ',"shared":true';
  return { keys, lease, fields, waitMs, minWorkBudgetMs, maxHoldMs, signal };
}
