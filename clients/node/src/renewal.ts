import type { LossReason } from "./errors.js";
import { hasValidity } from "./reply.js";
import { RESPONSE_TIMEOUT_MS, type Request } from "./request.js";

/** Returns when a ticket with this validity renews its lease, which is in seconds (HR-2). */
export function renewalDueAt(validUntil: number, lease: number): number {
  return validUntil - (lease * 2000) / 3;
}

/** Returns which limit a hold reaches first: the end of its validity, or its maximum. */
export function lapseOf(validUntil: number, holdUntil: number): LossReason {
  return holdUntil <= validUntil ? "max_hold" : "expired";
}

export function longestRenewalTimeout(lease: number): number {
  return Math.min(RESPONSE_TIMEOUT_MS, (lease * 1000) / 6);
}

/** Returns a renewal. It calls `onAttempt` with the time of each attempt, to get the attempt's timeout. */
export function renewal(credentials: string, lease: number, onAttempt: (time: number) => number): Request {
  const request = {
    operation: "renew",
    lane: "renewals" as const,
    timeoutMs: 0,
    build: (_: boolean, time: number) => {
      request.timeoutMs = onAttempt(time);
      return `${credentials},"lease":${lease}`;
    },
    isComplete: hasValidity,
    isFinal: (code: string) => code === "not_held",
  };
  return request;
}
