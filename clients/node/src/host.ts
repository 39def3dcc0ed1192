import dns from "node:dns";
import { Node } from "./node.js";
import { now } from "./time.js";
import { settledWithin } from "./trigger.js";

/** After this time, an address may belong to another host even though no request to it has failed. */
const MAX_AGE_MS = 30_000;
/** How long a request waits for a lookup before it uses the known address. */
const LOOKUP_TIMEOUT_MS = 100;
/** Keeps an outage from flooding the resolver. */
const MIN_LOOKUP_INTERVAL_MS = 100;
/** The hints that `net.connect` uses. */
const HINTS = process.platform === "win32" ? 0 : dns.ADDRCONFIG;

/**
 * The nodes of one URL. It remembers the addresses of a name, because `dns.lookup` runs on libuv's thread pool,
 * where it can queue behind the application's work for longer than a lease.
 */
export class Host {
  /** It is never empty. Lookups keep its order, so that a rotation does not return to a failed node early. */
  nodes: Node[];
  readonly #first: Node;
  readonly #needsLookup: boolean;
  #lookup?: Promise<void>;
  #lookedUpAt = -Infinity;
  #failure = "";

  /** `addresses` are those that the name is already known to have. */
  constructor(url: URL, addresses: string[] = []) {
    this.#first = new Node(url);
    this.#needsLookup = this.#first.address === undefined;
    this.nodes = [this.#first];
    if (this.#needsLookup && addresses.length > 0) this.#update(new Set(addresses));
  }

  get addresses(): string[] {
    return this.nodes.flatMap(({ address }) => address ?? []);
  }

  /** Returns why the name has no address yet, if it has none. */
  get obstacle(): string | undefined {
    if (this.#first.address !== undefined) return undefined;
    return (
      this.#failure || "dns.lookup has not finished (is the resolver slow, or libuv's thread pool busy?)"
    );
  }

  /** Looks the name up in the background. */
  refresh(): void {
    if (!this.#needsLookup || this.#lookup || now() - this.#lookedUpAt < MIN_LOOKUP_INTERVAL_MS) return;
    this.#lookedUpAt = now();
    this.#lookup = this.#lookUp();
  }

  /** Returns what a request must wait for if the addresses are unknown or old. */
  prepare(): Promise<void> | undefined {
    if (this.#first.address === undefined) {
      this.refresh();
      return this.#lookup;
    }
    if (!this.#needsLookup || this.#lookup || now() - this.#lookedUpAt < MAX_AGE_MS) return undefined;
    this.refresh();
    return this.#lookup && settledWithin(this.#lookup, LOOKUP_TIMEOUT_MS);
  }

  async #lookUp(): Promise<void> {
    try {
      const found = await new Promise<dns.LookupAddress[]>((resolve, reject) => {
        const options = { all: true, hints: HINTS } as const;
        dns.lookup(this.#first.hostname, options, (error, all) => (error ? reject(error) : resolve(all)));
      });
      this.#update(new Set(found.map(({ address }) => address)));
    } catch (error) {
      this.#failure = `dns.lookup failed: ${(error as Error).message}`;
    }
    this.#lookup = undefined;
  }

  #update(addresses: Set<string>): void {
    const [firstAddress] = addresses;
    if (firstAddress === undefined) throw new Error("the name has no address");
    this.#first.address ??= firstAddress;
    for (const node of this.nodes) {
      const address = node.address as string;
      node.isRetired = !addresses.has(address);
      addresses.delete(address);
    }
    const added = [...addresses].map((address) => new Node(this.#first.url, address));
    this.nodes = [...this.nodes.filter((node) => !node.isRetired), ...added];
  }
}
