import type { QueueEntry } from "./queue";
import type { Comparison } from "./txn";

/** A held lock. */
export class Lock {
  /** The fencing token. Each holder has a larger one than the holder before. */
  readonly token: number;
  /** The key that exists while the lock is held. */
  readonly key: Buffer;
  /** A comparison for transactions that must run only while the lock is held. */
  readonly held: Comparison;
  /** Aborts when the lock is released or may have been lost. */
  readonly signal: AbortSignal;
  readonly #entry: QueueEntry;

  /** @internal */
  constructor(entry: QueueEntry) {
    this.token = entry.revision;
    this.key = Buffer.from(entry.key);
    this.held = entry.exists;
    this.signal = entry.signal;
    this.#entry = entry;
  }

  /** Resolves with false if the lock had been lost. After an error, the release continues in the background. */
  release(): Promise<boolean> {
    return this.#entry.leave();
  }

  /** Releases the lock, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.release();
  }
}
