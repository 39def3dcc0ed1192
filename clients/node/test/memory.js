import { getHeapCodeStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

setFlagsFromString("--expose-gc");
const gc = runInNewContext("gc");

/** Returns the bytes that remain on the heap, except for compiled code. */
export async function collectGarbage() {
  for (let round = 0; round < 3; round++) {
    await new Promise(setImmediate);
    gc();
  }
  const code = getHeapCodeStatistics();
  return process.memoryUsage().heapUsed - code.code_and_metadata_size - code.bytecode_and_metadata_size;
}
