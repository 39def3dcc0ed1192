// Prints whether a value counts as running, before and after its exit. Usage: running-worker.js KIND
import { spawn } from "node:child_process";
import { once } from "node:events";
import { Worker } from "node:worker_threads";
import { findUnfinished } from "../dist/unfinished.js";

const value = process.argv[2] === "process" ? spawn("true") : new Worker("0", { eval: true });
const before = findUnfinished(value)?.isRunning;
await once(value, "exit");
console.log(`${before} ${findUnfinished(value)?.isRunning}`);
