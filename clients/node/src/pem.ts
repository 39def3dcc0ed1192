import { X509Certificate } from "node:crypto";

/** Returns the text of each certificate in a PEM file, including the damaged ones. */
function certificateBlocks(pem: string): string[] {
  // Concatenated files have byte order marks in the middle, and may lack the line break after an END marker.
  return pem
    .replaceAll("\ufeff", "")
    .replace(/^[ \t]*-----END [^-\n]*-----/gm, "$&\n")
    .replace(/^[ \t]+/gm, "")
    .split(/^(?=-----BEGIN )|(?<=^-----END [^-\n]*-----\n)/m)
    .filter((block) => /^[^#\n]*-----(BEGIN|END) [^-\n]*(CERTIFICATE|PKCS7)-----/m.test(block));
}

/** Returns the usable certificates of a PEM file, and the cause for each of the others. */
export function parseCas(pem: string): { usable: string[]; damage: string[] } {
  const usable: string[] = [];
  const damage: string[] = [];
  for (const [index, block] of certificateBlocks(pem).entries()) {
    try {
      new X509Certificate(block);
      usable.push(block);
    } catch (error) {
      damage.push(`certificate ${index + 1} is truncated or damaged (${(error as Error).message})`);
    }
  }
  if (usable.length > 0 && pem.slice(0, -1).includes("\0")) {
    damage.push("part of it is DER or UTF-16; convert each file to PEM in UTF-8 before you join them");
  }
  return { usable, damage };
}
