import assert from "node:assert/strict";
import { test } from "node:test";
import { namedZone } from "../dist/zone.js";

test("an abbreviation is a zone only if it is an IANA name", () => {
  for (const name of ["BST", "bst", "IST", "PST", "CST", "JST", "AET"]) {
    assert.throws(() => namedZone(name), { code: "invalid", message: /IANA name/ }, name);
  }
  const hours = {
    UTC: 0,
    utc: 0,
    GMT: 0,
    GB: 0,
    CET: 1,
    EST: -5,
    HST: -10,
    PRC: 8,
    PST8PDT: -8,
    "Etc/GMT+1": -1,
  };
  for (const [name, offset] of Object.entries(hours)) {
    assert.ok(namedZone(name)(Date.UTC(2026, 0, 15)) === offset * 3600, name);
  }
});
