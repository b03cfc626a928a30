/** A read-only map whose keys are bytes. A Map would compare Buffers by identity. */
import { inspect, type InspectOptions } from "node:util";
import { type Bytes, bytes } from "./arguments";

/** @internal The string that stands for a key in a Map: one character for each byte. */
export function idOf(key: Buffer): string {
  return key.toString("latin1");
}

const keyOf = (id: string) => Buffer.from(id, "latin1");

/** Looks keys up by a string or Uint8Array, and returns them as Buffers. An iteration does not see later changes. */
export class BytesMap<V> implements Iterable<[Buffer, V]> {
  readonly #read: () => ReadonlyMap<string, { value: V }>;

  /** @internal `read` returns the present entries, by the `idOf()` of their keys. */
  constructor(read: () => ReadonlyMap<string, { value: V }>) {
    this.#read = read;
  }

  get size(): number {
    return this.#read().size;
  }

  get(key: Bytes): V | undefined {
    return this.#read().get(idOf(bytes("key", key)))?.value;
  }

  has(key: Bytes): boolean {
    return this.#read().has(idOf(bytes("key", key)));
  }

  keys(): IteratorObject<Buffer, undefined> {
    return [...this.#read().keys()].values().map(keyOf);
  }

  values(): IteratorObject<V, undefined> {
    return [...this.#read().values()].values().map(({ value }) => value);
  }

  entries(): IteratorObject<[Buffer, V], undefined> {
    return [...this.#read()].values().map(([id, { value }]) => [keyOf(id), value]);
  }

  [Symbol.iterator](): IteratorObject<[Buffer, V], undefined> {
    return this.entries();
  }

  /** @internal Makes console.log() show the entries, as text. */
  [inspect.custom](_depth: number, options: InspectOptions): string {
    const texts = this.entries().map(([key, value]) => [key.toString(), value?.toString()] as const);
    return inspect(new Map(texts), options).replace(/^Map/, this.constructor.name);
  }
}
