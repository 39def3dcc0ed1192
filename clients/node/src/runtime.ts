export const IS_BUN = process.versions.bun !== undefined;
export const IS_DENO = process.versions.deno !== undefined;
export const IS_NODE = !IS_BUN && !IS_DENO;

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
