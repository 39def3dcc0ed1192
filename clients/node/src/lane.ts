import { Batch, FULL_BATCH, MAX_OPERATIONS } from "./batch.js";
import type { Call } from "./call.js";
import { List } from "./list.js";
import type { Node } from "./node.js";
import type { Nodes } from "./nodes.js";
import { Pace } from "./pace.js";
import { type LaneName, RESPONSE_TIMEOUT_MS } from "./request.js";
import { now } from "./time.js";
import { defer, Timeout } from "./timer.js";
import { settledWithin } from "./trigger.js";

/** After this time, a batch no longer holds up its lane, because its node may be frozen. */
const STALL_TIMEOUT_MS = 100;
const MAX_BATCHES = 8;
/** Of the maximum, so that a frozen node cannot keep attempts from the others. */
const SPARE_BATCHES = 2;
/** In flight at an unbatched node. Acquires have no such limit, as they may wait (HT-4). */
const MAX_SINGLES = 128;
/** How long a server lets a batch wait for a commit, unless the batch is patient. */
const BATCH_TIMEOUT_MS = 900;
/** How long batches stay patient after one left an operation unfinished. */
const PATIENT_PERIOD_MS = 60_000;

/** What a lane needs of the transport. */
export interface Sender {
  readonly nodes: Nodes;
  /** Resolves when the batch has ended. */
  send(batch: Batch): Promise<void>;
  /** Takes a call out of its lane, and sends its next attempt on its own route. */
  sendAlone(call: Call, node: Node): Promise<void>;
}

/**
 * Sends a lone attempt immediately, and batches those that accumulate behind a batch in flight. It follows "The
 * libraries' policy" in conformance/HTTP.md.
 */
export class Lane {
  readonly #name: LaneName;
  readonly #sender: Sender;
  /** The calls whose first attempt is waiting, in call order. */
  readonly #fresh = new List<Call>();
  /** The unfinished calls that have had an attempt. Later calls for their keys must not overtake them. */
  readonly #started = new List<Call>();
  /** The number of retries that are waiting for each node. */
  readonly #retries = new Map<Node, number>();
  /** The number of single requests that count towards each node's limit. */
  readonly #singles = new Map<Node, number>();
  /** In flight, oldest first. */
  #batches: Batch[] = [];
  readonly #pace = new Pace();
  #patientUntil = -Infinity;
  #isScheduled = false;

  constructor(name: LaneName, sender: Sender) {
    this.#name = name;
    this.#sender = sender;
  }

  /** Queues the next attempt of a call. */
  add(call: Call): void {
    call.isDue = true;
    const list = call.node ? this.#started : this.#fresh;
    call.link ??= list.push(call);
    if (call.node) count(this.#retries, call.node, 1);
    this.#schedule();
  }

  delete(call: Call): void {
    this.#dequeue(call);
    call.link?.remove();
    call.link = undefined;
    this.#schedule();
  }

  /** Notes that a commit outlasted a batch. */
  onUnfinished(): void {
    this.#patientUntil = now() + PATIENT_PERIOD_MS;
  }

  /** Aborts the batches that no call waits for. */
  close(): void {
    for (const batch of this.#batches) {
      if (!batch.isWanted) batch.giveUp();
    }
  }

  #dequeue(call: Call): void {
    if (call.isDue && call.node) count(this.#retries, call.node, -1);
    call.isDue = false;
  }

  /** Flushes in this turn of the event loop, after the other callers that are ready to run. */
  #schedule(): void {
    if (this.#isScheduled || (this.#fresh.size === 0 && this.#retries.size === 0)) return;
    this.#isScheduled = true;
    defer(() => this.#flush());
  }

  #flush(): void {
    this.#isScheduled = false;
    const target = this.#leastStalled();
    for (const node of new Set([...this.#retries.keys(), target])) {
      if (node.isUnbatched) this.#sendSingly(node, target);
      else this.#sendBatches(node, target);
    }
  }

  /** Returns the node for first attempts. */
  #leastStalled(): Node {
    const { nodes } = this.#sender;
    const stalls = (node: Node) => this.#batches.filter((it) => it.isStalled && it.node === node).length;
    if (stalls(nodes.preferred) === 0) return nodes.preferred;
    const { all } = nodes;
    const start = all.indexOf(nodes.preferred);
    const rotated = [...all.slice(start), ...all.slice(0, start)];
    return rotated.reduce((best, node) => (stalls(node) < stalls(best) ? node : best));
  }

  #sendSingly(node: Node, target: Node): void {
    const isLimited = this.#name !== "acquires";
    for (const list of [this.#started, this.#fresh]) {
      let link = list.first;
      while (link && (this.#singles.get(node) ?? 0) < MAX_SINGLES) {
        const call = link.value;
        link = link.next;
        if (!call.isDue || (call.node ?? target) !== node) continue;
        const response = this.#sender.sendAlone(call, node);
        if (isLimited) void this.#countSingle(node, response);
      }
    }
  }

  /** A request without a timely response no longer counts, so that dead connections cannot block the lane. */
  async #countSingle(node: Node, response: Promise<void>): Promise<void> {
    count(this.#singles, node, 1);
    await settledWithin(response, RESPONSE_TIMEOUT_MS);
    count(this.#singles, node, -1);
    this.#schedule();
  }

  #sendBatches(node: Node, target: Node): void {
    for (;;) {
      const waiting = (this.#retries.get(node) ?? 0) + (node === target ? this.#fresh.size : 0);
      const own = this.#batches.filter((batch) => batch.node === node);
      if (waiting === 0) return;
      if (waiting < FULL_BATCH && own.some((batch) => !batch.isStalled)) return;
      const limit = own.length === 0 ? MAX_BATCHES : MAX_BATCHES - SPARE_BATCHES;
      const isAtLimit = this.#batches.length >= limit;
      const overdue = isAtLimit ? this.#findOverdue(limit) : undefined;
      if (isAtLimit && !overdue) return;
      const batch = this.#fill(node, node === target);
      if (batch.attempts.length === 0) return;
      if (overdue) {
        overdue.giveUp();
        this.#forget(overdue);
      }
      void this.#send(batch);
    }
  }

  /**
   * Returns a batch that may give way, so that dead connections cannot block the lane. The older half stay, so a
   * cluster that is only slow can still respond.
   */
  #findOverdue(limit: number): Batch | undefined {
    const isProtected = (batch: Batch) => batch.isPatient && now() - batch.sent < RESPONSE_TIMEOUT_MS;
    const younger = this.#batches.slice(limit / 2);
    return younger.find((batch) => batch.hasTimedOut && !isProtected(batch));
  }

  /** Returns a batch with the retries for `node`, and then first attempts in call order. */
  #fill(node: Node, takesFresh: boolean): Batch {
    const batch = new Batch(node, this.#pace);
    /** The keys of the earlier calls that are not in this batch. */
    const blocked = new Set<string>();
    /** Returns false once the batch has no more capacity. */
    const offer = (call: Call): boolean => {
      const { keys } = call.request;
      const wouldOvertake = blocked.size > 0 && keys?.some((key) => blocked.has(key));
      if (!call.isDue || (call.node ?? node) !== node || wouldOvertake) {
        if (keys) {
          for (const key of keys) blocked.add(key);
        }
        return true;
      }
      if (!batch.add(call)) return false;
      this.#dequeue(call);
      return true;
    };
    for (let link = this.#started.first; link; link = link.next) {
      if (!offer(link.value)) return batch;
    }
    if (!takesFresh) return batch;
    let link = this.#fresh.first;
    while (link) {
      const call = link.value;
      link = link.next;
      if (this.#isHopeless(call, batch.sent)) {
        this.delete(call);
        continue;
      }
      if (!offer(call)) break;
      if (call.isDue) continue;
      call.link?.remove();
      call.link = this.#started.push(call);
    }
    return batch;
  }

  /**
   * Returns true for an acquire in a backlog whose call would end before the response. It would need a cancel, and
   * delay the later ones until they are too late as well.
   */
  #isHopeless({ request }: Call, time: number): boolean {
    return this.#fresh.size > MAX_OPERATIONS && this.#pace.isTooLate(request.deadline ?? Infinity, time);
  }

  async #send(batch: Batch): Promise<void> {
    const { attempts, sent } = batch;
    if (attempts.length === 1 && !attempts[0]?.call.request.mayQueue) batch.useOwnRoute();
    // A short lease leaves no time to learn of slow commits from a failed batch, so a late one counts.
    const isSlow =
      sent < this.#patientUntil || this.#batches.some((it) => sent - it.sent >= BATCH_TIMEOUT_MS);
    batch.isPatient = isSlow && this.#name !== "acquires";
    this.#batches.push(batch);
    const stall = new Timeout(STALL_TIMEOUT_MS, () => {
      batch.isStalled = true;
      this.#schedule();
    });
    const protection = batch.isPatient ? new Timeout(RESPONSE_TIMEOUT_MS, () => this.#schedule()) : undefined;
    await this.#sender.send(batch);
    stall.cancel();
    protection?.cancel();
    this.#forget(batch);
    this.#schedule();
  }

  #forget(batch: Batch): void {
    this.#batches = this.#batches.filter((other) => other !== batch);
  }
}

function count(counts: Map<Node, number>, node: Node, change: number): void {
  const sum = (counts.get(node) ?? 0) + change;
  if (sum > 0) counts.set(node, sum);
  else counts.delete(node);
}
