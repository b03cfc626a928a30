/** Sessions, in which the cluster applies a resent write only once. */
import { type Deadline, shared } from "../deadline";
import { Code, hasText, isFromNode, isTransient, KvorumError, Text } from "../errors";

/** How long writes go without a session after a cluster with older members has refused one. */
const UNSUPPORTED_MILLISECONDS = 10_000;
/** The same after any other lasting error. If its cause affects the writes too, they report it themselves. */
const REFUSED_MILLISECONDS = 1000;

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
      if (!(error instanceof KvorumError) || !isFromNode(error)) throw error;
      const isUnsupported = error.code === Code.Unimplemented || hasText(error, Text.noSessions);
      if (isTransient(error)) throw error;
      this.#retryAt = performance.now() + (isUnsupported ? UNSUPPORTED_MILLISECONDS : REFUSED_MILLISECONDS);
    }
  });
}
