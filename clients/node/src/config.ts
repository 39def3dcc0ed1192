import { readFileSync } from "node:fs";
import { inspect } from "node:util";
import { check, invalid, TicketingError } from "./errors.js";
import { parseCas } from "./pem.js";

/** @internal */
export const DEFAULT_URL = "http://127.0.0.1:5280";
/** @internal */
export const HOW_TO_SET_URLS = "set urls, or set TICKETING_URL and use configFromEnv()";

/** The settings of a client. */
export interface Config {
  /**
   * One standalone server, the nodes of one cluster, or a load balancer. With several entries, a call that reaches
   * a standalone server is `invalid`. Default: `http://127.0.0.1:5280`, which is `invalid` if there is a sign of
   * another server.
   */
  urls?: readonly string[];
  /** The shared secret, or a secret from the server's credentials file. */
  secret?: string;
  /**
   * A file with the secret. The client reads it again when a server refuses the secret. A relative path starts at
   * the working directory in which the client is created.
   */
  secretFile?: string;
  /** A PEM file of the CAs to trust instead of Node's. */
  caFile?: string;
  /** The longest that one request waits, from 1 to 20 s. Default: 10 s. */
  pollMs?: number;
  /**
   * Receives a warning while requests fail, a leader loses terms or a proxy refuses batches, each at most once a
   * minute. It receives one if a certificate in `caFile` is damaged, and in a process's first client if no worker
   * thread can renew during synchronous work. `close` reports work that outlasts it. Jobs report a superseded number,
   * a result that may not be recorded, and an exit during their work. Default: `process.emitWarning`.
   */
  onWarning?: (message: string) => void;
}

/**
 * Reads `TICKETING_URL` (separated by commas or whitespace), `TICKETING_SECRET`, `TICKETING_SECRET_FILE` and
 * `TICKETING_TLS_CA`. A client refuses an empty `TICKETING_URL`. The result hides its secret from `console.log` and
 * `JSON.stringify`.
 */
export function configFromEnv(env: Record<string, string | undefined> = process.env): Config {
  const config = {
    urls: env.TICKETING_URL?.split(/[,\s]/).filter(Boolean),
    secret: env.TICKETING_SECRET || undefined,
    secretFile: env.TICKETING_SECRET_FILE || undefined,
    caFile: env.TICKETING_TLS_CA || undefined,
    [inspect.custom]: withHiddenSecret,
  };
  // An enumerable function with a name would be an unknown setting, and make `structuredClone` throw.
  return Object.defineProperty(config, "toJSON", { value: withHiddenSecret });
}

function withHiddenSecret(this: Config): object {
  return { ...Object.fromEntries(Object.entries(this)), secret: this.secret && "[redacted]" };
}

/** @internal A misspelled setting would silently select the default server, or no secret. */
export function checkNames(config: Config): void {
  check(typeof config === "object" && config !== null, "the configuration must be an object");
  for (const name of Object.keys(config)) {
    const isKnown = ["urls", "secret", "secretFile", "caFile", "pollMs", "onWarning"].includes(name);
    check(isKnown, `unknown setting ${name}`);
  }
}

/** @internal */
export function baseUrls({ urls, caFile }: Config): string[] {
  if (urls === undefined) {
    check(
      !caFile,
      `a CA file is set, but the default URL ${DEFAULT_URL} does not use https; ` +
        `to give the https URL of each server's listen-http address, ${HOW_TO_SET_URLS}`,
    );
    return [DEFAULT_URL];
  }
  check(Array.isArray(urls), "urls must be an array of at least one URL");
  check(urls.length > 0, `urls or TICKETING_URL is empty; list at least one URL, such as ${DEFAULT_URL}`);
  return urls.map((text, index) => {
    // The text stays out of the message because it may contain a password.
    const isValid = /^https?:\/\/[^/@?#][^@?#]*$/i.test(text) && URL.canParse(text);
    check(isValid, `URL ${index + 1} must have the form http[s]://HOST[:PORT][/PATH]`);
    check(!caFile || /^https:/i.test(text), `a CA file is set, but ${text} does not use https`);
    return text.replace(/\/+$/, "");
  });
}

function readText(description: string, path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch (error) {
    throw new TicketingError("invalid", `cannot read the ${description}: ${(error as Error).message}`);
  }
}

/** @internal */
export function readCa({ caFile }: Config, warn: (message: string) => void): string | undefined {
  if (!caFile) return undefined;
  const { usable, damage } = parseCas(readText("CA file", caFile));
  // Node would silently ignore a file without certificates, and everything from a damaged one on.
  if (usable.length === 0) {
    const cause = damage[0] ?? "it contains no PEM certificate; a CA file must be PEM in UTF-8";
    throw invalid(`cannot read the CA file ${caFile}: ${cause}`);
  }
  if (damage.length > 0) warn(`ignoring part of the CA file ${caFile}: ${damage.join("; ")}`);
  return usable.join("\n");
}

/** @internal */
export function readSecret({ secret = "", secretFile }: Config): string {
  if (!secretFile) return checkSecret(secret);
  check(!secret, "set either a secret or a secret file, not both");
  const text = readText("secret file", secretFile);
  return parseSecretFile(secretFile, text);
}

/** @internal */
export function parseSecretFile(file: string, text: string): string {
  const secret = text.replace(/\r?\n$/, "");
  check(secret, `the secret file ${file} is empty`);
  return checkSecret(secret);
}

function checkSecret(secret: string): string {
  check(!/^\ufeff/.test(secret), "the secret starts with a byte order mark (BOM); remove it");
  // This precedes the line breaks, which a UTF-16 file also seems to have inside.
  check(
    /^[ -~\r\n]{0,4096}$/.test(secret),
    "the secret must be at most 4096 printable ASCII characters, and a secret file must be UTF-8",
  );
  check(!/[\r\n]$/.test(secret), "the secret ends with a line break; remove it");
  check(
    !/[\r\n]/.test(secret),
    "the secret has a line break inside, which no HTTP header can carry; use a secret of one line",
  );
  return secret;
}
