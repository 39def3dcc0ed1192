/** After an acquire fails with any code except `indeterminate`, nothing is held. */
export type ErrorCode =
  /** An argument or setting is invalid, the URLs lead to the wrong service, or the work returned before it had run. */
  | "invalid"
  /** The lock did not become free within the wait. */
  | "locked"
  /** The server is at an admission limit. Retry with backoff. */
  | "busy"
  /** No node gave a final response in time, or the server's storage has failed. */
  | "unavailable"
  /** The lock may be held on the caller's behalf until its lease expires. */
  | "indeterminate"
  /** The secret is wrong or does not cover the key. */
  | "auth"
  /** The server is too old for the request. */
  | "unsupported"
  /** The server refused the request for another reason. */
  | "rejected"
  /** A grant had expired or left less than `minWorkBudgetMs`. */
  | "insufficient_lease"
  /** The client is closed. */
  | "closed"
  /** The error is a {@link LockLostError}. */
  | "lost"
  /** The work of a job ran, but its number may not be recorded, so it may run again. */
  | "unrecorded"
  /** With `atMostOnce`: the work did not run, but its number may be recorded, so it may never run. */
  | "not_run"
  /** A job's checkpoint is so far in the future that a clock or zone is wrong, or its numbering has changed. */
  | "clock_ahead"
  /** The server cannot store checkpoints, because it runs without `--state-dir`. */
  | "no_state_dir"
  /** The key has no checkpoint, and the server is at `--max-checkpoints`. */
  | "too_many_checkpoints";

/** The key that kept an acquire waiting. */
export interface Blocker {
  key: string;
  holders: number;
  waiting: number;
  /** The token, label and age describe the holder that blocks the queue, if there is one. */
  token?: bigint;
  label?: string;
  ageMs?: number;
  /** The key is free, but reserved for a waiting key set. */
  reserved: boolean;
}

/** Any error from this package, except the reason of a caller's `AbortSignal`. */
export class TicketingError extends Error {
  override name = "TicketingError";

  constructor(
    readonly code: ErrorCode,
    message: string,
    /** Explains a `locked` error, if the server did. */
    readonly blocker?: Blocker,
  ) {
    super(message);
  }
}

export const LOSSES = {
  expired: "no renewal was confirmed in time",
  not_held: "the server no longer has the hold",
  max_hold: "the maximum hold was reached",
  closed: "the client was closed",
};

/** Why a lock was lost. An operator who breaks a lock causes `not_held`. */
export type LossReason = keyof typeof LOSSES;

/** The reason of a ticket's signal after the lock was lost. */
export class LockLostError extends TicketingError {
  override name = "LockLostError";

  /** From `withLock`, what the work threw. */
  declare cause?: unknown;

  constructor(readonly reason: LossReason) {
    super("lost", `lock lost: ${LOSSES[reason]}`);
  }
}

/** @internal Returns a copy of `loss` that carries the work's error, which may itself refer to `loss`. */
export function withCause(loss: LockLostError, cause: unknown): LockLostError {
  return cause === loss ? loss : causedBy(new LockLostError(loss.reason), cause);
}

/** @internal Like the standard `cause`, this one is not enumerable, so it cannot make `JSON.stringify` throw. */
export function causedBy<E extends Error>(error: E, cause: unknown): E {
  return Object.defineProperty(error, "cause", { value: cause, writable: true, configurable: true });
}

/** @internal */
export function isLocked(error: unknown): error is TicketingError {
  return error instanceof TicketingError && error.code === "locked";
}

/** @internal */
export function invalid(message: string): TicketingError {
  return new TicketingError("invalid", message);
}

/** @internal Returns the error for a call that got no final response. */
export function unavailable(failure: string): TicketingError {
  return new TicketingError("unavailable", `lock service unavailable: ${failure}`);
}

/** @internal Where every acquire passes, throw {@link invalid} instead, which formats no unused message. */
export function check(condition: unknown, message: string): asserts condition {
  if (!condition) throw invalid(message);
}
