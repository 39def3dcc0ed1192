// Describes the events of the history.

import { dateAndTime, displayName, duration, plain } from "./elements.js";

/** Returns the label of a past holder or waiter. */
export const nameOf = (party) => (party.label ? displayName(party) : "(no label)");

/** Returns an event's duration, which is a lower bound if its start is unknown. */
export const lasted = (event) => `${event.started_at ? "" : "at least "}${duration(event.seconds)}`;

/** Returns what happened, such as "wait timed out, behind web-1". */
export function outcomeOf({ kind, outcome, blocker, number, reason, slot }) {
  const what = `${kind} ${outcome.replace("_", " ")}${slot === undefined ? "" : `, slot ${slot}`}`;
  if (blocker) return `${what}, behind ${nameOf(blocker)}`;
  if (reason) return `${what}: ${displayName({ label: reason })}`;
  return number === undefined ? what : `${what}, number ${number}`;
}

/** Says how far back a response of `api/history` is complete. */
export function coverageOf({ known_since, known_until, waits_known_since, trimmed, warnings }) {
  const until = known_until ? ` until ${dateAndTime(known_until)}` : "";
  const holds = known_since ? `Holds and jobs are known since ${dateAndTime(known_since)}${until}` : "No period of holds and jobs is known";
  const waits = waits_known_since ? `waits since ${dateAndTime(waits_known_since)}` : "waits may be missing, because no leader responded";
  return [
    `${holds}, and ${waits}. Earlier events are in the servers' logs.`,
    ...trimmed.map((busy) => `The busy key ${plain(busy.key)} is known only since ${dateAndTime(busy.known_since)}.`),
    ...warnings.map((warning) => `Warning: ${warning}.`),
  ].join(" ");
}
