import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { followsFile, namedZone } from "../dist/zone.js";

/** Berlin's rules, as they would be if its clocks stopped changing in 2026. */
const AMENDED = `Rule EU 1996 max - Mar lastSun 1:00u 1:00 S
Rule EU 1996 max - Oct lastSun 1:00u 0 -
Zone Amended 1:00 EU CE%sT 2026 Jul
2:00 - EET
`;

function compare(name, file) {
  const warnings = [];
  const isValid = followsFile(namedZone(name), file, (warning) => warnings.push(warning));
  return [isValid, warnings.length];
}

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

test("a zone with other rules in the system's data is valid, and causes a warning", (t) => {
  const directory = fs.mkdtempSync(join(tmpdir(), "ticketing-"));
  t.after(() => fs.rmSync(directory, { recursive: true }));
  fs.writeFileSync(join(directory, "source"), AMENDED);
  for (const format of ["fat", "slim"]) {
    execFileSync("/usr/sbin/zic", ["-b", format, "-d", directory, join(directory, "source")]);
    const file = fs.readFileSync(join(directory, "Amended"));
    assert.deepEqual(compare("Europe/Berlin", file), [true, 1]);
    assert.deepEqual(compare("Etc/GMT-2", file), [true, 0]);
    for (const other of ["UTC", "Etc/GMT-1", "Europe/London"]) {
      assert.deepEqual(compare(other, file), [false, 0], other);
    }
  }
});

test("a zone with newer rules in the runtime's data is valid, and causes a warning", () => {
  // Mexico City had daylight saving until 2022.
  assert.deepEqual(compare("America/Mexico_City", Buffer.from("\nCST6CDT,M4.1.0,M10.5.0\n")), [true, 1]);
});
