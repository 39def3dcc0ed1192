import { lstatSync } from "node:fs";
import { dirname, isAbsolute, join } from "node:path";
import { type Config, configFromEnv, DEFAULT_URL, HOW_TO_SET_URLS } from "./config.js";
import { invalid } from "./errors.js";
import { isPermitted } from "./runtime.js";

const SYSTEM_DIRECTORY = "/etc/ticketing";
const VARIABLES = ["TICKETING_SERVERS", "TICKETING_ADMIN_SERVERS"];
/** The client files of `cluster init`, also where a copy of their whole directory puts them. */
const FILES = ["client.toml", "client.env", "env", "client/client.toml"];

/** What a client's configuration implies about its service. */
export class Expectations {
  /** There are several URLs. */
  readonly #expectsCluster: boolean;
  /** The URL is only the default, and a secret is set. */
  readonly #expectsSecret: boolean;

  /** Throws if the URL is only the default, and there is a sign of another server. */
  constructor(config: Config, urls: string[]) {
    const isDefault = config.urls === undefined;
    const sign = isDefault && (findVariable() ?? findFile());
    if (sign) throw invalid(refuseDefault(sign));
    this.#expectsCluster = new Set(urls.map((url) => url.toLowerCase())).size > 1;
    this.#expectsSecret = isDefault && Boolean(config.secret || config.secretFile);
  }

  /** Describes how the `Ticketing-Service` header of a response contradicts an expectation, if it does (HT-8). */
  findMismatch(url: URL, service: string | undefined): string | undefined {
    if (this.#expectsCluster && lists(service, "standalone")) {
      return (
        `the URL list has several entries, but the server at ${url} is standalone and shares its locks ` +
        "with no other; list one entry, or only the nodes of one cluster"
      );
    }
    if (this.#expectsSecret && lists(service, "no-secret")) {
      return refuseDefault("a secret is set that this server does not ask for");
    }
    return undefined;
  }
}

function refuseDefault(sign: string): string {
  return `refusing the default URL ${DEFAULT_URL}, because ${sign}; to choose the servers, ${HOW_TO_SET_URLS}`;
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
