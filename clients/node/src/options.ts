import { check, invalid } from "./errors.js";
import { defaultLabel } from "./label.js";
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
  /**
   * How long before the validity ends the work is signalled if no renewal is confirmed, from 0 to half the lease.
   * Default: a tenth of the lease, and at most 5 s. `acquire` and `tryAcquire` refuse it.
   */
  graceMs?: number;
  /** Identifies the holder to operators and watchers, in up to 128 bytes. Default: `HOST pid N`. */
  label?: string;
  /** Makes the key a semaphore with at most that many holders, up to 65,535. */
  limit?: number;
  /** Takes a read lock, which excludes only holders with a limit. */
  shared?: boolean;
  /** Cancels the acquire, and signals the work of `withLock` and `campaign`. It never ends a ticket. */
  signal?: AbortSignal;
}

/** @internal The checked arguments of an acquire, with defaults and rounding applied. */
export interface Terms {
  keys: readonly string[];
  waitMs: number;
  /** In seconds. */
  lease: number;
  minWorkBudgetMs: number;
  maxHoldMs: number;
  graceMs: number;
  label: string;
  limit: number;
  shared: boolean;
  signal?: AbortSignal;
}

const MAX_DEFAULT_GRACE_MS = 5000;
const NAMES = new Set(
  "waitMs leaseMs minWorkBudgetMs maxHoldMs graceMs label limit shared signal".split(" "),
);

function isText(value: unknown): value is string {
  return typeof value === "string" && Buffer.byteLength(value) <= 128 && !/\p{Surrogate}/u.test(value);
}

/** @internal */
export function checkKey(key: unknown): void {
  if (isText(key) && /^[^ \r\n]+$/.test(key)) return;
  if (typeof key !== "string") throw invalid(`a key must be a string, but its type is ${typeof key}`);
  throw invalid(`key ${JSON.stringify(key.slice(0, 150))} ${keyFault(key)}`);
}

function keyFault(key: string): string {
  const length = Buffer.byteLength(key);
  if (length === 0) return "is empty; use 1 to 128 bytes";
  if (length > 128) return `has ${length} bytes; use 1 to 128`;
  if (key.includes(" ")) return "has a space; remove or replace it";
  if (key.includes("\n")) return "has a line feed; remove or replace it";
  if (key.includes("\r")) return "has a carriage return; remove or replace it";
  return "has an unpaired surrogate, which UTF-8 cannot encode";
}

/** @internal */
export function checkNumber(name: string, value: unknown): void {
  if (typeof value !== "number") throw invalid(`${name} must be a number, but its type is ${typeof value}`);
}

function checkRange(name: string, value: number, min: number, max: number): void {
  checkNumber(name, value);
  if (value >= min && value <= max) return;
  const range = max === Infinity ? `at least ${min}` : `from ${min} to ${max}`;
  throw invalid(`${name} must be ${range}, not ${value}`);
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

/** @internal Checks the arguments of a plain acquire, which has no work to signal. */
export function plainTerms(key: string | readonly string[], options: LockOptions): Terms {
  const terms = scopedTerms(key, options);
  check(options.graceMs === undefined, "graceMs needs work to signal; use withLock, or remove the option");
  terms.graceMs = 0;
  return terms;
}

/** @internal Checks the arguments of a scoped call. */
export function scopedTerms(key: string | readonly string[], options: LockOptions): Terms {
  checkOptions(options);
  for (const name of Object.keys(options)) {
    if (!NAMES.has(name)) throw invalid(`unknown option ${name}`);
  }
  const keys: string[] = Array.isArray(key) ? [...new Set(key)] : [key];
  const { waitMs = 0, leaseMs = 30_000, minWorkBudgetMs = 0, maxHoldMs = Infinity } = options;
  const { limit = 1, shared = false, signal } = options;
  const label = options.label ?? defaultLabel();
  checkRange("leaseMs", leaseMs, 1000, 250_000);
  const lease = Math.ceil(leaseMs / 1000);
  const { graceMs = Math.min(lease * 100, MAX_DEFAULT_GRACE_MS) } = options;
  const terms = { keys, waitMs, lease, minWorkBudgetMs, maxHoldMs, graceMs, label, limit, shared, signal };
  checkTimes(terms);
  checkLock(terms);
  check(!shared || options.limit === undefined, "set either limit or shared, not both");
  return terms;
}

function checkTimes({ waitMs, lease, minWorkBudgetMs, maxHoldMs, graceMs }: Terms): void {
  checkNumber("waitMs", waitMs);
  if (!(waitMs >= 0 && (waitMs <= MAX_WAIT_MS || waitMs === Infinity))) {
    throw invalid(`waitMs must be from 0 to ${MAX_WAIT_MS} or Infinity, not ${waitMs}`);
  }
  checkNumber("minWorkBudgetMs", minWorkBudgetMs);
  // The server deducts 0.2% for clock drift.
  const usableMs = lease * 998 - TIMER_MARGIN_MS;
  if (!(minWorkBudgetMs >= 0 && minWorkBudgetMs < usableMs)) {
    throw invalid(`this lease needs a minWorkBudgetMs from 0 to below ${usableMs}, not ${minWorkBudgetMs}`);
  }
  checkRange("maxHoldMs", maxHoldMs, Math.max(minWorkBudgetMs, 1), Infinity);
  checkRange("graceMs", graceMs, 0, lease * 500);
}

function checkLock({ keys, label, limit, shared }: Terms): void {
  if (keys.length < 1 || keys.length > 16)
    throw invalid(`a lock needs 1 to 16 distinct keys, not ${keys.length}`);
  for (const key of keys) checkKey(key);
  check(label === "" || isText(label), "the label must be at most 128 bytes of UTF-8");
  checkRange("limit", limit, 1, 65_535);
  if (!Number.isInteger(limit)) throw invalid(`limit must be a whole number, not ${limit}`);
  check(typeof shared === "boolean", "shared must be a boolean");
  check(
    keys.length === 1 || (limit === 1 && !shared),
    "a set of keys cannot be shared or have a limit above 1",
  );
}
