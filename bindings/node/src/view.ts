/**
 * A copy of the keys under a prefix, which a watch keeps up to date.
 *
 * It always shows the complete state at one revision. If its watch fails, as after a compaction or a restore, it reads
 * all keys again, and shows the old ones until that is done. If the cluster refuses that, every read throws.
 */
import { inspect } from "node:util";
import { type Bytes, bytes, checkOptions, integer, invalid, milliseconds } from "./arguments";
import { BytesMap, idOf } from "./bytes-map";
import { CALL_OPTIONS, type CallOptions, linkedController, MAX_TIMER, onAbort, sleep } from "./deadline";
import { CompactedError, isRefusedKey, KvorumError, RefusedError } from "./errors";
import { dueTurn } from "./event-loop";
import { type Keys, prefix } from "./keys";
import type { RangeStream } from "./range-stream";
import type { RangeOptions } from "./requests";
import type { KeyValue, RangeResult } from "./results";
import { Refusals } from "./transport/refusals";
import { Currency } from "./view-currency";
import type { Watch, WatchEvent, WatchOptions } from "./watch";

/** The changed keys of one or more whole revisions, with their values. A deleted key has undefined. */
export type Changes = BytesMap<Buffer | undefined>;

/** `timeout` limits each step of the first load, and `signal` cancels that load. */
export interface ViewOptions extends CallOptions {
  /** A callback as for `onChange()`, which is registered before the watch starts. */
  onChange?: (changes: Changes) => unknown;
}

export interface WaitOptions {
  /** Milliseconds after which the wait resolves with false. By default, there is no limit. */
  timeout?: number;
  /** Rejects the wait with the signal's reason. */
  signal?: AbortSignal;
}

/** @internal The calls of a client that a view needs. */
export interface ViewClient {
  range(keys: Keys, options?: RangeOptions & CallOptions): Promise<RangeResult>;
  rangeStream(keys: Keys, options?: CallOptions): Promise<RangeStream>;
  watch(keys: Keys, options?: WatchOptions): Promise<Watch>;
}

type ChangesById = Map<string, { value: Buffer | undefined }>;

const RETRY_MILLISECONDS = 500;
/** How often a view looks whether its watch has moved to another stream. */
const TICK_MILLISECONDS = 500;
const DELETED = { value: undefined };

/** A read-only map of the keys under a prefix, without that prefix. Each iteration shows one revision. */
export class View extends BytesMap<Buffer> implements AsyncDisposable {
  readonly #client: ViewClient;
  readonly #prefix: Buffer;
  readonly #stop: AbortController;
  readonly #callbacks: ((changes: Changes) => unknown)[] = [];
  /** Each tests the condition of a wait. */
  readonly #waiters = new Set<() => void>();
  #pairs = new Map<string, KeyValue>();
  #revision = 0;
  /** The revision for which the callbacks have run. */
  #announced = 0;
  /** It is absent while no watch is followed. */
  #currency?: Currency;
  #failure?: { error: unknown };

  private constructor(client: ViewClient, closed: AbortSignal, start: Buffer) {
    super(() => this.#checked().#pairs);
    this.#client = client;
    this.#prefix = start;
    this.#stop = linkedController(closed);
    onAbort(this.#stop.signal, () => this.#wake());
  }

  /** @internal Resolves once all keys are read and the watch is created. `closed` is the client's signal. */
  static async create(client: ViewClient, closed: AbortSignal, start: Bytes, options: ViewOptions): Promise<View> {
    checkOptions(options, ["onChange", ...CALL_OPTIONS]);
    const view = new View(client, closed, bytes("prefix", start));
    let unsubscribe: (() => void) | undefined;
    try {
      if (options.onChange !== undefined) view.onChange(options.onChange);
      unsubscribe = onAbort(options.signal, (reason) => view.#stop.abort(reason));
      void view.#run(await view.#read(options.timeout));
      return view;
    } catch (error) {
      view.close();
      throw error;
    } finally {
      unsubscribe?.();
    }
  }

  /** The revision whose state the view shows. */
  get revision(): number {
    return this.#checked().#revision;
  }

  /**
   * Whether the view follows the cluster. It turns false within seconds if the watch loses its connection, its member
   * is frozen or has no leader, or a slow callback holds changes back. It is also false while the view reloads, and once
   * it has failed or is closed. It turns true again when the view has caught up.
   */
  get isCurrent(): boolean {
    return !this.#isClosed && (this.#currency?.holds(this.#revision) ?? false);
  }

  /** The pair of a key, with its revisions, version and lease. The pair's own `key` includes the prefix. */
  meta(key: Bytes): KeyValue | undefined {
    return this.#checked().#pairs.get(idOf(bytes("key", key)));
  }

  /**
   * Calls `callback` after each change. The view awaits it before it applies the next one. An exception becomes a
   * process warning, and the view goes on.
   */
  onChange(callback: (changes: Changes) => unknown): void {
    if (typeof callback !== "function") throw invalid("onChange", "a function", callback);
    this.#callbacks.push(callback);
  }

  /**
   * Resolves with true once the view shows all changes up to `revision` and the callbacks have run, and with false after
   * the timeout or if the view is closed. Use the revision of a write under the prefix. For any other, the view may have
   * to wait for the next change.
   */
  async wait(revision: number, options: WaitOptions = {}): Promise<boolean> {
    integer("revision", revision);
    return this.waitFor(() => this.#announced >= revision, options);
  }

  /** Resolves with true once `predicate(view)` holds, and with false after the timeout or if the view is closed. */
  async waitFor(predicate: (view: this) => boolean, options: WaitOptions = {}): Promise<boolean> {
    checkOptions(options, CALL_OPTIONS);
    const timeout = milliseconds("timeout", options.timeout ?? Infinity);
    let wake: (() => void) | undefined;
    let timedOut = false;
    const waiter = () => wake?.();
    const timeOut = () => {
      timedOut = true;
      waiter();
    };
    const unsubscribe = onAbort(options.signal, waiter);
    const timer = timeout <= MAX_TIMER ? setTimeout(timeOut, timeout) : undefined;
    this.#waiters.add(waiter);
    try {
      for (;;) {
        options.signal?.throwIfAborted();
        if (predicate(this.#checked())) return true;
        if (timedOut || this.#isClosed) return false;
        await new Promise<void>((resolve) => (wake = resolve));
      }
    } finally {
      this.#waiters.delete(waiter);
      clearTimeout(timer);
      unsubscribe();
    }
  }

  /** Stops following changes. The view keeps its last state. Closing the client does the same. */
  close(): void {
    this.#stop.abort();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Promise.resolve(this.close());
  }

  get #isClosed(): boolean {
    return this.#stop.signal.aborted;
  }

  /** The view itself. Throws if it has failed, unless it is closed. */
  #checked(): this {
    if (this.#failure && !this.#isClosed) throw this.#failure.error;
    return this;
  }

  #wake(): void {
    for (const waiter of this.#waiters) waiter();
  }

  /** Follows one watch after another, until the view is closed or fails. */
  async #run(first: Watch): Promise<void> {
    try {
      for (let watch = first; ; watch = await this.#reload()) {
        try {
          await this.#follow(watch, watch === first);
        } catch (error) {
          // The watch has already waited for a refused key. If another cause persists, the reload meets it too.
          if (isRefusedKey(error) || !(error instanceof KvorumError)) throw error;
        }
      }
    } catch (error) {
      this.#failure = { error };
      this.#wake();
    }
  }

  /** Applies the watch's events until it fails, or the cluster has gone back. */
  async #follow(watch: Watch, isCurrent: boolean): Promise<void> {
    const currency = new Currency(watch, () => this.#readRevision(), isCurrent);
    let wasCurrent = isCurrent;
    const tend = () => {
      currency.update(this.#revision);
      if (currency.hasGoneBack) watch.close();
      if (this.isCurrent !== wasCurrent) this.#wake();
      wasCurrent = this.isCurrent;
    };
    // A callback that never returns would leave the timer behind, so it must not keep the process alive.
    const timer = setInterval(tend, TICK_MILLISECONDS).unref();
    this.#currency = currency;
    try {
      tend();
      for await (const events of watch.batches()) {
        await this.#announce(this.#apply(events));
        tend();
      }
    } finally {
      clearInterval(timer);
      this.#currency = undefined;
      this.#wake();
    }
  }

  /** The cluster's revision, by a linearizable read that needs no further permission. */
  async #readRevision(): Promise<number> {
    const key = this.#prefix.length ? this.#prefix : "\0";
    return (await this.#client.range(key, { countOnly: true, signal: this.#stop.signal })).revision;
  }

  /** Reads all keys again as soon as a node responds. A refused key gets as much time as a watch gives it. */
  async #reload(): Promise<Watch> {
    const { signal } = this.#stop;
    for (let refusals = new Refusals(); ; await sleep(RETRY_MILLISECONDS, signal)) {
      try {
        return await this.#read();
      } catch (error) {
        if (isRefusedKey(error)) refusals.add(performance.now());
        else if (error instanceof KvorumError && !(error instanceof RefusedError)) refusals = new Refusals();
        else throw error;
        if (refusals.arePermanent) throw error;
      }
    }
  }

  /** Reads all keys, and starts a watch from that revision. If it is compacted meanwhile, reads them again. */
  async #read(timeout?: number): Promise<Watch> {
    const keys = prefix(this.#prefix);
    const options = { signal: this.#stop.signal, timeout };
    for (;;) {
      try {
        await this.#announce(await this.#load(await this.#client.rangeStream(keys, options)));
        return await this.#client.watch(keys, { ...options, startRevision: this.#revision + 1 });
      } catch (error) {
        if (!(error instanceof CompactedError)) throw error;
      }
    }
  }

  /** Replaces the contents, once the stream is complete. Returns the changes, which are none for the first load. */
  async #load(stream: RangeStream): Promise<ChangesById> {
    const pairs = new Map<string, KeyValue>();
    const changes: ChangesById = new Map();
    for await (const pair of stream) {
      const id = this.#idOf(pair);
      pairs.set(id, pair);
      if (this.#revision && !isSame(pair, this.#pairs.get(id))) changes.set(id, pair);
    }
    for (const id of this.#pairs.keys()) {
      await dueTurn();
      if (!pairs.has(id)) changes.set(id, DELETED);
    }
    this.#stop.signal.throwIfAborted();
    this.#pairs = pairs;
    this.#revision = stream.revision;
    return changes;
  }

  /** Applies the events without a pause, so that no reader sees a part of a revision. Returns the changes. */
  #apply(events: WatchEvent[]): ChangesById {
    const changes: ChangesById = new Map();
    for (const { type, kv } of events) {
      const id = this.#idOf(kv);
      if (type === "put") this.#pairs.set(id, kv);
      else this.#pairs.delete(id);
      changes.set(id, type === "put" ? kv : DELETED);
      this.#revision = kv.modRevision;
    }
    return changes;
  }

  #idOf({ key }: KeyValue): string {
    return idOf(key.subarray(this.#prefix.length));
  }

  /** Calls the callbacks with the changes, if any, and only then ends the waits for their revision. */
  async #announce(changed: ChangesById): Promise<void> {
    const changes = new BytesMap(() => changed);
    for (const callback of changed.size ? this.#callbacks : []) {
      if (this.#isClosed) break;
      try {
        await callback(changes);
      } catch (error) {
        process.emitWarning("a view's callback has thrown", { type: "KvorumWarning", detail: inspect(error) });
      }
    }
    this.#announced = this.#revision;
    this.#wake();
  }
}

/** After a restore, equal revisions do not imply equal values. */
function isSame(pair: KeyValue, other: KeyValue | undefined): boolean {
  return (
    pair.modRevision === other?.modRevision &&
    pair.createRevision === other.createRevision &&
    pair.version === other.version &&
    pair.lease === other.lease &&
    pair.value.equals(other.value)
  );
}
