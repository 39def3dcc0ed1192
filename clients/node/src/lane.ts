import { type Call, Exchange, RESPONSE_TIMEOUT_MS } from "./call.js";
import { List } from "./list.js";
import { now, startTimeout } from "./time.js";
import type { Transport } from "./transport.js";

/** For each of the two lanes. */
export const MAX_EXCHANGES = 8;
/** After this time, an exchange no longer holds up its lane, because its node may be frozen. */
const STALL_MS = 100;
/** How long a server lets a batch wait for a commit, unless the batch is patient. */
const BATCH_TIMEOUT_MS = 900;
const MAX_OPERATIONS = 256;
/** HAProxy can resend only a request that fits in its buffer. */
const MAX_BYTES = 14_000;
/** What the envelope adds to each operation, at most. */
const OVERHEAD_BYTES = 16;
const ENVELOPE_BYTES = '{"patient":true,"operations":[]}'.length;
/** So many calls about fill a batch, and gain nothing by waiting. */
const BACKLOG = 100;

/** Sends a lone call immediately, and batches the calls that accumulate behind an exchange in flight. */
export class Lane {
  /** In call order: those that are due, and the unfinished ones that later calls must not overtake. */
  readonly #calls = new List<Call>();
  /** In flight, oldest first. */
  exchanges: Exchange[] = [];
  /** Batches are patient before this time, which is never set for acquires. */
  patientUntil = -Infinity;
  readonly #transport: Transport;
  #due = 0;
  #isScheduled = false;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  add(call: Call): void {
    call.link ??= this.#calls.push(call);
    call.isDue = true;
    this.#due++;
    this.#schedule();
  }

  delete(call: Call): void {
    if (call.isDue) this.#due--;
    call.isDue = false;
    this.#unlink(call);
    this.#schedule();
  }

  #unlink(call: Call): void {
    if (call.link) this.#calls.remove(call.link);
    call.link = undefined;
  }

  /** Flushes in this turn of the event loop, after the other callers that are ready to run. */
  #schedule(): void {
    if (this.#isScheduled || this.#due === 0) return;
    this.#isScheduled = true;
    setImmediate(this.#flush);
  }

  readonly #flush = () => {
    this.#isScheduled = false;
    if (this.#due < BACKLOG && this.exchanges.some((exchange) => !exchange.isStalled)) return;
    const opened: Exchange[] = [];
    /** The exchange that the next call for a key must join, or null if that call must wait. */
    const leaders = new Map<string, Exchange | null>();
    const healthiest = this.#healthiest();
    for (let link = this.#calls.first; link; ) {
      const call = link.value;
      link = link.next;
      const { keys = [] } = call.request;
      let exchange: Exchange | null | undefined = call.isDue ? undefined : null;
      for (const key of keys) {
        const leader = leaders.get(key);
        if (leader !== undefined) exchange = exchange === undefined || exchange === leader ? leader : null;
      }
      const node = call.node ?? healthiest;
      if (call.isDue && !this.#transport.hasBatch(node)) {
        this.#transport.sendAlone(call, node);
        continue;
      }
      if (exchange !== null) {
        const copy = call.build();
        const bytes = Buffer.byteLength(copy.body) + OVERHEAD_BYTES;
        const fits = (batch: Exchange) =>
          batch.copies.length < MAX_OPERATIONS && batch.bytes + bytes + ENVELOPE_BYTES <= MAX_BYTES;
        exchange ??= opened.find((batch) => batch.node === node && fits(batch)) ?? this.#open(node, opened);
        // In a full lane, a call for another node must not keep later calls out of the batches just opened.
        if (!exchange && (opened.length === 0 || opened.some((batch) => batch.node === node))) break;
        if (exchange && fits(exchange)) {
          exchange.add(copy).bytes += bytes;
          call.isDue = false;
          if (keys.length === 0) this.#unlink(call);
          this.#due--;
        } else exchange = null;
      }
      if (this.#due === 0) break;
      for (const key of keys) leaders.set(key, exchange);
    }
    for (const exchange of opened) this.#send(exchange);
  };

  /** Returns the node with the fewest stalled exchanges, starting at the preferred one. */
  #healthiest(): number {
    const { urls, preferred } = this.#transport;
    const stalls = (node: number) => this.exchanges.filter((it) => it.isStalled && it.node === node).length;
    const nodes = urls.map((_, offset) => (preferred + offset) % urls.length);
    return nodes.reduce((best, node) => (stalls(node) < stalls(best) ? node : best));
  }

  /**
   * In a full lane, an overdue exchange gives way, so dead connections cannot block it. The older half stay, so
   * a cluster that is only slow can still respond.
   */
  #open(node: number, opened: Exchange[]): Exchange | undefined {
    if (this.exchanges.length === MAX_EXCHANGES) {
      const overdue = this.exchanges.slice(MAX_EXCHANGES / 2).find((it) => it.isOverdue && !it.isProtected);
      if (!overdue) return undefined;
      overdue.post?.abort();
      this.#forget(overdue);
    }
    const exchange = new Exchange(node);
    this.exchanges.push(exchange);
    opened.push(exchange);
    return exchange;
  }

  #forget(exchange: Exchange): void {
    this.exchanges = this.exchanges.filter((other) => other !== exchange);
  }

  #send(exchange: Exchange): void {
    const request = exchange.copies[0]?.call.request;
    let cancelTimeout = startTimeout(STALL_MS, () => {
      exchange.isStalled = true;
      cancelTimeout = startTimeout(BATCH_TIMEOUT_MS - STALL_MS, () => {
        exchange.isLate = true;
      });
      this.#schedule();
    });
    // A short lease leaves no time to learn of slow commits from a failed batch, so a late exchange counts.
    const isSlow = now() < this.patientUntil || this.exchanges.some((it) => it.isLate);
    exchange.isPatient = exchange.isProtected = isSlow && request?.lane === "holds";
    const unprotect = () => {
      exchange.isProtected = false;
      this.#schedule();
    };
    const cancelProtection = exchange.isPatient ? startTimeout(RESPONSE_TIMEOUT_MS, unprotect) : undefined;
    const isBatch = exchange.copies.length > 1 || request?.mayQueue === true;
    void this.#transport.send(exchange, isBatch).then(() => {
      cancelTimeout();
      cancelProtection?.();
      this.#forget(exchange);
      this.#schedule();
    });
  }
}
