import { Host } from "./host.js";
import type { Node } from "./node.js";

/** The nodes of all URLs, and the order in which calls try them (HT-2). */
export class Nodes {
  readonly #hosts = new Map<URL, Host>();
  #preferred: Node;

  /** `addresses` has those that are already known for each URL. */
  constructor(urls: string[], addresses: string[][] = []) {
    for (const [index, text] of urls.entries()) {
      const url = new URL(text);
      this.#hosts.set(url, new Host(url, addresses[index]));
    }
    this.#preferred = this.all[0] as Node;
  }

  /** The known addresses of each URL. */
  get addresses(): string[][] {
    return Array.from(this.#hosts.values(), (host) => host.addresses);
  }

  get all(): Node[] {
    const nodes = [];
    for (const host of this.#hosts.values()) nodes.push(...host.nodes);
    return nodes;
  }

  /** The node that responded last, or its successor if it has failed since. */
  get preferred(): Node {
    if (this.#preferred.isRetired) this.#preferred = this.#after(this.#preferred);
    return this.#preferred;
  }

  set preferred(node: Node) {
    this.#preferred = node;
  }

  hostOf(node: Node): Host {
    return this.#hosts.get(node.url) as Host;
  }

  /** Looks up every name that has no address, because libuv's thread pool may be busy when a failover needs one. */
  prefetch(): void {
    for (const host of this.#hosts.values()) {
      if (host.obstacle) host.refresh();
    }
  }

  /** Returns the node to try after one that failed. */
  leave(node: Node): Node {
    const next = this.#after(node);
    if (this.#preferred === node) this.#preferred = next;
    return next;
  }

  #after(node: Node): Node {
    if (node.isRetired) return this.hostOf(node).nodes[0] as Node;
    const { all } = this;
    return all[(all.indexOf(node) + 1) % all.length] as Node;
  }
}
