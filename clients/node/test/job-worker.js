// Runs a daily job in the local zone, whose work exits the process. Usage: job-worker.js URL CODE MODE
import { Client } from "ticketing-client";

const [url, code, mode] = process.argv.slice(2);
const options = { atMostOnce: mode === "at-most-once" };
await new Client({ urls: [url] }).oncePer("k", 86_400_000, options, () => process.exit(Number(code)));
