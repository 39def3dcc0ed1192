// Zone files (RFC 9636) have a table of transitions, and on their last line a POSIX rule for the time after it.

const HEADER_BYTES = 44;
const COUNTS = 20;
const TRANSITION_COUNT = 32;
/** The size of an entry in each table of the first, 32-bit part, in the order of the header's counts. */
const ENTRY_BYTES = [1, 1, 8, 5, 6, 1];
const TYPE_BYTES = 6;

export function ruleOf(file: Buffer): string {
  return file.toString("latin1").split("\n").at(-2) ?? "";
}

/** Returns the seconds ahead of UTC at a Unix time, unless the table ends before it or is damaged. */
export function offsetAt(file: Buffer, ms: number): number | undefined {
  try {
    const sizes = ENTRY_BYTES.map((bytes, index) => bytes * file.readUInt32BE(COUNTS + 4 * index));
    const header = sizes.reduce((sum, size) => sum + size, HEADER_BYTES);
    const count = file.readUInt32BE(header + TRANSITION_COUNT);
    const times = header + HEADER_BYTES;
    const types = times + 8 * count;
    let type = 0;
    for (let index = 0; index < count; index++) {
      const isLater = file.readBigInt64BE(times + 8 * index) > ms / 1000;
      if (isLater) return file.readInt32BE(types + count + TYPE_BYTES * type);
      type = file.readUInt8(types + index);
    }
  } catch {
    // A position is outside the file.
  }
  return undefined;
}
