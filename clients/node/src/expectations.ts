import { lstatSync } from "node:fs";
import { dirname, isAbsolute, join } from "node:path";
import { type Config, configFromEnv, DEFAULT_URL, HOW_TO_SET_URLS } from "./config.js";
import { isPermitted } from "./runtime.js";
import type { Warnings } from "./warnings.js";

const SYSTEM_DIRECTORY = "/etc/ticketing";
const VARIABLES = ["TICKETING_SERVERS", "TICKETING_ADMIN_SERVERS"];
/** The client files of `cluster init`, also where a copy of their whole directory puts them. */
const FILES = ["client.toml", "client.env", "env", "client/client.toml"];

/** Warns once if a client's URLs are probably wrong. */
export class Expectations {
  readonly #warnings: Warnings;
  /** There are several URLs. */
  #expectsCluster: boolean;
  /** The URL is only the default, and a secret is set. */
  #expectsSecret = false;

  constructor(config: Config, urls: string[], warnings: Warnings) {
    this.#warnings = warnings;
    this.#expectsCluster = new Set(urls.map((url) => url.toLowerCase())).size > 1;
    if (config.urls !== undefined) return;
    const sign = findVariable() ?? findFile();
    if (sign) this.#warnOfDefault(sign);
    else this.#expectsSecret = Boolean(config.secret || config.secretFile);
  }

  /** Checks the `Ticketing-Service` header of a response (HT-8). */
  check(url: URL, service: string | undefined): void {
    if (this.#expectsCluster && lists(service, "standalone")) {
      this.#expectsCluster = false;
      this.#warnings.log(
        `${url.origin} is standalone, but the client lists several servers; standalone servers do not share ` +
          "locks, so a key can have two holders; list one server, or the nodes of one cluster",
      );
    }
    if (this.#expectsSecret && lists(service, "no-secret")) {
      this.#expectsSecret = false;
      this.#warnOfDefault("a secret is set that this server does not ask for");
    }
  }

  #warnOfDefault(sign: string): void {
    this.#warnings.log(
      `using the default URL ${DEFAULT_URL}, although ${sign}; to choose the servers, ${HOW_TO_SET_URLS}`,
    );
  }
}

function lists(service: string | undefined, word: string): boolean {
  return service?.split(/[, \t]+/).includes(word) ?? false;
}

function readVariable(variable: string): string {
  return isPermitted({ name: "env", variable }) ? (process.env[variable] ?? "") : "";
}

function findVariable(): string | undefined {
  const { urls = [] } = configFromEnv({ TICKETING_URL: readVariable("TICKETING_URL") });
  if (urls.some((url) => url.replace(/\/+$/, "").toLowerCase() !== DEFAULT_URL)) {
    return "TICKETING_URL is set, which only configFromEnv() reads";
  }
  const name = VARIABLES.find(readVariable);
  return name && `${name} is set, which this library does not read`;
}

function findFile(): string | undefined {
  const bases = [readVariable("XDG_CONFIG_HOME"), join(readVariable("HOME"), ".config")];
  const ofUser = bases.filter((base) => isAbsolute(base)).map((base) => join(base, "ticketing"));
  const paths = [...ofUser, SYSTEM_DIRECTORY].flatMap((directory) =>
    FILES.map((name) => join(directory, name)),
  );
  return paths.map(describe).find(Boolean);
}

function describe(path: string): string | undefined {
  if (!isPermitted({ name: "read", path })) return undefined;
  try {
    lstatSync(path);
    return `${path} exists, which this library does not read`;
  } catch (error) {
    // Some ways of switching users keep the previous user's HOME, so only the system's directory counts.
    const isHidden = (error as NodeJS.ErrnoException).code === "EACCES" && dirname(path) === SYSTEM_DIRECTORY;
    return isHidden ? `${SYSTEM_DIRECTORY} exists and is not readable` : undefined;
  }
}
