// Bun implements `node:http` with its `fetch`. That ignores the agent's pool and reports no socket events.

export const IS_BUN = process.versions.bun !== undefined;
export const IS_NODE = !IS_BUN && process.versions.deno === undefined;

/** Bun queues a process's requests beyond a limit. Long polls leave a quarter of it to renewals and others. */
export const MAX_POLLS = IS_BUN ? 0.75 * (Number(process.env.BUN_CONFIG_MAX_HTTP_REQUESTS) || 256) : Infinity;

type Permission =
  | { name: "env"; variable: string }
  | { name: "read"; path: string }
  | { name: "sys"; kind: "hostname" };

interface DenoGlobal {
  Deno?: { permissions: { querySync(permission: Permission): { state: string } } };
}

/** Returns false if Deno would prompt for the access, or refuse it. */
export function isPermitted(permission: Permission): boolean {
  const { Deno } = globalThis as DenoGlobal;
  return Deno === undefined || Deno.permissions.querySync(permission).state === "granted";
}

/** Returns true if the runtime may use a proxy for `url`, which no option prevents in Bun. */
export function mayUseProxy(url: URL): boolean {
  const variable = `${url.protocol.slice(0, -1)}_proxy`;
  return IS_BUN && Boolean(process.env[variable] || process.env[variable.toUpperCase()]);
}

/** Returns true if the runtime would send a request for `url` to a proxy that can read it. */
export function exposesToProxy(url: URL): boolean {
  if (url.protocol !== "http:" || !mayUseProxy(url)) return false;
  const entries = (process.env.no_proxy ?? process.env.NO_PROXY ?? "").toLowerCase().split(",");
  const isExempt = (entry: string) =>
    entry === "*" || entry === url.host || `.${url.hostname}`.endsWith(`.${entry}`);
  return !entries.some((entry) => isExempt(entry.trim().replace(/^\./, "")));
}
