// Runs a daily job in the local zone, whose work exits the process. Usage: job-worker.js URL
import { Client } from "ticketing-client";

await new Client({ urls: [process.argv[2]] }).oncePer("k", 86_400_000, () => process.exit(0));
