import dns from "node:dns";
import { isIP, type LookupFunction } from "node:net";

/** How long a connection waits for a lookup before it uses the previous addresses. */
const LOOKUP_TIMEOUT_MS = 100;

type Addresses = [dns.LookupAddress, ...dns.LookupAddress[]];

/**
 * Remembers the addresses of the servers. `dns.lookup` runs on libuv's thread pool, where it can queue behind
 * the application's work for longer than a lease.
 */
export class Resolver {
  readonly #known = new Map<string, Addresses>();
  readonly #pending = new Map<string, Promise<Addresses>>();
  #unseen: string[];

  constructor(urls: string[]) {
    this.#unseen = urls.map((url) => new URL(url).hostname).filter((host) => !isIP(host) && host[0] !== "[");
  }

  /** Looks up every host once, because the pool may be busy when a failover needs one. */
  prefetch(): void {
    for (const host of this.#unseen) this.#refresh(host).catch(() => {});
    this.#unseen = [];
  }

  /** Returns why no connection to `url` has started, if a lookup is the cause. */
  obstacle(url: string): string | undefined {
    const host = new URL(url).hostname;
    const isWaiting = this.#pending.has(host) && !this.#known.has(host);
    return isWaiting
      ? "dns.lookup has not finished (is the resolver slow, or libuv's thread pool busy?)"
      : undefined;
  }

  readonly lookup: LookupFunction = (host, options, callback) => {
    const known = this.#known.get(host);
    new Promise<Addresses>((resolve, reject) => {
      const timer = known && setTimeout(resolve, LOOKUP_TIMEOUT_MS, known);
      this.#refresh(host)
        .then(resolve, (error) => (known ? resolve(known) : reject(error)))
        .finally(() => clearTimeout(timer));
    }).then(
      // The declared callback lacks the form for `all`.
      (all) =>
        options.all ? callback(null, all as never, 0) : callback(null, all[0].address, all[0].family),
      (error) => callback(error, "", 0),
    );
  };

  #refresh(host: string): Promise<Addresses> {
    let lookup = this.#pending.get(host);
    if (lookup) return lookup;
    lookup = new Promise<Addresses>((resolve, reject) => {
      // These are the hints that `net.connect` uses.
      const hints = process.platform === "win32" ? 0 : dns.ADDRCONFIG;
      dns.lookup(host, { all: true, hints }, (error, addresses) => {
        if (error) return reject(error);
        this.#known.set(host, addresses as Addresses);
        resolve(addresses as Addresses);
      });
    }).finally(() => this.#pending.delete(host));
    this.#pending.set(host, lookup);
    return lookup;
  }
}
