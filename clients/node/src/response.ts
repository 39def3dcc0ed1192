const MAX_BYTES = 4 << 20;
const PREFIX = "HTTP/1.";

/** Older versions of @types/node do not declare a `Buffer` to be a `Uint8Array`. */
export const concat = Buffer.concat as unknown as (buffers: Buffer[]) => Buffer;

export interface Response {
  status: number;
  text: string;
  /** The connection may carry another request. */
  isReusable: boolean;
}

/**
 * Parses the HTTP/1 response with which `bytes` start. Returns undefined if it is incomplete, and throws if it is
 * malformed. `isLast` means that the server has closed the connection.
 */
export function parseResponse(bytes: Buffer, isLast: boolean): Response | undefined {
  if (bytes.length > MAX_BYTES) throw new Error("response too large");
  let [start, status, head] = [0, 100, ""];
  // Informational responses precede the final one.
  while (status < 200) {
    const end = bytes.indexOf("\r\n\r\n", start);
    head = bytes.toString("latin1", start, end < 0 ? start + PREFIX.length : end + 2);
    if (end < 0 && PREFIX.startsWith(head)) return undefined;
    status = Number(/^HTTP\/1\.[01] (\d{3})\s/.exec(head)?.[1]);
    if (!status) throw new Error("the response is not HTTP");
    start = end + 4;
  }
  const isPersistent = head[PREFIX.length] === "1" && !/\nconnection:.*\bclose\b/i.test(head);
  const respond = (body: Buffer, end: number) => ({
    status,
    text: body.toString(),
    isReusable: isPersistent && !isLast && end === bytes.length,
  });
  if (/\ntransfer-encoding:.*\bchunked\b/i.test(head)) {
    const chunked = parseChunks(bytes, start);
    return chunked && respond(...chunked);
  }
  const length =
    status === 204 || status === 304 ? 0 : /\ncontent-length:[ \t]*(\d+)[ \t]*\r/i.exec(head)?.[1];
  if (length === undefined) return isLast ? respond(bytes.subarray(start), bytes.length) : undefined;
  const end = start + Number(length);
  return end <= bytes.length ? respond(bytes.subarray(start, end), end) : undefined;
}

/** Returns a chunked body and the offset after its trailers, or undefined if it is incomplete. */
function parseChunks(bytes: Buffer, offset: number): [Buffer, number] | undefined {
  const chunks: Buffer[] = [];
  for (let start = offset; ; ) {
    const lineEnd = bytes.indexOf("\r\n", start);
    if (lineEnd < 0) return undefined;
    const digits = /^[\da-f]{1,8}(?=[ \t;]|$)/i.exec(bytes.toString("latin1", start, lineEnd));
    if (!digits) throw new Error("the response has an invalid chunk size");
    const size = Number.parseInt(digits[0], 16);
    if (size === 0) {
      const end = bytes.indexOf("\r\n\r\n", lineEnd);
      return end < 0 ? undefined : [concat(chunks), end + 4];
    }
    start = lineEnd + 2 + size + 2;
    chunks.push(bytes.subarray(lineEnd + 2, start - 2));
  }
}
