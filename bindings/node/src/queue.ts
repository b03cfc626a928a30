/**
 * The wait queue behind locks and elections, with etcd's layout: each contender creates the key `NAME/LEASE`, and the
 * key with the lowest create revision is first. A contender watches only its own key and the one before it.
 * Further contenders of this process with the same lease add a random suffix to the key.
 *
 * Another process may write the same key with the application's lease. So after a lost response, the key counts as the
 * entry's only if it has the join's value. A lock has none of its own, so on such a lease it gets a random tag.
 */
import { randomBytes } from "node:crypto";
import { type Bytes, bytes, invalid, milliseconds } from "./arguments";
import {
  abortable,
  type CallOptions,
  ignore,
  linkedController,
  MAX_TIMER,
  onAbort,
  persist,
  refreshOnRead,
  sleep,
} from "./deadline";
import {
  AmbiguousError,
  ClosedError,
  Code,
  CompactedError,
  hasText,
  isOutage,
  LostError,
  messageOf,
  Text,
  UnavailableError,
} from "./errors";
import { type Keys, prefix } from "./keys";
import { Lease } from "./lease";
import type { RangeOptions } from "./requests";
import type { KeyValue, RangeResult } from "./results";
import { compare, Comparison, op, type Txn } from "./txn";
import type { Watch, WatchOptions } from "./watch";

/** The calls of a client that queues, locks and elections need. */
export interface QueueClient {
  range(keys: Keys, options?: RangeOptions & CallOptions): Promise<RangeResult>;
  txn(): Txn;
  watch(keys: Keys, options?: WatchOptions): Promise<Watch>;
  lease(ttl: number, options?: CallOptions): Promise<Lease>;
}

/** The client or view in which a queue lives. */
export interface QueueScope {
  client: QueueClient;
  /** The prefix of the view's keys. */
  namespace: Buffer;
  /** The client's timeout for a call. */
  timeout: number;
  /** Why the client has no connection, or undefined. */
  obstacle(): unknown;
}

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
/** Even a short wait should outlast a change of leader. */
const LIMIT_MILLISECONDS_MIN = 3000;
const POLL_MILLISECONDS = 1000;
const TIME_UP = Symbol("time is up");

/** The entries of each lease, by their complete keys. Two contenders with the same key would both be first. */
const entriesOf = new WeakMap<Lease, Map<string, QueueEntry>>();

class SharedLeaseError extends TypeError {
  constructor() {
    super("another process already holds or awaits this name with this lease");
  }
}

export function queuePrefix(name: Bytes): Buffer {
  const start = bytes("name", name);
  if (!start.length) throw invalid("name", "nonempty", name);
  return Buffer.concat([start, Buffer.from("/")]);
}

function noAnswer(cause: unknown): UnavailableError {
  const message = `the cluster did not answer in time${cause ? `: ${messageOf(cause)}` : ""}`;
  return new UnavailableError(Code.DeadlineExceeded, message, cause ? { cause } : undefined);
}

/** Grants an entry's own lease. A lease that may have been granted has no key, so a failure has had no effect. */
async function grantLease({ client, timeout }: QueueScope, ttl: number, signal: AbortSignal): Promise<Lease> {
  const until = performance.now() + timeout;
  const wasCutShort = (error: unknown) =>
    error instanceof AmbiguousError && error.code !== Code.DeadlineExceeded && performance.now() < until;
  try {
    return await persist(signal, () => client.lease(ttl, { signal }), wasCutShort);
  } catch (error) {
    if (!(error instanceof AmbiguousError)) throw error;
    throw new UnavailableError(error.code, `cannot grant a lease: ${error.message}`, { cause: error });
  }
}

export class QueueEntry {
  readonly client: QueueClient;
  /** It is final once the entry begins to join. */
  key: Buffer;
  /** The key's create revision, or 0 before the entry has joined. */
  revision = 0;
  readonly #namespace: Buffer;
  readonly #ended: AbortController;
  /** Whether an attempt to join may have created the key without telling so. */
  #inDoubt = false;
  #joined?: Promise<void>;
  #left?: Promise<boolean>;
  /** Resolves when the entry can no longer create or delete its key. */
  #gone?: Promise<void>;

  private constructor(
    scope: QueueScope,
    private readonly queue: Buffer,
    readonly lease: Lease,
    private readonly ownsLease: boolean,
    private readonly value: Buffer,
  ) {
    this.client = scope.client;
    this.key = Buffer.concat([queue, Buffer.from(BigInt.asUintN(64, lease.id).toString(16))]);
    this.#namespace = scope.namespace;
    this.#ended = linkedController(lease.signal);
    refreshOnRead(this.signal, () => lease.checkExpiry());
  }

  /**
   * Joins the queue and waits to be first. Leaves it on failure, or with undefined after `wait` milliseconds. `content`
   * is undefined for a lock.
   */
  static async acquire(
    scope: QueueScope,
    name: Bytes,
    content: Buffer | undefined,
    options: QueueOptions,
    wait: number,
  ): Promise<QueueEntry | undefined> {
    const queue = queuePrefix(name);
    const value = content ?? Buffer.from(options.lease ? `lock:${randomBytes(8).toString("hex")}` : "");
    const until = performance.now() + milliseconds("wait", wait);
    if (options.lease !== undefined && !(options.lease instanceof Lease))
      throw invalid("lease", "made by client.lease()", options.lease);
    const waiting = linkedController(options.signal);
    let entry: QueueEntry | undefined;
    let timer: NodeJS.Timeout | undefined;
    let joinLimit: NodeJS.Timeout | undefined;
    // An outage must not prolong a limited wait. Nor may it read as a taken lock: `timer` runs once a holder was seen.
    const giveUp = () => waiting.abort(timer ? TIME_UP : noAnswer(scope.obstacle()));
    const longest = Math.max(wait, Math.min(wait + scope.timeout, LIMIT_MILLISECONDS_MIN));
    const limit = longest <= MAX_TIMER ? setTimeout(giveUp, longest) : undefined;
    try {
      const { signal } = waiting;
      signal.throwIfAborted();
      const lease = options.lease ?? (await grantLease(scope, options.ttl ?? DEFAULT_TTL, signal));
      entry = new QueueEntry(scope, queue, lease, !options.lease, value);
      onAbort(
        signal,
        onAbort(entry.signal, (reason) => waiting.abort(reason)),
      );
      // Only an entry that has a place in the queue waits through an outage.
      if (scope.timeout <= MAX_TIMER) joinLimit = setTimeout(giveUp, scope.timeout);
      await entry.#reserve(signal);
      await abortable((entry.#joined = entry.#join()), signal);
      clearTimeout(joinLimit);
      void entry.#guard();
      for (let ahead; (ahead = await entry.#predecessor(signal));) {
        const left = until - performance.now();
        if (left <= 0) waiting.abort(TIME_UP);
        else if (left <= MAX_TIMER) timer ??= setTimeout(() => waiting.abort(TIME_UP), left);
        signal.throwIfAborted();
        await entry.#awaitDeletion(ahead.kv.key, ahead.revision, signal);
      }
      lease.checkExpiry();
      signal.throwIfAborted();
      return entry;
    } catch (error) {
      // During an outage, leaving continues in the background.
      if (entry) await abortable(entry.leave(), AbortSignal.timeout(CLEANUP_MILLISECONDS)).catch(ignore);
      if (error === TIME_UP || (wait === 0 && error instanceof SharedLeaseError)) return undefined;
      throw error;
    } finally {
      clearTimeout(timer);
      clearTimeout(joinLimit);
      clearTimeout(limit);
      waiting.abort();
    }
  }

  /** Aborts when the entry has left the queue or may have been removed from it. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  get exists(): Comparison {
    return new Comparison(this.#completeKey, "=", 1, { createRevision: BigInt(this.revision), absolute: true });
  }

  /** Marks the entry as removed, and returns the error that says so. */
  lose(): LostError {
    const error = new LostError(`the key ${this.key.toString()} is gone: its lease has ended, or it was deleted`);
    this.#ended.abort(error);
    return error;
  }

  /** Deletes the key. Resolves with false if the entry had been lost. */
  leave(): Promise<boolean> {
    if (!this.#left) {
      this.#left = this.#leave();
      this.#ended.abort(new LostError(`the key ${this.key.toString()} was released`));
    }
    return this.#left;
  }

  async #leave(): Promise<boolean> {
    const lost = this.signal.aborted;
    const { signal } = this.lease;
    const removal = this.#remove();
    // Nothing else ends a key on the application's lease, so every error is worth another attempt.
    const retry = () =>
      persist(
        signal,
        () => this.#remove(),
        (error) => !(error instanceof ClosedError),
      );
    this.#gone = (this.ownsLease ? removal : removal.catch(retry)).then(ignore, ignore).then(() => {
      const entries = entriesOf.get(this.lease);
      if (entries?.get(this.#id) === this) entries.delete(this.#id);
    });
    try {
      return (await removal) && !lost;
    } catch (error) {
      if (lost || error === signal.reason) return false;
      throw error;
    } finally {
      if (this.ownsLease) await this.lease.discard();
    }
  }

  /** Resolves with whether it has deleted the key. The key of a lease that is not renewed needs no deletion. */
  async #remove(): Promise<boolean> {
    const { signal } = this.lease;
    // A join that is still in flight would create the key after its deletion.
    if (!this.ownsLease) await this.#joined?.catch(ignore);
    if (signal.aborted || !(this.revision || (this.#inDoubt && !this.ownsLease))) return false;
    const remove = this.client.txn().do(op.delete(this.key));
    remove.if(this.revision ? this.exists : compare.value(this.key, "=", this.value));
    return (await remove.commit({ signal })).succeeded;
  }

  get #completeKey(): Buffer {
    return Buffer.concat([this.#namespace, this.key]);
  }

  get #id(): string {
    return this.#completeKey.toString("hex");
  }

  /** Becomes the only entry with its key: waits for another one that is leaving, and otherwise adds a suffix. */
  async #reserve(signal: AbortSignal): Promise<void> {
    const entries = entriesOf.get(this.lease) ?? new Map<string, QueueEntry>();
    entriesOf.set(this.lease, entries);
    for (let other; (other = entries.get(this.#id));) {
      if (other.#gone) await abortable(other.#gone, signal);
      else this.key = Buffer.concat([this.key, Buffer.from(`-${randomBytes(8).toString("hex")}`)]);
    }
    signal.throwIfAborted();
    entries.set(this.#id, this);
  }

  /**
   * A key that exists already belongs to another process with the same lease, unless an earlier attempt made it. The
   * call has no timeout, so that its session resends it until the outcome is known.
   */
  async #join(): Promise<void> {
    const { signal } = this.lease;
    const join = this.client
      .txn()
      .if(compare.createRevision(this.key, "=", 0))
      .do(op.put(this.key, this.value, { lease: this.lease }), op.range(this.key))
      .else(op.range(this.key));
    const { succeeded, results } = await persist(signal, () =>
      join.commit({ signal, timeout: Infinity }).catch((error) => {
        this.#inDoubt ||= error instanceof AmbiguousError;
        throw hasText(error, Text.leaseNotFound) ? this.lose() : error;
      }),
    );
    const found = results.at(-1);
    const kv = found?.type === "range" ? found.kvs[0] : undefined;
    if (!succeeded && !(this.#inDoubt && kv?.value.equals(this.value))) throw new SharedLeaseError();
    if (kv) this.revision = kv.createRevision;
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

  /** Returns when the key is deleted after `revision`, or when a compaction or an outage hides whether it was. */
  async #awaitDeletion(key: Buffer, revision: number, signal: AbortSignal): Promise<void> {
    try {
      const watch = await this.client.watch(key, { startRevision: revision + 1, only: "delete", signal });
      await watch.batches().next();
      watch.close();
    } catch (error) {
      if (!(error instanceof CompactedError) && !isOutage(error)) throw error;
    }
  }

  /** Ends the entry when its key is deleted, which shows a revoked lease sooner than the next renewal does. */
  async #guard(): Promise<void> {
    const { signal } = this;
    try {
      for (let { revision } = this; ;) {
        // If the watch fails, the read decides: the key may still exist, and then it is polled.
        await this.#awaitDeletion(this.key, revision, signal).catch(() => sleep(POLL_MILLISECONDS, signal));
        const found = await persist(signal, () => this.client.range(this.key, { signal }));
        if (found.kvs[0]?.createRevision !== this.revision) throw this.lose();
        revision = found.revision;
      }
    } catch (error) {
      this.#ended.abort(error);
      // A holder that is told of its loss need not release.
      await this.leave().catch(ignore);
    }
  }
}
