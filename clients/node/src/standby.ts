// The main thread's side of the standby: a worker thread that renews tickets while the event loop is blocked or
// slow, and the locks that a closed client still holds.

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
        "synchronous work can cost a lock, as can work that continues after close, because no worker thread " +
          `renews for it; allow worker threads, or keep such work shorter than half the lease: ${String(error)}`,
      );
    };
    try {
      this.#worker = new Worker(PROGRAM, {
        eval: true,
        // Otherwise Node opens the program's own streams for the worker, which makes their pipes non-blocking.
        stdout: true,
        stderr: true,
        // The application's options and NODE_OPTIONS would run its preloaded modules again.
        execArgv: [],
        env: {},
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
    if (message.type === "ping") this.#onPing();
    else if (message.type === "warning") this.recipients.get(message.number)?.log(message.message);
    else if (message.type === "lingered") endThreadIfUnused();
    else this.recipients.delete(message.number);
  }

  #onPing(): void {
    const time = now();
    this.post({ type: "pong", time });
    for (const standby of adopters) standby.checkAdopted(time);
  }
}

let thread: Thread | undefined;
let routes = 0;
/** The number of clients that have started the thread, and are open or have adopted seats. */
let users = 0;
/** The clients that have adopted seats. */
const adopters = new Set<Standby>();

/** A running worker keeps this copy of the module in memory. */
function endThreadIfUnused(): void {
  // Ending a worker can crash Bun.
  if (users > 0 || IS_BUN) return;
  thread?.end();
  thread = undefined;
}

/** One client's access to the standby. */
export class Standby {
  readonly #number = ++routes;
  readonly #transport: Transport;
  readonly #needsDefaultCas: boolean;
  /** The seats of the locks that are still held although the client has started to close, each with its check. */
  readonly #adopted = new Map<Seat, (time: number) => void>();
  #isUser = false;
  #isClosed = false;
  #postedAt = -Infinity;
  #shortestLease = Infinity;

  constructor(transport: Transport) {
    this.#transport = transport;
    const { ca, urls } = transport.route;
    this.#needsDefaultCas = !ca && urls.some((url) => /^https:/i.test(url));
  }

  get isRunning(): boolean {
    return thread?.isRunning ?? false;
  }

  /** Starts the thread, unless it has started. That takes time, which a ticket should not lose. */
  start(): void {
    if (this.#isUser || this.#isClosed) return;
    this.#isUser = true;
    users++;
    thread ??= new Thread(this.#transport.warnings);
    if (this.#needsDefaultCas) thread.shareDefaultCas();
  }

  /** The client's tickets must have ended. */
  close(): void {
    this.#isClosed = true;
    this.#leaveIfDone();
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
    if (!this.#adopted.delete(seat)) return;
    if (this.#adopted.size === 0) adopters.delete(this);
    this.#leaveIfDone();
  }

  /**
   * Leaves the renewal of a seat to the thread, because its client is closing (SC-4). `check` must dismiss the seat
   * once its hold has ended, as the ticket may never be released.
   *
   * The renewal must not keep the process alive. On the main thread, a pending connect would do so
   * even on a socket that is not referenced, whereas nothing in the thread does.
   */
  adopt(seat: Seat, check: (time: number) => void): void {
    this.#adopted.set(seat, check);
    if (!adopters.has(this)) {
      adopters.add(this);
      this.#postRoute(now());
    }
  }

  checkAdopted(time: number): void {
    for (const check of this.#adopted.values()) check(time);
  }

  #leaveIfDone(): void {
    if (!this.#isUser || !this.#isClosed || this.#adopted.size > 0) return;
    this.#isUser = false;
    users--;
    thread?.post({ type: "leave", number: this.#number });
  }

  #postRouteIfDue(time: number): void {
    if (time - this.#postedAt >= ROUTE_INTERVAL_MS) this.#postRoute(time);
  }

  #postRoute(time: number): void {
    if (!thread) return;
    this.#postedAt = time;
    const { route, warnings } = this.#transport;
    const number = this.#number;
    const isClosed = adopters.has(this);
    thread.recipients.set(number, warnings);
    thread.post({ type: "route", time, number, route, shortestLease: this.#shortestLease, isClosed });
  }
}
