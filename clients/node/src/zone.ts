import { check } from "./errors.js";

/** Returns the seconds by which a zone is ahead of UTC at a Unix time in milliseconds. */
export type Zone = (ms: number) => number;

/** Three letters that are not an IANA name. ICU accepts some, and reads `BST` as Bangladesh. */
const ABBREVIATION = /^(?!CET|EET|EST|GMT|HST|MET|MST|PRC|ROC|ROK|UCT|UTC|WET)[A-Z]{3}$/i;

/** Returns the zone with this IANA name. */
export function namedZone(name: string): Zone {
  const format = findFormat(name);
  check(format, `unknown zone "${name}"; use an IANA name such as Europe/Berlin`);
  return (ms) => {
    const [, sign, hours = 0, minutes = 0] = /GMT([+−-])(\d+):(\d+)/.exec(format.format(ms)) ?? [];
    return (sign === "+" ? 60 : -60) * (60 * Number(hours) + Number(minutes));
  };
}

function findFormat(timeZone: string): Intl.DateTimeFormat | undefined {
  if (ABBREVIATION.test(timeZone)) return undefined;
  try {
    return new Intl.DateTimeFormat("en-US", { timeZone, timeZoneName: "longOffset" });
  } catch {
    return undefined;
  }
}
