import { type Bytes, bytes, checkOptions } from "./arguments";
import { CALL_OPTIONS, type CallOptions, persist } from "./deadline";
import { CompactedError } from "./errors";
import { type KeyRange, prefix } from "./keys";
import { Lock } from "./lock";
import { QUEUE_OPTIONS, type QueueClient, QueueEntry, type QueueOptions, queuePrefix, type QueueScope } from "./queue";
import type { KeyValue } from "./results";
import { op } from "./txn";

export interface Leader {
  key: Buffer;
  value: Buffer;
  /** The fencing token, which grows from leader to leader. */
  token: number;
}

/** The position of an elected candidate: a lock with a value that others can read. `release()` resigns. */
export class Leadership extends Lock {
  readonly #entry: QueueEntry;

  /** @internal */
  constructor(entry: QueueEntry) {
    super(entry);
    this.#entry = entry;
  }

  /** Changes the leader's value. Rejects with a LostError if this candidate no longer leads. */
  async proclaim(value: Bytes, options: CallOptions = {}): Promise<void> {
    const { client, key, lease } = this.#entry;
    this.signal.throwIfAborted();
    const { succeeded } = await client
      .txn()
      .if(this.held)
      .do(op.put(key, value, { lease }))
      .commit(options);
    if (!succeeded) throw this.#entry.lose();
  }
}

export class Election {
  readonly #client: QueueClient;
  readonly #scope: QueueScope;
  readonly #name: Bytes;
  readonly #keys: KeyRange;

  /** @internal */
  constructor(scope: QueueScope, name: Bytes) {
    this.#client = scope.client;
    this.#scope = scope;
    this.#name = name;
    this.#keys = prefix(queuePrefix(name));
  }

  /** Becomes a candidate with this value, and resolves once it leads. */
  async campaign(value: Bytes, options: QueueOptions = {}): Promise<Leadership> {
    checkOptions(options, QUEUE_OPTIONS);
    const content = bytes("value", value);
    return new Leadership((await QueueEntry.acquire(this.#scope, this.#name, content, options, Infinity))!);
  }

  async leader(options: CallOptions = {}): Promise<Leader | undefined> {
    checkOptions(options, CALL_OPTIONS);
    const [first] = (await this.#first(options)).kvs;
    return first && leaderOf(first);
  }

  /** Yields the present leader, then each new leader or value. A leader that resigns at once may be left out. */
  async *observe(options: { signal?: AbortSignal } = {}): AsyncGenerator<Leader, void, undefined> {
    checkOptions(options, ["signal"]);
    const signal = options.signal ?? new AbortController().signal;
    const read = () => this.#first({ signal });
    // Only an observer that has begun waits through an outage.
    for (let seen = 0, found = await read(); ; found = await persist(signal, read)) {
      const { kvs, revision } = found;
      const first = kvs.at(0);
      const keys = first ? Buffer.from(first.key) : this.#keys;
      if (first && first.modRevision !== seen) {
        seen = first.modRevision;
        yield leaderOf(first);
      }
      try {
        const watch = await persist(signal, () => this.#client.watch(keys, { startRevision: revision + 1, signal }));
        for await (const { type, kv } of watch) {
          if (!first || type === "delete") break;
          seen = kv.modRevision;
          yield leaderOf(kv);
        }
      } catch (error) {
        if (!(error instanceof CompactedError)) throw error;
      }
    }
  }

  #first(options: CallOptions) {
    return this.#client.range(this.#keys, { ...options, sortBy: "create", order: "ascend", limit: 1 });
  }
}

function leaderOf({ key, value, createRevision }: KeyValue): Leader {
  return { key, value, token: createRevision };
}
