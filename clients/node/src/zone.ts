// Node, Bun and Deno silently use UTC or a fixed offset for a `TZ` that they do not know. They also never read
// the rules in /etc/localtime, but only the name that it links to, and have their own copy of the rules.

import { readFileSync } from "node:fs";
import { check, invalid } from "./errors.js";
import { isPermitted } from "./runtime.js";
import { offsetAt, ruleOf } from "./zonefile.js";

/** Returns the seconds by which a zone is ahead of UTC at a Unix time in milliseconds. */
export type Zone = (ms: number) => number;

export type Warn = (message: string) => void;

const SYSTEM_FILE = "/etc/localtime";
/** A POSIX rule: a name, the time to add to get UTC, and any daylight saving. */
const RULE = /^(?:[A-Za-z]{3,}|<[^>]+>)([+-]?)(\d{1,2})(?::(\d\d))?([A-Za-z<].*)?$/;
/** Three letters that are not an IANA name. ICU accepts some, and reads `BST` as Bangladesh. */
const ABBREVIATION = /^(?!CET|EET|EST|GMT|HST|MET|MST|PRC|ROC|ROK|UCT|UTC|WET)[A-Z]{3}$/i;
/** January and July of a year that is past every announced change of rules. */
const FUTURE = [Date.UTC(2100, 0, 15), Date.UTC(2100, 6, 15)];
/** The same for a year that every supported runtime knows, whatever the age of its zone data. */
const PAST = [Date.UTC(2021, 0, 15), Date.UTC(2021, 6, 15)];
const OTHER_RULES =
  "the runtime's rules for the local time zone differ from the system's, so a period may start at another time " +
  "than the scheduler expects; update the runtime or the system's tzdata, whichever is older, or name the " +
  "scheduler's zone in TZ";

const local: Zone = (ms) => -60 * new Date(ms).getTimezoneOffset();

/** Returns the zone with this IANA name. */
export function namedZone(name: string): Zone {
  const zone = findZone(name);
  check(zone, `unknown zone "${name}"; use an IANA name such as Europe/Berlin`);
  return zone;
}

/** Returns the runtime's zone, unless other programs on this host use another one. */
export function localZone(warn?: Warn): Zone {
  const variable = isPermitted({ name: "env", variable: "TZ" }) ? process.env.TZ : null;
  if (isInEffect(variable, warn)) return local;
  const setting = variable === undefined ? SYSTEM_FILE : `TZ=${variable ?? "…"}`;
  throw invalid(
    `the runtime does not use the time zone of ${setting}; ` +
      "use an IANA name such as Europe/Berlin in TZ, or in the zone option",
  );
}

/** `variable` is the value of `TZ`, or null if Deno may not read it. */
function isInEffect(variable: string | undefined | null, warn?: Warn): boolean {
  if (variable === null) return new Intl.DateTimeFormat().resolvedOptions().timeZone !== undefined;
  const setting = (variable ?? SYSTEM_FILE).replace(/^:?(posix\/)?/, "") || "UTC";
  if (setting === SYSTEM_FILE) {
    if (process.platform === "win32" || !isPermitted({ name: "read", path: setting })) return true;
    const file = read(setting);
    // A system without the file, such as an empty container, runs on UTC.
    return file ? followsFile(local, file, warn) : follows(local, "UTC0", FUTURE);
  }
  if (setting.startsWith("/")) {
    const file = isPermitted({ name: "read", path: setting }) && read(setting);
    return file ? followsFile(local, file, warn) : false;
  }
  const zone = findZone(setting);
  if (zone) return FUTURE.every((ms) => zone(ms) === local(ms));
  // No runtime applies the dates in a rule.
  return !setting.includes(",") && follows(local, setting, FUTURE);
}

function findZone(timeZone: string): Zone | undefined {
  if (ABBREVIATION.test(timeZone)) return undefined;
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

/** A zone that agrees with a file only in the past is the same zone, from another release of the data. */
export function followsFile(zone: Zone, file: Buffer, warn?: Warn): boolean {
  const rule = ruleOf(file);
  if (follows(zone, rule, FUTURE)) return true;
  const isSameZone = PAST.every((ms) => {
    const offset = offsetAt(file, ms);
    return offset === undefined ? follows(zone, rule, PAST) : offset === zone(ms);
  });
  if (isSameZone) warn?.(OTHER_RULES);
  return isSameZone;
}

/** Returns whether a zone has the offsets of a POSIX rule, in January and July of one year. */
function follows(zone: Zone, rule: string, year: number[]): boolean {
  const [isRule, sign, hours, minutes, daylightSaving] = RULE.exec(rule) ?? [];
  if (!isRule) return false;
  const offsets = new Set(year.map(zone));
  return offsets.has(toSeconds(sign === "-", hours, minutes)) && offsets.size === (daylightSaving ? 2 : 1);
}

function read(path: string): Buffer | undefined {
  try {
    return readFileSync(path);
  } catch {
    return undefined;
  }
}

function toSeconds(isEast: boolean, hours = "0", minutes = "0"): number {
  return (isEast ? 60 : -60) * (60 * Number(hours) + Number(minutes));
}
