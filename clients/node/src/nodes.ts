import { Host } from "./host.js";
import type { Node } from "./node.js";

/** The nodes of all URLs, and the order in which calls try them (HT-2). */
export class Nodes {
  readonly #hosts = new Map<URL, Host>();
  #preferred: Node;

  constructor(urls: string[]) {
    for (const text of urls) {
      const url = new URL(text);
      this.#hosts.set(url, new Host(url));
    }
    this.#preferred = this.all[0] as Node;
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

  /** Looks every name up, because libuv's thread pool may be busy when a failover needs one. */
  prefetch(): void {
    for (const host of this.#hosts.values()) host.refresh();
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
