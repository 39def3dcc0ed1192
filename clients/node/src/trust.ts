// From Node 22.19 on, each thread has its own default CAs, which `--use-system-ca` or the application can change.

import tls from "node:tls";
import { IS_NODE } from "./runtime.js";

const defaults = tls as unknown as {
  getCACertificates(type: "default" | "extra"): string[];
  setDefaultCACertificates(certificates: string[]): void;
};

/** Returns this thread's default CAs, or undefined if they are those of every thread. */
export function readDefaultCas(): string[] | undefined {
  if (!IS_NODE || !("setDefaultCACertificates" in tls)) return undefined;
  const certificates = defaults.getCACertificates("default");
  // OpenSSL's own store belongs to the process, and Node then lists only NODE_EXTRA_CA_CERTS.
  return certificates.join() === defaults.getCACertificates("extra").join() ? undefined : certificates;
}

export function setDefaultCas(certificates: string[]): void {
  defaults.setDefaultCACertificates(certificates);
}
