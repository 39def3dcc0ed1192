// Node, Bun and Deno silently use UTC or a fixed offset for a `TZ` that they do not know. They also never read
// the rules in /etc/localtime, but only the name that it links to.

import { readFileSync } from "node:fs";
import { check, invalid } from "./errors.js";
import { isPermitted } from "./runtime.js";

/** Returns the seconds by which a zone is ahead of UTC at a Unix time in milliseconds. */
export type Zone = (ms: number) => number;

const SYSTEM_FILE = "/etc/localtime";
/** A POSIX rule: a name, the time to add to get UTC, and any daylight saving. */
const RULE = /^(?:[A-Za-z]{3,}|<[^>]+>)([+-]?)(\d{1,2})(?::(\d\d))?([A-Za-z<].*)?$/;
// The year is past every announced change of rules.
const JANUARY = Date.UTC(2100, 0, 15);
const JULY = Date.UTC(2100, 6, 15);

const local: Zone = (ms) => -60 * new Date(ms).getTimezoneOffset();

/** Returns the zone with this IANA name. */
export function namedZone(name: string): Zone {
  const zone = findZone(name);
  check(zone, `unknown zone "${name}"; use an IANA name such as Europe/Berlin`);
  return zone;
}

/** Returns the runtime's zone, unless other programs on this host use another one. */
export function localZone(): Zone {
  const variable = isPermitted({ name: "env", variable: "TZ" }) ? process.env.TZ : null;
  if (isInEffect(variable)) return local;
  const setting = variable === undefined ? SYSTEM_FILE : `TZ=${variable ?? "…"}`;
  throw invalid(
    `the runtime does not use the time zone of ${setting}; ` +
      "use an IANA name such as Europe/Berlin in TZ, or in the zone option",
  );
}

/** `variable` is the value of `TZ`, or null if Deno may not read it. */
function isInEffect(variable: string | undefined | null): boolean {
  if (variable === null) return new Intl.DateTimeFormat().resolvedOptions().timeZone !== undefined;
  const setting = (variable ?? SYSTEM_FILE).replace(/^:?(posix\/)?/, "") || "UTC";
  if (setting === SYSTEM_FILE) {
    if (process.platform === "win32" || !isPermitted({ name: "read", path: setting })) return true;
    // A system without the file, such as an empty container, runs on UTC.
    return follows(ruleOf(setting) ?? "UTC0");
  }
  if (setting.startsWith("/"))
    return isPermitted({ name: "read", path: setting }) && follows(ruleOf(setting) ?? "");
  const zone = findZone(setting);
  if (zone) return [JANUARY, JULY].every((ms) => zone(ms) === local(ms));
  // No runtime applies the dates in a rule.
  return !setting.includes(",") && follows(setting);
}

function findZone(timeZone: string): Zone | undefined {
  let format: Intl.DateTimeFormat;
  try {
    format = new Intl.DateTimeFormat("en-US", { timeZone, timeZoneName: "longOffset" });
  } catch {
    return undefined;
  }
  return (ms) => {
    const [, sign, hours, minutes] = /GMT([+−-])(\d+):(\d+)/.exec(format.format(ms)) ?? [];
    return toSeconds(sign === "+", hours, minutes);
  };
}

/** Returns whether the runtime's zone has the offsets of a POSIX rule. */
function follows(rule: string): boolean {
  const [isRule, sign, hours, minutes, daylightSaving] = RULE.exec(rule) ?? [];
  if (!isRule) return false;
  const offsets = new Set([local(JANUARY), local(JULY)]);
  return offsets.has(toSeconds(sign === "-", hours, minutes)) && offsets.size === (daylightSaving ? 2 : 1);
}

/** Returns the POSIX rule of a zone file, which is its last line. */
function ruleOf(path: string): string | undefined {
  try {
    return readFileSync(path, "latin1").split("\n").at(-2);
  } catch {
    return undefined;
  }
}

function toSeconds(isEast: boolean, hours = "0", minutes = "0"): number {
  return (isEast ? 60 : -60) * (60 * Number(hours) + Number(minutes));
}
