import { readFile, stat } from "node:fs/promises";
import { isAbsolute, resolve } from "node:path";
import { parseSecretFile } from "./config.js";
import { now } from "./time.js";
import { settledWithin } from "./trigger.js";

/** For all nodes to load a new secret. */
const ROTATION_GRACE_MS = 10_000;
/** The file system may hang, or libuv's thread pool be busy. */
const RELOAD_TIMEOUT_MS = 1000;

/** The client's secret, which follows a rotation (HT-5). */
export class Secret {
  value: string;
  /** A server has accepted the secret since the last refusal. */
  isAccepted = false;
  readonly #file?: string;
  #graceUntil = 0;
  #reload?: Promise<void>;

  /** `file` is an absolute path. */
  constructor(value: string, file?: string) {
    this.value = value;
    this.#file = file;
  }

  /**
   * Returns true to retry after a server refused a secret. Nodes load a new secret one by one, so a secret
   * that has worked or has just changed gets a grace period.
   */
  async mayBeRotating(refused: string): Promise<boolean> {
    if (this.#file) {
      this.#reload ??= this.#read(this.#file);
      await settledWithin(this.#reload, RELOAD_TIMEOUT_MS);
    }
    if (this.value !== refused || this.isAccepted) this.#graceUntil = now() + ROTATION_GRACE_MS;
    this.isAccepted = false;
    return now() < this.#graceUntil;
  }

  /** It must not block the event loop, which runs the loss timers. */
  async #read(file: string): Promise<void> {
    try {
      // A pipe can be read only once.
      const stats = await stat(file);
      if (stats.isFile()) {
        const text = await readFile(file, "utf8");
        this.value = parseSecretFile(file, text);
      }
    } catch {
      // The file is being rewritten, so the old secret stays in use.
    }
    this.#reload = undefined;
  }
}

/** Makes a path independent of the working directory. On Unix, `resolve` would misread `..` after a symbolic link. */
export function absolute(path: string): string {
  if (process.platform === "win32") return resolve(path);
  return isAbsolute(path) ? path : `${process.cwd()}/${path}`;
}
