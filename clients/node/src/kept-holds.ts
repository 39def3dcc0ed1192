// A close ends a client's tickets, but their work may still be running. Each lock is therefore renewed until it is
// released or lost (SC-4).

import { LOSSES } from "./errors.js";
import { lapseOf } from "./renewal.js";
import { NOT_HELD, type Seat, validityOf } from "./seat.js";
import type { Standby } from "./standby.js";
import { now } from "./time.js";
import type { Warnings } from "./warnings.js";

const MAX_NAMED_KEYS = 3;

/** The lock of a ticket that a close has ended. */
export interface KeptHold {
  readonly keys: readonly string[];
  /** Where the standby renews the lock. Without a worker thread there is none. */
  readonly seat?: Seat;
  /** The validity at the close. A seat has the current one. */
  readonly validUntil: number;
  readonly holdUntil: number;
}

/** The locks that a client still holds after it has started to close. */
export class KeptHolds {
  readonly #holds = new Set<KeptHold>();
  readonly #standby: Standby;
  readonly #warnings: Warnings;
  #hasWarned = false;

  constructor(standby: Standby, warnings: Warnings) {
    this.#standby = standby;
    this.#warnings = warnings;
  }

  add(hold: KeptHold): void {
    this.#holds.add(hold);
    if (hold.seat) this.#standby.adopt(hold.seat, (time) => this.#check(hold, time));
  }

  /** Stops the renewal of a hold, unless it has stopped. */
  end(hold: KeptHold): void {
    // Synchronous work may have kept the standby's checks from running.
    this.#check(hold, now());
    this.#remove(hold);
  }

  /** Logs the keys that are still held. Only the first call does so. */
  warn(): void {
    if (this.#hasWarned) return;
    this.#hasWarned = true;
    for (const hold of this.#holds) this.#check(hold, now());
    const keys = new Set([...this.#holds].flatMap((hold) => hold.keys));
    if (keys.size === 0) return;
    const advice = this.#standby.isRunning
      ? "each lock renews until it is released, so release even a lost ticket"
      : "no worker thread renews these locks, so each expires with its lease unless it is released";
    this.#warnings.log(`the client has closed, but still holds ${describe([...keys])}; ${advice}`);
  }

  /** Removes a hold that is lost. Its ticket keeps showing the close, so only a warning reveals the loss. */
  #check(hold: KeptHold, time: number): void {
    // The seat of a removed hold may belong to another ticket.
    if (!this.#holds.has(hold)) return;
    const state = hold.seat?.state;
    const validity = state === undefined ? hold.validUntil : validityOf(state);
    if (time < Math.min(validity, hold.holdUntil)) return;
    this.#remove(hold);
    const cause = LOSSES[validity === NOT_HELD ? "not_held" : lapseOf(validity, hold.holdUntil)];
    this.#warnings.log(`the closed client has lost its lock on ${JSON.stringify(hold.keys[0])}: ${cause}`);
  }

  #remove(hold: KeptHold): void {
    const wasKept = this.#holds.delete(hold);
    if (wasKept && hold.seat) this.#standby.dismiss(hold.seat);
  }
}

function describe(keys: string[]): string {
  const names = keys.slice(0, MAX_NAMED_KEYS).map((key) => JSON.stringify(key));
  const more = keys.length > names.length ? ` and ${keys.length - names.length} more` : "";
  return `${names.join(", ")}${more}`;
}
