import assert from "node:assert/strict";
import { once } from "node:events";
import { test, type TestContext } from "node:test";
import { inspect } from "node:util";
import { Code, CompactedError, type KeyValue, RefusedError, UnavailableError } from "../src";
import { Text } from "../src/errors";
import { View, type ViewClient, type ViewOptions } from "../src/view";
import { Currency } from "../src/view-currency";
import type { WatchEvent, WatchPosition } from "../src/watch";
import { skipTime } from "./fake-node";

/** A cluster's keys under "p/", and one watch at a time. */
class Store {
  readonly pairs = new Map<string, KeyValue>();
  revision = 1;
  /** The errors of the next loads. */
  readonly failures: Error[] = [];
  #watch?: ReadableStreamDefaultController<WatchEvent[]>;

  readonly client = {
    range: () => Promise.resolve({ revision: this.revision }),
    rangeStream: () => {
      const failure = this.failures.shift();
      if (failure) return Promise.reject(failure);
      return Promise.resolve(Object.assign([...this.pairs.values()], { revision: this.revision }));
    },
    watch: () => {
      const batches = new ReadableStream<WatchEvent[]>({ start: (controller) => void (this.#watch = controller) });
      return Promise.resolve({ position: { stream: 1, next: this.revision + 1, changed: 0 }, batches: () => batches });
    },
  } as unknown as ViewClient;

  async view(t: TestContext, options: ViewOptions = {}): Promise<View> {
    const view = await View.create(this.client, new AbortController().signal, "p/", options);
    t.after(() => view.close());
    return view;
  }

  /** Writes one revision, and returns it. An undefined value deletes its key. */
  write(changes: Iterable<[string, string | undefined]>): number {
    const modRevision = ++this.revision;
    const events = Array.from(changes, ([name, value]): WatchEvent => {
      const key = Buffer.from(`p/${name}`);
      const kv = { key, value: Buffer.from(value ?? ""), modRevision, createRevision: 1, version: 1, lease: 0n };
      if (value === undefined) this.pairs.delete(name);
      else this.pairs.set(name, kv);
      return { type: value === undefined ? "delete" : "put", kv, prevKv: undefined };
    });
    this.#watch?.enqueue(events);
    return modRevision;
  }

  /** Fails the watch, which drops its unread events. */
  compact(): void {
    this.#watch?.error(new CompactedError(this.revision));
    this.#watch = undefined;
  }

  get texts(): Map<string, string | undefined> {
    return new Map(this.pairs.entries().map(([name, { value }]) => [name, value.toString()]));
  }
}

function texts(entries: Iterable<[Buffer, Buffer | undefined]>): Map<string, string | undefined> {
  return new Map(Array.from(entries, ([key, value]) => [key.toString(), value?.toString()]));
}

/** Returns a function that draws integers below its argument. */
function seeded(seed: number): (limit: number) => number {
  let state = seed;
  return (limit) => (state = (state * 48271) % 0x7fffffff) % limit;
}

test("a view, its iterations and the sum of its changes agree with the store", async (t) => {
  for (let seed = 1; seed <= 5; seed++) {
    const draw = seeded(seed);
    const store = new Store();
    const sum = new Map<string, string | undefined>();
    const view = await store.view(t);
    view.onChange((changes) => {
      for (const [key, value] of texts(changes)) {
        if (value === undefined) sum.delete(key);
        else sum.set(key, value);
      }
    });
    for (let step = 0; step < 100; step++) {
      const before = store.texts;
      const iteration = view.entries();
      const compacts = draw(5) === 0;
      if (compacts) store.compact();
      const change = (): [string, string | undefined] => [`ü${draw(6)}`, draw(3) ? `${step}` : undefined];
      assert.ok(await view.wait(store.write(Array.from({ length: 1 + draw(3) }, change))));
      if (compacts) await new Promise(setImmediate); // the new watch starts after the callbacks
      assert.deepEqual(texts(iteration), before, `seed ${seed}`);
      assert.deepEqual([texts(view), sum, view.size], [store.texts, store.texts, store.pairs.size], `seed ${seed}`);
      for (const [key, value] of store.texts) assert.equal(view.get(key)?.toString(), value);
    }
  }
});

test("a change touches as few entries in a view of 50,000 keys as in one of 100", async (t) => {
  async function work(size: number): Promise<number> {
    const store = new Store();
    store.write(Array.from({ length: size }, (_, number) => [`${number}`, "v"]));
    const view = await store.view(t);
    let count = 0;
    const counters = (["get", "set", "delete", "keys", "values", "entries", "forEach", Symbol.iterator] as const).map(
      (name) => {
        const original = Reflect.get(Map.prototype, name) as (...args: unknown[]) => unknown;
        const isWhole = !["get", "set", "delete"].includes(name as string);
        function counted(this: Map<unknown, unknown>, ...args: unknown[]): unknown {
          if (this !== store.pairs && this.size >= size - 1) count += isWhole ? this.size : 1;
          return original.apply(this, args);
        }
        Reflect.set(Map.prototype, name, counted);
        return () => Reflect.set(Map.prototype, name, original);
      },
    );
    try {
      for (const value of ["new", undefined, "back"]) await view.wait(store.write([["7", value]]));
    } finally {
      for (const restore of counters) restore();
    }
    return count;
  }
  assert.deepEqual([await work(100), await work(50_000)], [3, 3]);
});

test("a callback is awaited, and its exception is a warning that stops no other", async (t) => {
  const store = new Store();
  const warn = t.mock.method(process, "emitWarning", () => {});
  const gate = new EventTarget();
  const view = await store.view(t, { onChange: () => once(gate, "open").then(() => assert.fail("broken")) });
  const seen: unknown[] = [];
  view.onChange((changes) => seen.push(changes.get("k")?.toString()));
  const revision = store.write([["k", "1"]]);
  store.write([["k", "2"]]);
  assert.equal(await view.wait(revision, { timeout: 1 }), false);
  assert.equal(inspect(view), "View(1) { 'k' => '1' }");
  gate.dispatchEvent(new Event("open"));
  assert.ok(await view.wait(revision));
  assert.deepEqual(seen, ["1"]);
  assert.match(inspect(warn.mock.calls[0].arguments), /broken/);
});

test("a reload outlasts an outage, and a refusal makes reads throw until the view is closed", async (t) => {
  const store = new Store();
  store.write([["k", "v"]]);
  const view = await store.view(t);
  const refusal = new RefusedError(Code.PermissionDenied, "etcdserver: permission denied");
  store.failures.push(new UnavailableError(Code.Unavailable, Text.noLeader), refusal);
  store.compact();
  assert.ok(await view.waitFor(() => !view.isCurrent));
  assert.equal(view.size, 1);
  await assert.rejects(view.wait(100), refusal);
  for (const read of [() => view.get("k"), () => view.size, () => [...view], () => view.revision])
    assert.throws(read, refusal);
  await view[Symbol.asyncDispose]();
  assert.equal(view.get("k")?.toString(), "v");
});

test("a view rejects wrong arguments, and a wait ends with its signal", async (t) => {
  const store = new Store();
  await assert.rejects(store.view(t, { onChange: 1 as never }), /onChange must be a function/);
  const view = await store.view(t);
  assert.throws(() => view.get(1 as never), /key must be a string/);
  await assert.rejects(view.wait({ revision: 1 } as never), /revision must be an integer/);
  await assert.rejects(view.wait(1, 5000 as never), /options must be an object/);
  const controller = new AbortController();
  const waiting = view.wait(100, { signal: controller.signal });
  controller.abort();
  await assert.rejects(waiting, { name: "AbortError" });
});

test("after a new stream or a long lag, a view is current only once it has reached a later read", async (t) => {
  const position: WatchPosition = { stream: 1, next: 2, changed: 0 };
  let revision = 5;
  const currency = new Currency({ position }, () => Promise.resolve(revision), true);
  async function holds(applied: number): Promise<boolean> {
    currency.update(applied);
    await Promise.resolve();
    currency.update(applied);
    return currency.holds(applied);
  }
  assert.ok(await holds(1));
  position.stream = 2;
  assert.ok(!(await holds(1)));
  Object.assign(position, { next: 6, changed: 4 });
  assert.ok(!(await holds(1)));
  assert.ok(await holds(4));

  revision = 7;
  Object.assign(position, { next: 8, changed: 7 });
  assert.ok(await holds(4));
  skipTime(t, 3001);
  assert.ok(!(await holds(6)));
  assert.ok(await holds(7));

  revision = 3;
  position.stream = 3;
  assert.ok(!(await holds(7)));
  assert.ok(currency.hasGoneBack);
});
