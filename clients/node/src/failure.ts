// How the work of a job can fail (JB-6 of conformance/JOBS.md).

/** The reason for work that was told to stop. */
export const STOPPED = "stopped";
const MAX_REASON_BYTES = 128;

/** The jobs share one listener, because Node warns of a leak when an event has more than 10. */
const exitHandlers = new Set<(code: number) => void>();

function onExit(code: number | string): void {
  for (const handler of exitHandlers) handler(Number(code));
}

/** Runs `work`, and calls `handler` if the process exits first. */
export async function noticingExit<T>(work: () => Promise<T>, handler: (code: number) => void): Promise<T> {
  if (exitHandlers.size === 0) process.on("exit", onExit);
  exitHandlers.add(handler);
  try {
    return await work();
  } finally {
    exitHandlers.delete(handler);
    if (exitHandlers.size === 0) process.off("exit", onExit);
  }
}

/** Names the class of what the work threw. Its `name` and `message` may contain secrets. */
export function errorType(error: unknown): string {
  let type: string = typeof error;
  try {
    const { constructor: maker } = Object.getPrototypeOf(error);
    if (typeof maker.name === "string" && maker.name) type = maker.name;
  } catch {
    // It has no class, or is a proxy whose trap throws.
  }
  const bytes = Buffer.alloc(MAX_REASON_BYTES);
  const length = bytes.write(type);
  return bytes.toString("utf8", 0, length);
}
