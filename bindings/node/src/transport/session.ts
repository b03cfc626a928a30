/** Sessions, in which the cluster applies a resent write only once. */
import { type Deadline, shared } from "../deadline";
import { Code, hasText, RefusedError, Text } from "../errors";

const RETRY_MILLISECONDS = 10_000;

export class Session {
  /** The IDs of the writes that are not finished, in ascending order. */
  readonly pending = new Set<number>();

  constructor(readonly secret: Buffer) {}

  /** The cluster may forget the results of writes below this ID. */
  get acknowledgement(): number {
    return this.pending.values().next().value ?? 0;
  }
}

/** Opens the client's session when a write needs one. */
export class Sessions {
  current?: Session;
  #retryAt = 0;

  constructor(private readonly request: () => Promise<Buffer>) {}

  /** Whether a write has to wait for `open()` first. */
  get due(): boolean {
    return !this.current && performance.now() >= this.#retryAt;
  }

  open(deadline: Deadline): Promise<void> {
    return deadline.wait(this.#open);
  }

  expire(session: Session): void {
    if (this.current === session) this.current = undefined;
  }

  readonly #open = shared(async () => {
    try {
      this.current = new Session(await this.request());
    } catch (error) {
      const unknownMethod = error instanceof RefusedError && error.code === Code.Unimplemented;
      // A full store must still accept the deletions that free it.
      if (!unknownMethod && !hasText(error, Text.noSessions) && !hasText(error, Text.noSpace)) throw error;
      this.#retryAt = performance.now() + RETRY_MILLISECONDS;
    }
  });
}
