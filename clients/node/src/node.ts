import { isIP } from "node:net";
import { now } from "./time.js";

/** For a server without the batch route to be upgraded, or a proxy to allow it. */
const UNBATCHED_PERIOD_MS = 60_000;

/** One IP address and port of a URL. */
export class Node {
  readonly url: URL;
  /** The URL's host name or IP address, without brackets. */
  readonly hostname: string;
  /** It is undefined until the first lookup of the name succeeds. */
  address?: string;
  /** The name no longer has this address. */
  isRetired = false;
  #unbatchedUntil?: number;
  /** The batches in a row whose failure an outage could also have caused. */
  #ambiguousFailures = 0;
  /** When the API responded on another route despite those failures. */
  #reachedAt = Infinity;

  constructor(url: URL, address?: string) {
    this.url = url;
    this.hostname = url.hostname.replace(/^\[|\]$/g, "");
    this.address = isIP(this.hostname) ? this.hostname : address;
  }

  /** The node has refused a batch, so each attempt takes its own route. */
  get isUnbatched(): boolean {
    return this.#unbatchedUntil !== undefined && now() < this.#unbatchedUntil;
  }

  /** Only a request on another route can tell whether the node is down or refuses batches. */
  get needsProbe(): boolean {
    return this.#ambiguousFailures >= 2;
  }

  onApiResponse(isBatchRoute: boolean): void {
    if (isBatchRoute) {
      this.#ambiguousFailures = 0;
      this.#reachedAt = Infinity;
    } else if (this.needsProbe) this.#reachedAt = Math.min(this.#reachedAt, now());
  }

  /** Counts the failure of a batch that was sent at `sent`, and returns true if it proves a refusal (HB-3). */
  onAmbiguousFailure(sent: number): boolean {
    this.#ambiguousFailures++;
    return sent >= this.#reachedAt;
  }

  onRefusal(): void {
    this.#unbatchedUntil = now() + UNBATCHED_PERIOD_MS;
  }

  toString(): string {
    const base = this.url.href.replace(/\/$/, "");
    return this.address && this.address !== this.hostname ? `${base} (${this.address})` : base;
  }
}
