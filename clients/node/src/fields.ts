// The JSON fields of requests, without braces, so that a batch can add its own.

/** The arguments of an acquire that are the same in every attempt. */
interface Lock {
  keys: readonly string[];
  /** In seconds. */
  lease: number;
  label: string;
  limit: number;
  shared: boolean;
}

export function toFields(body: object): string {
  return JSON.stringify(body).slice(1, -1);
}

export function lockFields({ keys, lease, label, limit, shared }: Lock): string {
  let fields = keys.length === 1 ? `"key":${JSON.stringify(keys[0])}` : `"keys":${JSON.stringify(keys)}`;
  fields += `,"lease":${lease}`;
  if (label) fields += `,"label":${JSON.stringify(label)}`;
  if (limit > 1) fields += `,"limit":${limit}`;
  if (shared) fields += ',"shared":true';
  return fields;
}

export function waitFields(id: string, wait: number, poll: number, position?: string): string {
  let fields = `"request_id":"${id}","wait":${wait}`;
  if (poll > 0) fields += `,"poll":${poll}`;
  if (position !== undefined) fields += `,"position":${JSON.stringify(position)}`;
  return fields;
}

export function holdFields(keys: readonly string[], token: bigint): string {
  return `"key":${JSON.stringify(keys[0])},"token":"${token}"`;
}

/** Returns the fields that authorize a renewal or an advance. */
export function credentialFields(keys: readonly string[], token: bigint, id: string): string {
  return `${holdFields(keys, token)},"request_id":"${id}"`;
}
