import { type Blocker, type ErrorCode, invalid, TicketingError } from "./errors.js";

/** The fields of every response of the HTTP API. Each request checks those that it requires. */
export interface Reply {
  /** When the attempt that got this reply was sent. */
  sent: number;
  token: bigint;
  slot?: number;
  request_id?: string;
  waited: number;
  valid_for: number;
  released: boolean;
  cancelled: string;
  version: string;
  holders: { token: bigint; slot: number; limit: number; label?: string; age: number; renews: boolean }[];
  holder_count: number;
  waiting: number;
  needs?: string[];
  number: number;
  label?: string;
  time?: number;
  due?: number;
  /** The HTTP status, if the error applies to the whole request. */
  status?: number;
  code?: string;
  detail?: string;
  definite?: boolean;
  position?: string;
  blocker?: Omit<Blocker, "ageMs"> & { age?: number };
}

/** Parses a response body, keeping tokens exact. Returns undefined if it is malformed. */
function parse(text: string) {
  // A quote inside a JSON string is escaped, so this matches only field names. Smaller tokens are below 2^53.
  const quoted = text.replace(/([{,]\s*"token"\s*:\s*)(\d{17,}|9\d{15})/g, '$1"$2"');
  try {
    const body = JSON.parse(quoted);
    revive(body);
    return body;
  } catch {
    return undefined;
  }
}

/** Removes nulls, and converts tokens. `JSON.parse` is several times slower with a reviver. */
function revive(object: Record<string, unknown>): void {
  if (Array.isArray(object)) {
    // `for...in` would convert each index to a string.
    for (let index = 0; index < object.length; index++) reviveField(object, index);
  } else {
    for (const name in object) reviveField(object, name);
  }
}

function reviveField(object: Record<string, unknown>, name: string | number): void {
  const value = object[name];
  if (value === null) delete object[name];
  else if (typeof value === "object") revive(value as typeof object);
  else if (name === "token" && isToken(value)) object[name] = BigInt(value);
}

function isToken(value: unknown): value is string | number {
  return typeof value === "string" ? /^\d+$/.test(value) : Number.isSafeInteger(value) && Number(value) >= 0;
}

const hasCode = (body?: Reply) => typeof body?.code === "string" && body.code !== "";

/**
 * Returns the reply to each attempt of a request, or undefined if the response is not the API's. A malformed reply
 * in a batch is undefined.
 */
export function parseReplies(
  { status, text }: { status: number; text: string },
  { route, sent, attempts }: { route: string; sent: number; attempts: unknown[] },
): (Reply | undefined)[] | undefined {
  const body = parse(text);
  if (status >= 400 && hasCode(body) && typeof body.definite === "boolean") {
    return Array(attempts.length).fill({ ...body, status, sent });
  }
  if (status !== 200 || !isObject(body) || body.code) return undefined;
  const results = route === "batch" ? body.results : [body];
  if (!Array.isArray(results) || results.length !== attempts.length) return undefined;
  return results.map((result) => {
    if (!isObject(result) || (result.code && !hasCode(result))) return undefined;
    if (result.code) result.status = undefined;
    result.sent = sent;
    return result;
  });
}

function isObject(value: unknown): boolean {
  return typeof value === "object" && value !== null;
}

/** A secret that is revoked during a batch is refused in the results, which have no HTTP status of their own. */
export function isUnauthorized(reply?: Reply): boolean {
  return reply?.status === 401 || reply?.code === "unauthorized";
}

export function hasValidity(reply: Reply): boolean {
  return Number.isFinite(reply.waited) && Number.isFinite(reply.valid_for);
}

/** Leaves time for the loss timer to fire before the server can grant the key again. */
export const TIMER_MARGIN_MS = 50;

export function validUntil(reply: Reply): number {
  return reply.sent + (reply.waited + reply.valid_for) * 1000 - TIMER_MARGIN_MS;
}

/** The code that the client gives a reply from the wrong service. */
export const WRONG_SERVICE = "wrong_service";

const CODES = new Map<string | undefined, ErrorCode>([
  ["locked", "locked"],
  ["busy", "busy"],
  ["storage_failed", "unavailable"],
  ["unauthorized", "auth"],
  ["forbidden", "auth"],
  ["unsupported", "unsupported"],
  ["unknown_field", "unsupported"],
]);

function toJSON(this: { token?: bigint }): object {
  return { ...this, token: this.token?.toString() };
}

/** Makes `JSON.stringify`, which refuses a `bigint`, write the token as a string. */
export function serializable<T extends { token?: bigint }>(value: T): T {
  return Object.defineProperty(value, "toJSON", { value: toJSON, writable: true, configurable: true });
}

export function toError({ code, detail, blocker }: Reply): TicketingError {
  if (code === WRONG_SERVICE) return invalid(String(detail));
  let explanation: Blocker | undefined;
  if (blocker) {
    const { age, ...rest } = blocker;
    explanation = serializable(age === undefined ? rest : { ...rest, ageMs: age * 1000 });
  }
  // The client itself follows the advice on request ids.
  const message = `${code}: ${detail}`.replace(/; [a-z ]+ a new request_id$/, "");
  return new TicketingError(CODES.get(code) ?? "rejected", message, explanation);
}
