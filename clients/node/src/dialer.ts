import net, { isIP, type OnReadOpts, type Socket } from "node:net";
import tls, { type ConnectionOptions, type TLSSocket } from "node:tls";
import type { Node } from "./node.js";
import { IS_NODE } from "./runtime.js";

/** Opens the sockets of a client, with TLS for an `https` URL. */
export class Dialer {
  readonly #trust: ConnectionOptions;
  /** Each comes from a verified connection to its node, because a resumed handshake has no certificate. */
  readonly #sessions = new WeakMap<Node, Buffer>();

  constructor(ca?: string) {
    // The file may hold an intermediate CA without its root. Node ignores the option before 20.18 and 22.9.
    const anchors = { ca, allowPartialTrustChain: true };
    // Given `ca`, Node blocks the event loop to parse it for each connection. Given a `secureContext`, Bun skips
    // the check of the host name.
    this.#trust = ca && IS_NODE ? { secureContext: tls.createSecureContext(anchors) } : { ca };
  }

  /** Calls `onReady` once the socket may carry the secret. Otherwise the socket emits an error. */
  dial(node: Node, onread: OnReadOpts, onReady: () => void): Socket {
    const isSecure = node.url.protocol === "https:";
    const port = Number(node.url.port || (isSecure ? 443 : 80));
    const options = { host: node.address, port, onread };
    const socket = isSecure ? this.#dialTls(node, options, onReady) : net.connect(options, onReady);
    return socket.setNoDelay(true);
  }

  #dialTls(node: Node, options: ConnectionOptions, onReady: () => void): Socket {
    const servername = isIP(node.hostname) ? undefined : node.hostname;
    const session = this.#sessions.get(node);
    const socket = tls.connect({ ...options, ...this.#trust, servername, session, rejectUnauthorized: true });
    let isVerified = false;
    socket.once("secureConnect", () => {
      const isResumed = session !== undefined && socket.isSessionReused();
      const refusal = isResumed ? undefined : checkPeer(node, socket);
      isVerified = refusal === undefined;
      if (isVerified) onReady();
      else socket.destroy(refusal);
    });
    socket.on("session", (next: Buffer) => {
      if (isVerified) this.#sessions.set(node, next);
    });
    socket.on("error", () => this.#sessions.delete(node));
    return socket;
  }
}

/**
 * Returns why a peer must not get the secret. Bun checks only a `servername`, so for an IP address it would accept any
 * certificate of a trusted CA. It also emits `secureConnect` after some handshakes that have failed.
 */
function checkPeer({ hostname }: Node, socket: TLSSocket): Error | undefined {
  const certificate = socket.getPeerCertificate();
  if (!socket.authorized || !certificate?.raw) return new Error("the TLS handshake failed");
  return tls.checkServerIdentity(hostname, certificate);
}
