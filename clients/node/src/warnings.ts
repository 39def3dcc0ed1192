import { inspect } from "node:util";
import { now } from "./time.js";

const INTERVAL_MS = 60_000;

type Kind = "retry" | "fallback";

const emit = (message: string): void => process.emitWarning(message, "TicketingWarning");

/** Passes on at most one warning of each kind a minute. */
export class Warnings {
  readonly #handler: (message: string) => void;
  readonly #nextAt: Record<Kind, number> = { retry: 0, fallback: 0 };

  constructor(handler = emit) {
    this.#handler = handler;
  }

  retrying(operation: string, failure: string): void {
    void this.#warn("retry", `retrying ${operation}: ${failure}`);
  }

  fallingBack(failure: string): void {
    void this.#warn("fallback", `sending single requests, which is slower; allow /v1/batch at ${failure}`);
  }

  async #warn(kind: Kind, message: string): Promise<void> {
    if (now() < this.#nextAt[kind]) return;
    this.#nextAt[kind] = now() + INTERVAL_MS;
    try {
      await this.#handler.call(undefined, message);
    } catch (error) {
      // A failing logger must not end the process, or the operation that is being retried.
      emit(`${message}; onWarning failed: ${inspect(error)}`);
    }
  }
}
