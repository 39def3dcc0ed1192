import { hostname } from "node:os";
import { isPermitted } from "./runtime.js";

const MAX_HOST_LENGTH = 100;
const UNKNOWN_HOST = "unknown-host";

let label: string | undefined;

/** Returns the label of a holder that has set none: `HOST pid N`. */
export function defaultLabel(): string {
  label ??= `${printableHost()} pid ${process.pid}`;
  return label;
}

function printableHost(): string {
  if (!isPermitted({ name: "sys", kind: "hostname" })) return UNKNOWN_HOST;
  try {
    const host = hostname().slice(0, MAX_HOST_LENGTH);
    return host.replace(/[^!-~]/g, "?");
  } catch {
    return UNKNOWN_HOST;
  }
}
