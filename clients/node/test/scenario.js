// Runs a client in another process, under the command in RUNTIME, against the mock.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { latch, released } from "./mock.js";

export const [runtime, ...flags] = process.env.RUNTIME?.split(" ") ?? [process.execPath];
/** With the default lease, the renewal of such a grant is due immediately. */
export const DUE = 19;

export const HEALTHY = {
  acquire: ({ grant }) => grant(7n, DUE),
  renew: ({ grant }) => grant(),
  release: released,
};

/** Returns the settings of a scenario in which Node allows no worker thread. */
export function withoutWorkers() {
  const known = (flag) => process.allowedNodeEnvironmentFlags.has(flag);
  const permission = known("--permission") ? "--permission" : "--experimental-permission";
  return { parameters: [permission, "--allow-fs-read=*", ...["--allow-net"].filter(known)] };
}

/** Returns a function that starts a scenario of a script in this directory. */
export function scenariosOf(script) {
  const worker = fileURLToPath(new URL(script, import.meta.url));
  return (...rest) => run(worker, ...rest);
}

/** Starts a scenario of a script. `output` resolves with its lines once it has exited by itself. */
function run(worker, t, scenario, config, options = {}, { parameters = flags, variables, code = 0 } = {}) {
  const env = { ...process.env, NODE_NO_WARNINGS: "1", ...variables };
  const all = [...parameters, worker, scenario, JSON.stringify(config), JSON.stringify(options)];
  const child = spawn(runtime, all, { env, stdio: "pipe" });
  child.stderr.pipe(process.stderr);
  t.after(() => child.kill());
  const lines = [];
  const blocked = latch();
  createInterface({ input: child.stdout }).on("line", (line) => {
    if (line === "blocked") blocked.open();
    else lines.push(line);
  });
  const output = once(child, "close").then((status) => {
    assert.deepEqual(status, [code, null]);
    return lines;
  });
  return { blocked, output, unblock: () => child.stdin.end() };
}

/** Passes every further operation to the handler for its kind. Returns the list to which it adds them. */
export function serve({ receive }, handlers) {
  const seen = [];
  void (async () => {
    for (;;) {
      for (const operation of (await receive()).operations) {
        seen.push(operation);
        handlers[operation.op]?.(operation);
      }
    }
  })();
  return seen;
}
