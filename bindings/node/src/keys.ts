import { type Bytes, bytes, invalid } from "./arguments";

/** The keys from `key` up to, but not including, `end`. An `end` of one zero byte means no upper bound. */
export interface KeyRange {
  readonly key: Bytes;
  readonly end: Bytes;
}

/** One key, or a range of keys. */
export type Keys = Bytes | KeyRange;

/** All keys that start with `start`. `prefix("")` selects all keys. */
export function prefix(start: Bytes): KeyRange {
  const key = bytes("prefix", start);
  let length = key.length;
  while (key[length - 1] === 0xff) length--;
  if (length === 0) return between(key);
  const end = Buffer.from(key.subarray(0, length));
  end[length - 1]++;
  return { key, end };
}

/** The keys from `start` up to, but not including, `end`. Without `end`, all keys from `start` on. */
export function between(start: Bytes, end: Bytes = "\0"): KeyRange {
  const key = bytes("start", start);
  if (!bytes("end", end).length) throw invalid("end", "nonempty", end);
  return { key: key.length ? key : Buffer.of(0), end };
}

/** The fields that select `keys` in a request. */
export function selection(keys: Keys): { key: Buffer; rangeEnd: Buffer } {
  if (typeof keys === "string" || keys instanceof Uint8Array) return { key: bytes("key", keys), rangeEnd: EMPTY };
  if (keys?.end === undefined) throw invalid("key", "a string, a Uint8Array, prefix() or between()", keys);
  return { key: bytes("key", keys.key), rangeEnd: bytes("end", keys.end) };
}

export const EMPTY = Buffer.alloc(0);
