// Runs a daily job, whose work exits the process. Usage: job-worker.js URL CODE MODE
import { Client } from "ticketing-client";

const [url, code, mode] = process.argv.slice(2);
const options = { zone: "UTC", atMostOnce: mode === "at-most-once" };
const exit = () => process.exit(Number(code));
// In the mode "recording", the work has returned by then.
const work = mode === "recording" ? () => void setTimeout(exit) : exit;
await new Client({ urls: [url] }).oncePer("k", 86_400_000, options, work);
