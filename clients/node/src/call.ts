import type { Post } from "./connections.js";
import type { Link } from "./list.js";
import type { Reply } from "./reply.js";
import { now, startTimeout } from "./time.js";
import type { Transport } from "./transport.js";
import type { Trigger } from "./trigger.js";

/** Counted from when a response is due. */
export const RESPONSE_TIMEOUT_MS = 2000;
export const MIN_BACKOFF_MS = 60;
const MAX_BACKOFF_MS = 500;
const MAX_COPIES = 4;

/** An operation that is safe to repeat on any node. */
export interface Request {
  operation: string;
  /** The lane in which copies may share an exchange. A long poll has none. */
  lane?: "acquires" | "holds";
  /** No copy overtakes an earlier, unfinished request of the lane that has one of these keys. */
  keys?: readonly string[];
  /** Even a lone copy is sent as a batch, whose response does not wait for the lock. */
  mayQueue?: boolean;
  /** Returns the JSON body of the next copy, and the time after which to try another node. */
  build(isRetry: boolean): [json: string, timeoutMs: number];
  /** Returns true if a 200 response has the required fields. */
  isComplete(reply: Reply): boolean;
  /** Returns true if a definite error ends the request. */
  isFinal(code: string): boolean;
}

export interface Outcome {
  /** A 200, `still_waiting` or a final error. If the signal aborted first, a 401 that was being retried. */
  reply?: Reply;
  lastFailure: string;
  /** Another copy may have been executed. */
  inDoubt: boolean;
}

/** One attempt of a call. */
export interface Copy {
  call: Call;
  body: string;
  timeoutMs: number;
  /** The copy got a definite error, or the reply that ends its call. */
  isDecided: boolean;
  /** Its call no longer wants it, so it must not be sent. */
  isDropped: boolean;
}

/** The copies that one HTTP request carries to a node. */
export class Exchange {
  readonly copies: Copy[] = [];
  bytes = 0;
  readonly sent = now();
  post?: Post;
  /** It no longer holds up its lane. */
  isStalled = false;
  /** It has taken longer than a batch may, unless that is patient. */
  isLate = false;
  /** One of its copies has timed out. */
  isOverdue = false;
  /** It waits for a slow commit as long as its operations' own routes would. */
  isPatient = false;
  /** It is patient and its response is not yet due, so a full lane must keep it. */
  isProtected = false;
  #dropped = 0;

  constructor(readonly node: number) {}

  add(copy: Copy): this {
    this.copies.push(copy);
    copy.call.onSent(copy, this);
    return this;
  }

  /** Starts one timer for each distinct timeout of the copies. Returns a function that cancels them. */
  startTimeouts(): () => void {
    const timeouts = new Map<number, () => void>();
    for (const { timeoutMs } of this.copies) {
      if (timeouts.has(timeoutMs)) continue;
      const expire = () => {
        for (const copy of this.copies) if (copy.timeoutMs === timeoutMs) copy.call.onTimeout(copy, this);
      };
      timeouts.set(timeoutMs, startTimeout(timeoutMs, expire));
    }
    return () => {
      for (const cancel of timeouts.values()) cancel();
    };
  }

  /** Gives up one copy, and the connection with the last one. */
  drop(copy: Copy): void {
    copy.isDropped = true;
    if (++this.#dropped === this.copies.length) this.post?.abort();
  }
}

/**
 * Repeats a request until it has a reply or the signal aborts. A copy that times out stays in flight beside the
 * next one, so neither a frozen node nor a slow cluster defeats the request.
 */
export class Call {
  /** Where the next copy must go. The transport chooses for the first one. */
  node?: number;
  /** The next copy is waiting in a lane. */
  isDue = false;
  /** The call's entry in its lane, if it has one. */
  link?: Link<Call>;
  isDone = false;
  /** A copy that is no longer in `#sent` may have been executed. */
  inDoubt = false;
  /** A 401 that would be final if no rotation could be in progress. */
  refusal?: Reply;
  readonly #transport: Transport;
  readonly #unsubscribe: () => void;
  readonly #resolve: (outcome: Outcome) => void;
  #start = Infinity;
  readonly #sent: [Copy, Exchange][] = [];
  #latest?: Copy;
  #retries = 0;
  #backoff = MIN_BACKOFF_MS;
  #lastFailure = "no response";
  #cancelRetry?: () => void;

  constructor(
    transport: Transport,
    readonly request: Request,
    signal: Trigger,
    resolve: (outcome: Outcome) => void,
  ) {
    this.#transport = transport;
    this.#resolve = resolve;
    this.#unsubscribe = signal.subscribe(() => this.finish(this.refusal));
  }

  /** Builds the next copy, which has no effect until it is added to an exchange. */
  build(): Copy {
    const [body, timeoutMs] = this.request.build(this.#retries > 0);
    return { call: this, body, timeoutMs, isDecided: false, isDropped: false };
  }

  onSent(copy: Copy, exchange: Exchange): void {
    this.#latest = copy;
    this.#start = Math.min(this.#start, exchange.sent);
    if (this.#sent.push([copy, exchange]) > MAX_COPIES)
      this.#drop(...(this.#sent.shift() as [Copy, Exchange]));
  }

  onTimeout(copy: Copy, exchange: Exchange): void {
    if (copy === this.#latest && !this.isDone) this.#retry(exchange, this.#transport.onTimeout(exchange));
  }

  onFailure(copy: Copy, exchange: Exchange, failure: string): void {
    // An earlier copy fails when the latest supersedes it, which is no reason to send another.
    if (copy !== this.#latest) return;
    this.#lastFailure = `${this.#transport.urls[exchange.node]}: ${failure}`;
    const hasTriedAll = this.#retries + 1 >= this.#transport.urls.length;
    const pauseMs = hasTriedAll ? (this.#backoff * (1 + Math.random())) / 2 : 0;
    this.#cancelRetry = startTimeout(pauseMs, () => this.#retry(exchange, failure));
    if (hasTriedAll) this.#backoff = Math.min(2 * this.#backoff, MAX_BACKOFF_MS, copy.timeoutMs);
  }

  /** Sends a copy again without a pause, because its node has no batch route. */
  onNoBatch(copy: Copy, node: number): void {
    if (copy === this.#latest) this.#repeat(node);
  }

  finish(reply?: Reply): void {
    this.isDone = true;
    this.#cancelRetry?.();
    this.#unsubscribe();
    this.#transport.withdraw(this);
    for (const [copy, exchange] of this.#sent) this.#drop(copy, exchange);
    this.#resolve({ reply, lastFailure: this.#lastFailure, inDoubt: this.inDoubt });
  }

  #drop(copy: Copy, exchange: Exchange): void {
    if (exchange.post?.isConnected && !copy.isDecided) this.inDoubt = true;
    exchange.drop(copy);
  }

  #repeat(node: number): void {
    this.#latest = undefined;
    this.node = node;
    this.#transport.dispatch(this);
  }

  #retry({ node }: Exchange, failure: string): void {
    const transport = this.#transport;
    this.#lastFailure = `${transport.urls[node]}: ${failure}`;
    this.#retries++;
    this.#repeat(transport.leave(node));
    if (now() - this.#start >= RESPONSE_TIMEOUT_MS) transport.warn(this.request.operation, this.#lastFailure);
  }
}
