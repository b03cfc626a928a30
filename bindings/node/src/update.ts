/**
 * The atomic update of several keys. A run of the function reads at one revision and buffers its writes. The commit
 * compares the mod revision of each key that was read. The function runs again only if nothing was written.
 * After a conflict, the next run fetches the last one's keys in one request, so that it is short however many they are.
 */
import { type Bytes, bytes, checkOptions, invalid, type LeaseRef, milliseconds } from "./arguments";
import { idOf } from "./bytes-map";
import { CALL_OPTIONS, type CallOptions, type Deadline, ignore } from "./deadline";
import { AmbiguousError, Code, CompactedError, hasText, RefusedError, UnavailableError } from "./errors";
import type * as pb from "./generated/etcd";
import { deleteRequest, putRequest, rangeRequest } from "./requests";
import { keyValue, type KeyValue, revisionOf } from "./results";
import type { Caller, Channel } from "./transport/channel";
import { methods } from "./transport/methods";
import { compare, Comparison } from "./txn";

const BACKOFF_MILLISECONDS_MAX = 1000;
/** The delay may exceed that maximum up to this many times a run's duration, so that an overload eases. */
const BACKOFF_RUNS_MAX = 16;
/** No run begins after this share of the timeout, because a commit that the deadline cuts short is ambiguous. */
const LAST_RUN_SHARE = 0.9;
/** How long after the deadline the function is abandoned. A read fails before that, and its error names the cause. */
const GRACE_MILLISECONDS = 100;
const TOO_MANY_OPS = "etcdserver: too many operations in txn request";

/** The time that an update has for all its runs. */
class Budget {
  readonly #began = performance.now();
  readonly #timeout: number;
  readonly #signal?: AbortSignal;
  readonly #deadline: Deadline;
  #runBegan = this.#began;
  #conflicts = 0;

  constructor(calls: Channel, { timeout = calls.options.timeout, signal }: CallOptions) {
    this.#timeout = milliseconds("timeout", timeout);
    this.#signal = signal;
    this.#deadline = calls.deadline({ timeout: timeout + GRACE_MILLISECONDS, signal });
  }

  /** The options of a call that must end by the deadline. Throws if that has passed. */
  callOptions(): CallOptions {
    const timeout = this.#began + this.#timeout - performance.now();
    if (timeout <= 0) throw this.#exceeded();
    return { timeout, signal: this.#signal };
  }

  /** Waits for the application's function, unless the time is up, the signal aborts or the client is closed. */
  async wait<T>(start: () => Promise<T>): Promise<T> {
    try {
      return await this.#deadline.wait(start);
    } catch (error) {
      throw this.#deadline.timedOut ? this.#exceeded() : error;
    }
  }

  /** Waits before the next run. The delay grows with the last run's duration, in which contenders collide. */
  async backOff(): Promise<void> {
    this.#conflicts++;
    const now = performance.now();
    const untilLastRun = this.#began + this.#timeout * LAST_RUN_SHARE - now;
    if (untilLastRun <= 0) throw this.#exceeded();
    const duration = now - this.#runBegan;
    const longest = Math.max(BACKOFF_MILLISECONDS_MAX, BACKOFF_RUNS_MAX * duration);
    await this.#deadline.sleep(Math.random() * Math.min(duration * 2 ** this.#conflicts, longest, untilLastRun));
    this.#runBegan = performance.now();
  }

  clear(): void {
    this.#deadline.clear();
  }

  #exceeded(): UnavailableError {
    const message = `kvorum: the update has timed out and written nothing (conflicts: ${this.#conflicts})`;
    return new UnavailableError(Code.DeadlineExceeded, message);
  }
}

/** The keys as the function of `Client.update` sees them. Once the function has ended, the methods fail. */
export class Update {
  readonly #channel: Caller;
  readonly #budget: Budget;
  /** The maps are indexed by `idOf` the key. */
  readonly #prefetched = new Map<string, pb.KeyValue | undefined>();
  readonly #reads = new Map<string, { key: Buffer; kv: pb.KeyValue | undefined }>();
  readonly #writes = new Map<string, pb.RequestOp>();
  #revision = 0;
  #readsInFlight = 0;
  #failure?: { error: unknown };
  #ended = false;

  private constructor(channel: Caller, budget: Budget) {
    this.#channel = channel;
    this.#budget = budget;
  }

  /** @internal `channel` is `calls`, or a namespace of it. */
  static async run<T>(
    calls: Channel,
    channel: Caller,
    body: (update: Update) => T | PromiseLike<T>,
    options: CallOptions,
  ): Promise<T> {
    if (typeof body !== "function") throw invalid("the first argument", "a function", body);
    checkOptions(options, CALL_OPTIONS);
    const budget = new Budget(calls, options);
    try {
      let compared: Buffer[] = [];
      for (;;) {
        const update = new Update(channel, budget);
        if (compared.length > 1) await update.#prefetch(compared);
        const outcome = await update.#call(body);
        if (outcome && (await update.#commit())) return outcome.result;
        compared = outcome ? Array.from(update.#reads.values(), ({ key }) => key) : [];
        await budget.backOff();
      }
    } finally {
      budget.clear();
    }
  }

  /**
   * Reads one key. Resolves with undefined if it does not exist. A key that this run has put has version and revisions
   * 0. After a failed read, the run writes nothing, even if the function catches the error.
   */
  get(key: Bytes): Promise<KeyValue | undefined> {
    this.#checkRunning();
    const pair = this.#get(bytes("key", key));
    // The update reports the failure. It must not end the process if the function has stopped at an earlier read.
    pair.catch(ignore);
    return pair;
  }

  /** Sets a key when the update commits. Without a `lease`, the key is detached from its lease. */
  put(key: Bytes, value: Bytes, options: { lease?: LeaseRef } = {}): void {
    this.#checkRunning();
    checkOptions(options, ["lease"]);
    const requestPut = putRequest(key, value, options);
    this.#writes.set(idOf(requestPut.key), { requestPut });
  }

  /** Deletes one key when the update commits. */
  delete(key: Bytes): void {
    this.#checkRunning();
    const requestDeleteRange = deleteRequest(bytes("key", key), {});
    this.#writes.set(idOf(requestDeleteRange.key), { requestDeleteRange });
  }

  #checkRunning(): void {
    if (this.#ended) throw new Error("this run of the update's function has ended");
  }

  async #get(key: Buffer): Promise<KeyValue | undefined> {
    const name = idOf(key);
    const write = this.#writes.get(name);
    if (write) return write.requestPut && copyOf({ ...write.requestPut, ...UNCOMMITTED });
    if (this.#prefetched.has(name)) this.#reads.set(name, { key, kv: this.#prefetched.get(name) });
    if (!this.#reads.has(name)) {
      this.#readsInFlight++;
      try {
        const [kv] = (await this.#fetch(key)).kvs;
        this.#checkRunning();
        this.#reads.set(name, { key, kv });
      } catch (error) {
        if (!this.#ended) this.#failure ??= { error };
        throw error;
      } finally {
        this.#readsInFlight--;
      }
    }
    const { kv } = this.#reads.get(name)!;
    return kv && copyOf(kv);
  }

  /** Fetches keys that the function is likely to read. The commit compares only those that it does read. */
  async #prefetch(keys: Buffer[]): Promise<void> {
    const request = { compare: [], success: keys.map((key) => ({ requestRange: rangeRequest(key, {}) })), failure: [] };
    const response = await this.#channel.call(methods.readOnlyTxn, request, this.#budget.callOptions()).catch(failRead);
    this.#revision = revisionOf(response);
    keys.forEach((key, index) => this.#prefetched.set(idOf(key), response.responses[index].responseRange!.kvs[0]));
  }

  /** Reads a key at the run's revision. The first response sets that, so a concurrent read may be repeated. */
  async #fetch(key: Buffer): Promise<pb.RangeResponse> {
    if (!this.#revision) {
      const response = await this.#read(key);
      this.#revision ||= revisionOf(response);
      if (revisionOf(response) === this.#revision) return response;
    }
    return this.#read(key, this.#revision);
  }

  #read(key: Buffer, revision?: number): Promise<pb.RangeResponse> {
    const request = rangeRequest(key, { revision });
    return this.#channel.call(methods.range, request, this.#budget.callOptions()).catch(failRead);
  }

  /** Runs the function. Resolves with undefined if a compaction has voided the run. */
  async #call<T>(body: (update: Update) => T | PromiseLike<T>): Promise<{ result: T } | undefined> {
    try {
      const result = await this.#budget.wait(async () => body(this));
      if (this.#failure) throw this.#failure.error;
      if (this.#readsInFlight) throw new Error("the update's function has returned without waiting for a get()");
      return { result };
    } catch (error) {
      if (this.#failure?.error instanceof CompactedError) return undefined;
      throw error;
    } finally {
      this.#ended = true;
    }
  }

  /** Resolves with false after a conflict. A run without writes takes effect at its revision. */
  async #commit(): Promise<boolean> {
    if (!this.#writes.size) return true;
    const unchanged = Array.from(this.#reads.values(), ({ key, kv }) =>
      Comparison.message(compare.modRevision(key, "=", Number(kv?.modRevision ?? 0))),
    );
    const request = { compare: unchanged, success: [...this.#writes.values()], failure: [] };
    try {
      return (await this.#channel.call(methods.txn, request, this.#budget.callOptions())).succeeded;
    } catch (error) {
      if (!(error instanceof RefusedError && hasText(error, TOO_MANY_OPS))) throw error;
      const sizes = `the update reads ${this.#reads.size} keys and writes ${this.#writes.size}`;
      throw new RefusedError(error.code, `${TOO_MANY_OPS}: ${sizes}, and the cluster's max-txn-ops limits each number`);
    }
  }
}

const UNCOMMITTED = { createRevision: 0n, modRevision: 0n, version: 0n };

/** An AmbiguousError of a read would tell the caller that the update may have been applied. */
function failRead(error: unknown): never {
  throw error instanceof AmbiguousError ? new UnavailableError(error.code, error.message, { cause: error }) : error;
}

/** The function may change the buffers that it gets. */
function copyOf(kv: pb.KeyValue): KeyValue {
  return keyValue({ ...kv, key: Buffer.from(kv.key), value: Buffer.from(kv.value) });
}
