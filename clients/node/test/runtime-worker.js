// The shim, with every name resolving to the loopback addresses in ADDRESSES.
import dns from "node:dns";

const addresses = process.env.ADDRESSES.split(",").map((address) => ({ address, family: 4 }));
dns.lookup = (_host, _options, callback) => setImmediate(callback, null, addresses);
await import("./shim.js");
