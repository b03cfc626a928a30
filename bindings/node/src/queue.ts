/**
 * The wait queue behind locks and elections, with etcd's layout: each contender creates the key `NAME/LEASE`, and the
 * key with the lowest create revision is first. A contender watches only its own key and the one before it.
 */
import { type Bytes, bytes, invalid, milliseconds } from "./arguments";
import type { Client } from "./client";
import { abortable, backoff, ignore, linkedController, MAX_TIMER, onAbort, sleep } from "./deadline";
import { AmbiguousError, CompactedError, hasText, isOutage, LostError, Text } from "./errors";
import { prefix } from "./keys";
import { Lease } from "./lease";
import type { KeyValue } from "./results";
import { compare, type Comparison, op } from "./txn";

export interface QueueOptions {
  /** The TTL in seconds of a new lease for this holder. The default is 60. */
  ttl?: number;
  /** Use this lease instead of a new one. It is not revoked at the end. */
  lease?: Lease;
  /** Stops waiting and leaves the queue. It has no effect once the wait is over. */
  signal?: AbortSignal;
}

export const QUEUE_OPTIONS = ["ttl", "lease", "signal"] as const;

const DEFAULT_TTL = 60;
const CLEANUP_MILLISECONDS = 1000;
const TIME_UP = Symbol("time is up");

/** The keys that each lease has in queues. Two contenders with the same key would both be first. */
const keysInUse = new WeakMap<Lease, Set<string>>();

export function queuePrefix(name: Bytes): Buffer {
  const start = bytes("name", name);
  if (!start.length) throw invalid("name", "nonempty", name);
  return Buffer.concat([start, Buffer.from("/")]);
}

/** Repeats an idempotent request through outages, until the signal aborts. */
export async function persist<T>(signal: AbortSignal, request: () => Promise<T>): Promise<T> {
  for (let failures = 1; ; failures++) {
    try {
      return await request();
    } catch (error) {
      signal.throwIfAborted();
      if (!isOutage(error) && !(error instanceof AmbiguousError)) throw error;
      await sleep(backoff(failures), signal);
    }
  }
}

export class QueueEntry {
  readonly key: Buffer;
  /** The key's create revision, or 0 before the entry has joined. */
  revision = 0;
  readonly #ended: AbortController;
  #joined?: Promise<void>;
  #left?: Promise<boolean>;

  private constructor(
    readonly client: Client,
    private readonly queue: Buffer,
    readonly lease: Lease,
    private readonly ownsLease: boolean,
  ) {
    this.key = Buffer.concat([queue, Buffer.from(BigInt.asUintN(64, lease.id).toString(16))]);
    const used = keysInUse.get(lease) ?? new Set();
    if (used.has(this.key.toString("hex"))) throw new TypeError("this lease already holds or awaits this name");
    keysInUse.set(lease, used.add(this.key.toString("hex")));
    this.#ended = linkedController(lease.signal);
  }

  /** Joins the queue and waits to be first. Leaves it on failure, or with undefined after `wait` milliseconds. */
  static async acquire(
    client: Client,
    name: Bytes,
    value: Bytes,
    options: QueueOptions,
    wait: number,
  ): Promise<QueueEntry | undefined> {
    const queue = queuePrefix(name);
    const content = bytes("value", value);
    const until = performance.now() + milliseconds("wait", wait);
    if (options.lease !== undefined && !(options.lease instanceof Lease))
      throw invalid("lease", "made by client.lease()", options.lease);
    const waiting = linkedController(options.signal);
    let entry: QueueEntry | undefined;
    let timer: NodeJS.Timeout | undefined;
    try {
      const { signal } = waiting;
      signal.throwIfAborted();
      const grant = () => client.lease(options.ttl ?? DEFAULT_TTL, { signal });
      const lease = options.lease ?? (await (wait === Infinity ? persist(signal, grant) : grant()));
      entry = new QueueEntry(client, queue, lease, !options.lease);
      onAbort(
        signal,
        onAbort(entry.signal, (reason) => waiting.abort(reason)),
      );
      await abortable((entry.#joined = entry.#join(content)), signal);
      void entry.#guard();
      for (let ahead; (ahead = await entry.#predecessor(signal));) {
        const left = until - performance.now();
        if (left <= MAX_TIMER) timer ??= setTimeout(() => waiting.abort(TIME_UP), Math.max(left, 0));
        await entry.#awaitDeletion(ahead.kv.key, ahead.revision, signal);
      }
      lease.checkExpiry();
      signal.throwIfAborted();
      return entry;
    } catch (error) {
      // During an outage, leaving continues in the background. If it fails, the key ends with its lease.
      if (entry) await abortable(entry.leave(), AbortSignal.timeout(CLEANUP_MILLISECONDS)).catch(ignore);
      if (error === TIME_UP) return undefined;
      throw error;
    } finally {
      clearTimeout(timer);
      waiting.abort();
    }
  }

  /** Aborts when the entry has left the queue or may have been removed from it. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  get exists(): Comparison {
    return compare.createRevision(this.key, "=", this.revision);
  }

  /** Marks the entry as removed, and returns the error that says so. */
  lose(): LostError {
    const error = new LostError(`the key ${this.key.toString()} is gone`);
    this.#ended.abort(error);
    return error;
  }

  /** Deletes the key. Resolves with false if the entry had been lost. */
  leave(): Promise<boolean> {
    return (this.#left ??= this.#leave());
  }

  async #leave(): Promise<boolean> {
    const lost = this.signal.aborted;
    this.#ended.abort(new LostError(`the key ${this.key.toString()} was released`));
    const { signal } = this.lease;
    try {
      // A join that is still in flight would create the key after its deletion.
      if (!this.ownsLease) await this.#joined?.catch(ignore);
      if (signal.aborted) return false;
      const remove = this.client.txn().do(op.delete(this.key));
      if (this.revision) remove.if(this.exists);
      if (!this.ownsLease) return (await persist(signal, () => remove.commit({ signal }))).succeeded && !lost;
      return this.revision > 0 && (await remove.commit()).succeeded && !lost;
    } catch (error) {
      if (error === signal.reason) return false;
      throw error;
    } finally {
      keysInUse.get(this.lease)?.delete(this.key.toString("hex"));
      if (this.ownsLease) await this.lease.discard();
    }
  }

  async #join(value: Buffer): Promise<void> {
    const { signal } = this.lease;
    const join = this.client.txn().do(op.put(this.key, value, { lease: this.lease }), op.range(this.key));
    try {
      const [, found] = (await persist(signal, () => join.commit({ signal }))).results;
      if (found.type === "range") this.revision = found.kvs[0].createRevision;
    } catch (error) {
      throw hasText(error, Text.leaseNotFound) ? this.lose() : error;
    }
  }

  /** The entry before this one. The same transaction checks that this one still exists. */
  async #predecessor(signal: AbortSignal): Promise<{ kv: KeyValue; revision: number } | undefined> {
    const before = op.range(prefix(this.queue), {
      sortBy: "create",
      order: "descend",
      limit: 1,
      maxCreateRevision: this.revision - 1,
      keysOnly: true,
    });
    const { results, revision } = await persist(signal, () =>
      this.client.txn().if(this.exists).do(before).commit({ signal }),
    );
    const [found] = results;
    if (found?.type !== "range") throw this.lose();
    return found.kvs[0] && { kv: found.kvs[0], revision };
  }

  /** Returns when the key is deleted after `revision`, or when a compaction hides whether it was. */
  async #awaitDeletion(key: Buffer, revision: number, signal: AbortSignal): Promise<void> {
    try {
      const watch = await persist(signal, () =>
        this.client.watch(key, { startRevision: revision + 1, only: "delete", signal }),
      );
      await watch.batches().next();
      watch.close();
    } catch (error) {
      if (!(error instanceof CompactedError)) throw error;
    }
  }

  /** Ends the entry when its key is deleted, which shows a revoked lease sooner than the next renewal does. */
  async #guard(): Promise<void> {
    const { signal } = this;
    try {
      for (let { revision } = this; ;) {
        await this.#awaitDeletion(this.key, revision, signal);
        const found = await persist(signal, () => this.client.range(this.key, { signal }));
        if (found.kvs[0]?.createRevision !== this.revision) throw this.lose();
        revision = found.revision;
      }
    } catch (error) {
      this.#ended.abort(error);
    }
  }
}
