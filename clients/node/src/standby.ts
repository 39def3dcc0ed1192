// The main thread's side of the standby: a worker thread that renews tickets while the event loop is blocked.

import { Worker } from "node:worker_threads";
import { IS_BUN } from "./runtime.js";
import { createPage, type Hold, type Seat, seatsOf } from "./seat.js";
import { type FromStandby, ROUTE_INTERVAL_MS, type ToStandby } from "./standby-messages.js";
import { PROGRAM } from "./standby-program.js";
import { now } from "./time.js";
import type { Transport } from "./transport.js";
import { readDefaultCas } from "./trust.js";
import type { Warnings } from "./warnings.js";

/** The worker that all clients share. It lets the process exit. */
class Thread {
  /** Where the warnings go for each route that the worker knows. */
  readonly recipients = new Map<number, Warnings>();
  readonly #free: Seat[] = [];
  #worker?: Worker;
  #hasDefaultCas = false;

  /** `warnings` learns if the worker cannot start, or fails. */
  constructor(warnings: Warnings) {
    const fail = (error: unknown) => {
      this.#worker = undefined;
      warnings.log(
        "synchronous work can cost a lock, because no worker thread renews while the event loop is blocked; " +
          `allow worker threads, or keep such work shorter than half the lease: ${String(error)}`,
      );
    };
    try {
      this.#worker = new Worker(PROGRAM, {
        eval: true,
        // Otherwise Node opens the program's own streams for the worker, which makes their pipes non-blocking.
        stdout: true,
        stderr: true,
        // The application's options and NODE_OPTIONS would run its preloaded modules again. Bun needs NO_PROXY.
        execArgv: [],
        env: IS_BUN ? process.env : {},
        // The default reserves hundreds of megabytes, which aborts a process that has a limit on its address space.
        resourceLimits: { codeRangeSizeMb: 16 },
      });
      this.#worker.on("error", fail);
      this.#worker.on("message", (message) => this.#onMessage(message));
      this.#worker.unref();
    } catch (error) {
      fail(error);
    }
  }

  get isRunning(): boolean {
    return this.#worker !== undefined;
  }

  end(): void {
    void this.#worker?.terminate();
    this.#worker = undefined;
  }

  post(message: ToStandby): void {
    this.#worker?.postMessage(message);
  }

  shareDefaultCas(): void {
    if (this.#hasDefaultCas) return;
    this.#hasDefaultCas = true;
    const certificates = readDefaultCas();
    if (certificates) this.post({ type: "trust", certificates });
  }

  takeSeat(): Seat {
    if (this.#free.length === 0) {
      const page = createPage();
      this.post({ type: "page", page });
      this.#free.push(...seatsOf(page));
    }
    return this.#free.pop() as Seat;
  }

  freeSeat(seat: Seat): void {
    seat.free();
    this.#free.push(seat);
  }

  #onMessage(message: FromStandby): void {
    if (message.type === "ping") this.post({ type: "pong", time: now() });
    else if (message.type === "warning") this.recipients.get(message.number)?.log(message.message);
    else if (message.type === "lingered") endThreadIfUnused();
    else this.recipients.delete(message.number);
  }
}

let thread: Thread | undefined;
let routes = 0;
/** The number of open clients that have started the thread. */
let users = 0;

/** A running worker keeps this copy of the module in memory. */
function endThreadIfUnused(): void {
  if (users > 0) return;
  thread?.end();
  thread = undefined;
}

/** One client's access to the standby. */
export class Standby {
  readonly #number = ++routes;
  readonly #transport: Transport;
  readonly #needsDefaultCas: boolean;
  #state: "new" | "started" | "closed" = "new";
  #postedAt = -Infinity;
  #shortestLease = Infinity;

  constructor(transport: Transport) {
    this.#transport = transport;
    const { ca, urls } = transport.route;
    this.#needsDefaultCas = !ca && urls.some((url) => /^https:/i.test(url));
  }

  /** Starts the thread, unless it has started. That takes time, which a ticket should not lose. */
  start(): void {
    if (this.#state !== "new") return;
    this.#state = "started";
    users++;
    thread ??= new Thread(this.#transport.warnings);
    if (this.#needsDefaultCas) thread.shareDefaultCas();
  }

  /** The client's tickets must have ended. */
  close(): void {
    const wasStarted = this.#state === "started";
    this.#state = "closed";
    if (!wasStarted) return;
    users--;
    // Ending a worker can crash Bun.
    if (users === 0 && !IS_BUN) thread?.post({ type: "linger" });
  }

  /** Returns the seat in which the standby now guards a ticket, or undefined if no thread runs. */
  guard(hold: Hold, validUntil: number, time: number): Seat | undefined {
    if (!thread?.isRunning) return undefined;
    if (hold.lease < this.#shortestLease) {
      this.#shortestLease = hold.lease;
      this.#postedAt = -Infinity;
    }
    this.#postRouteIfDue(time);
    const seat = thread.takeSeat();
    seat.fill(this.#number, hold, validUntil);
    return seat;
  }

  /** Shares the result of the main thread's renewal. */
  onRenewed(seat: Seat, validUntil: number, time: number): void {
    this.#postRouteIfDue(time);
    seat.setValidity(validUntil);
  }

  dismiss(seat: Seat): void {
    thread?.freeSeat(seat);
  }

  #postRouteIfDue(time: number): void {
    if (!thread || time - this.#postedAt < ROUTE_INTERVAL_MS) return;
    this.#postedAt = time;
    const { route, warnings } = this.#transport;
    thread.recipients.set(this.#number, warnings);
    thread.post({ type: "route", time, number: this.#number, route, shortestLease: this.#shortestLease });
  }
}
