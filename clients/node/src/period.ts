import { check } from "./errors.js";
import { checkNumber } from "./options.js";
import { namedZone, type Zone } from "./zone.js";

const WEEK = 604_800;
/** Monday, 1970-01-05. */
const FIRST_MONDAY = 345_600;
const MISSING_ZONE =
  "a period of over an hour needs a time zone: pass zone, the same on every host. An existing job keeps its " +
  "numbers only with the zone that its hosts have used. For a new job, use the scheduler's zone for a cron " +
  "trigger, and UTC for an interval";

/** Numbers the periods of a scheduled job, by ON-5 and ON-6 of conformance/CHECKPOINTS.md. */
export class Period {
  readonly #seconds: number;
  /** Periods of up to an hour have none, and follow UTC. */
  readonly #zone?: Zone;

  constructor(periodMs: number, timeZone?: string) {
    checkNumber("periodMs", periodMs);
    const isValid = Number.isSafeInteger(periodMs) && periodMs > 0 && periodMs % 1000 === 0;
    check(isValid, `periodMs must be a positive multiple of 1000, not ${periodMs}`);
    this.#seconds = periodMs / 1000;
    const named = timeZone === undefined ? undefined : namedZone(timeZone);
    if (this.#seconds <= 3600) return;
    check(named, MISSING_ZONE);
    this.#zone = named;
  }

  /** Returns the number of the period to which a trigger at this Unix time belongs. */
  numberAt(ms: number): number {
    const clock = this.#clock(ms + Math.min(this.#seconds * 100, 1000));
    const origin = this.#seconds % WEEK === 0 ? FIRST_MONDAY : 0;
    return Math.floor((clock - origin) / this.#seconds) * this.#seconds + origin;
  }

  /** Returns the highest checkpoint that hosts with a correct clock can have set at this Unix time. */
  limitAt(ms: number): number {
    return this.#clock(ms) + this.#seconds + 60;
  }

  #clock(ms: number): number {
    return Math.floor(ms / 1000) + (this.#zone?.(ms) ?? 0);
  }
}
