/** Checks of arguments, which JavaScript programs can get wrong despite the types. */
import { inspect } from "node:util";

/** A key or value. A string stands for its UTF-8 encoding. */
export type Bytes = string | Uint8Array;

export function invalid(name: string, expected: string, value: unknown): TypeError {
  const shown = inspect(value, { depth: 0, maxStringLength: 60, maxArrayLength: 5, breakLength: Infinity });
  return new TypeError(`${name} must be ${expected}, not ${shown}`);
}

const UNPAIRED_SURROGATE = /\p{Surrogate}/u;

/** Returns a copy, because requests can outlive the caller's use of a buffer. */
export function bytes(name: string, value: Bytes): Buffer {
  // Node would encode each as U+FFFD, and so merge different keys.
  if (typeof value === "string" && UNPAIRED_SURROGATE.test(value))
    throw invalid(name, "text without unpaired surrogates", value);
  if (typeof value === "string" || value instanceof Uint8Array) return Buffer.from(value);
  throw invalid(name, "a string or Uint8Array", value);
}

export function text(name: string, value: string): string {
  if (typeof value === "string" && value) return value;
  throw invalid(name, "a nonempty string", value);
}

/** Converts a count or revision to int64. Its maximum is 2^63 as a number. */
export function integer(name: string, value: number): bigint {
  if (value === 2 ** 63) return 2n ** 63n - 1n;
  if (Number.isInteger(value) && value >= 0 && value < 2 ** 63) return BigInt(value);
  throw invalid(name, "an integer from 0 to 2^63", value);
}

export function milliseconds(name: string, value: number): number {
  if (typeof value === "number" && value >= 0) return value;
  throw invalid(name, "a number of milliseconds", value);
}

export function choice<T>(name: string, value: string, choices: Record<string, T>): T {
  if (Object.hasOwn(choices, value)) return choices[value];
  throw invalid(name, `one of ${Object.keys(choices).join(", ")}`, value);
}

/** A lease, or its ID. An ID can be the decimal string that JSON.stringify writes. */
export type LeaseRef = bigint | string | { readonly id: bigint } | { readonly id: string };

const DECIMAL = /^(0|-?[1-9]\d{0,18})$/;

export function leaseId(lease: LeaseRef): bigint {
  const given = typeof lease === "object" && lease !== null ? lease.id : lease;
  const id = typeof given === "string" && DECIMAL.test(given) ? BigInt(given) : given;
  if (typeof id === "bigint" && BigInt.asIntN(64, id) === id) return id;
  throw invalid("lease", "a lease, or a signed 64-bit ID as a bigint or decimal string", lease);
}

/** Rejects misspelled options, which would otherwise change the meaning of a request silently. */
export function checkOptions<T extends object>(options: T, known: readonly (keyof T)[]): void {
  if (typeof options !== "object" || options === null) throw invalid("options", "an object", options);
  for (const name in options) {
    if (!known.includes(name)) throw new TypeError(`unknown option "${name}"; the options are ${known.join(", ")}`);
  }
}
