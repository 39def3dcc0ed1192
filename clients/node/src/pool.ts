import { Connection, describe, IDLE_TIMEOUT_MS, type Owner, type Post } from "./connection.js";
import { Dialer } from "./dialer.js";
import type { Node } from "./node.js";
import type { Response } from "./response.js";
import { now } from "./time.js";
import { defer } from "./timer.js";
import { TURNS_PER_POLL } from "./undocumented.js";

/** After this time, an idle connection may have been closed without the event loop having read that. */
const UNREAD_AFTER_MS = 100;
/** Above this number, a new connection replaces an idle one to another node. */
const TARGET_CONNECTIONS = 16;
const MAX_IDLE = 256;

interface Idle {
  readonly connection: Connection;
  /** The socket's own timer is late if the event loop was blocked, and ignores the server's limit. */
  readonly usableUntil: number;
}

/** The connections of a client. They have no limit, so a renewal never queues behind a long poll. */
export class Pool implements Owner {
  readonly #dialer: Dialer;
  /** The most recently used is last. */
  readonly #idle: Idle[] = [];
  /** Including those in use. */
  #count = 0;
  #isClosed = false;
  /** When the event loop is last known to have read the idle connections. */
  #readAt = -Infinity;

  constructor(ca?: string) {
    this.#dialer = new Dialer(ca);
  }

  /** Returns the response, or a description of the failure. */
  post(post: Post, secret: string): Promise<Response | string> | string {
    try {
      const connection = this.#takeIdle(post.node) ?? this.#open(post.node);
      return connection.send(post, secret);
    } catch (error) {
      // A runtime's permissions can refuse the connection.
      return describe(error as Error);
    }
  }

  /**
   * If one connection has died silently, as in a load balancer's failover, the idle ones may have too. Trying
   * them one by one could use up a lease.
   */
  closeIdle(): void {
    for (const { connection } of this.#idle.splice(0)) connection.close();
  }

  /**
   * Returns what a release must wait for, if a blocked event loop may have left an idle connection unread. A release
   * that fails on a closed connection is in doubt, so its retry could not reveal that the lock was broken.
   */
  checkIdle(): Promise<void> | undefined {
    const isCurrent = this.#idle.length === 0 || now() - this.#readAt < UNREAD_AFTER_MS;
    return isCurrent ? undefined : this.#readIdle();
  }

  /** Closes the idle connections, and from now on each connection after its response. */
  close(): void {
    this.#isClosed = true;
    this.closeIdle();
  }

  onIdle(connection: Connection, reusableMs: number): void {
    if (this.#isClosed || this.#idle.length >= MAX_IDLE) connection.close();
    else this.#idle.push({ connection, usableUntil: now() + Math.min(reusableMs, IDLE_TIMEOUT_MS) });
  }

  onClosed(connection: Connection): void {
    this.#count--;
    const index = this.#idle.findIndex((idle) => idle.connection === connection);
    if (index >= 0) this.#idle.splice(index, 1);
  }

  /** The first poll may read only what precedes a connection's end. */
  async #readIdle(): Promise<void> {
    const start = now();
    for (let turn = 0; turn < 2 * TURNS_PER_POLL; turn++) {
      await new Promise<void>(defer);
      if (now() - start >= UNREAD_AFTER_MS) break;
    }
    this.#readAt = now();
    const wasBlockedAgain = this.#readAt - start >= UNREAD_AFTER_MS;
    if (wasBlockedAgain) this.closeIdle();
  }

  #takeIdle(node: Node): Connection | undefined {
    for (let index = this.#idle.length - 1; index >= 0; index--) {
      const { connection, usableUntil } = this.#idle[index] as Idle;
      if (connection.node !== node) continue;
      this.#idle.splice(index, 1);
      if (now() < usableUntil) return connection;
      connection.close();
    }
    return undefined;
  }

  #open(node: Node): Connection {
    if (this.#count >= TARGET_CONNECTIONS) this.#idle[0]?.connection.close();
    const connection = new Connection(node, this.#dialer, this);
    this.#count++;
    return connection;
  }
}
