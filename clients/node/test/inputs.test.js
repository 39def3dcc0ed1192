import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { rootCertificates } from "node:tls";
import { scopedTerms } from "../dist/options.js";
import { parseCas } from "../dist/pem.js";

test("key sets match the vectors", () => {
  const text = readFileSync(new URL("../../../conformance/vectors/keys.json", import.meta.url), "utf8");
  const vectors = JSON.parse(text.replaceAll("MALFORMED", "\\ud800"));
  assert.notEqual(vectors.length, 0);
  for (const { name, keys, shared, distinct, error } of vectors) {
    const check = () => scopedTerms(keys, { shared });
    if (error) assert.throws(check, { code: "invalid", message: new RegExp(error) }, name);
    else assert.equal(check().keys.length, distinct, name);
  }
});

test("every certificate of a joined CA file is read", () => {
  const files = rootCertificates.slice(0, 2).map((pem) => pem.trim());
  const fingerprints = (list) => list.map((pem) => new X509Certificate(pem).fingerprint);
  const key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----";
  for (const between of ["", " ", "\ufeff", key, "subject=CN = b\n"]) {
    const joined = files.join(between);
    for (const bundle of [joined, `  ${joined.replaceAll("\n", "\r\n  ")}`]) {
      const { usable, damage } = parseCas(bundle);
      assert.deepEqual([fingerprints(usable), damage], [fingerprints(files), []]);
    }
  }
  for (const skipped of [
    files[1].slice(1),
    files[1].replaceAll("CERTIFICATE", "PKCS7"),
    [...files[1]].join("\0"),
  ]) {
    const { usable, damage } = parseCas(`${files[0]}\n${skipped}`);
    assert.deepEqual([usable.length, damage.length], [1, 1]);
  }
});
