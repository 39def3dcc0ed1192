import { hostname } from "node:os";
import { isPermitted } from "./runtime.js";

const MAX_HOST_LENGTH = 100;

let label: string | undefined;

/** Returns the label of a holder that has set none: `HOST pid N`. */
export function defaultLabel(): string {
  label ??= `${printableHost()} pid ${process.pid}`;
  return label;
}

function printableHost(): string {
  const host = isPermitted({ name: "sys", kind: "hostname" }) ? hostname() : "unknown-host";
  return host.slice(0, MAX_HOST_LENGTH).replace(/[^!-~]/g, "?");
}
