import type { Node } from "./node.js";

/** In one message. */
const MAX_FAILURES = 4;
const SILENCE_HINT =
  " (a silent node may be in quarantine after a crash, without a leader, overloaded or not a Ticketing " +
  "server; check its /readyz)";
const URL_HINT = " (check the URL's scheme and port against the server's listen-http)";
/** This library's words for the failures that a wrong scheme or port cannot explain. They follow the node's URL. */
const NAMED_CAUSES = /: (certificate refused|dns\.lookup|the name )/;

interface NodeFailure {
  readonly node: Node;
  readonly text: string;
  /** The attempt was sent, and timed out. */
  readonly isSilent: boolean;
}

/**
 * Explains why a call has no final response. It keeps the latest failure of several nodes, so that an address that
 * nobody serves does not hide the real cause.
 */
export class Diagnosis {
  /** Oldest first. */
  #failures: NodeFailure[] = [];

  /** Replaces a node's failure. At the limit, a silent node stays listed, because the hint refers to it. */
  record(node: Node, cause: string, isSilent: boolean): void {
    this.#failures = this.#failures.filter((failure) => failure.node !== node);
    if (this.#failures.length === MAX_FAILURES) {
      const index = this.#failures.findIndex((failure) => !failure.isSilent);
      this.#failures.splice(Math.max(index, 0), 1);
    }
    this.#failures.push({ node, text: `${node}: ${cause}`, isSilent });
  }

  /** Lists the failures, and says what to check. `isReached` tells whether the API has ever responded. */
  describe(isReached: boolean): string {
    const causes = this.#failures.map(({ text }) => text).join("; ") || "no response";
    return causes + this.#hint(causes, isReached);
  }

  #hint(causes: string, isReached: boolean): string {
    if (this.#failures.some(({ isSilent }) => isSilent)) return SILENCE_HINT;
    return isReached || NAMED_CAUSES.test(causes) ? "" : URL_HINT;
  }
}

/** Leaves one hint, at the end, in a message that describes several calls. */
export function withOneHint(message: string): string {
  const hint = [SILENCE_HINT, URL_HINT].find((candidate) => message.includes(candidate)) ?? "";
  return message.replaceAll(SILENCE_HINT, "").replaceAll(URL_HINT, "") + hint;
}
