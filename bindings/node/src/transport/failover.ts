/** Keeps one connection to some member, and chooses the next member when it fails. */
import { backoff, Deadline, shared, sleep } from "../deadline";
import { type KvorumError, RefusedError } from "../errors";
import type { Address } from "./addresses";
import type { Cluster } from "./cluster";
import type { Connection } from "./connection";

const CONNECT_MILLISECONDS = 2000;
const HEALTHY_MILLISECONDS = 5000;

interface Failure {
  error: unknown;
  count: number;
  at: number;
  retryAt: number;
}

export class Failover<T extends { connection: Connection }> {
  /** Called with the name of a member whose connection has failed. */
  onFailure?: (name: string, error: KvorumError) => void;
  #current?: T;
  #currentName = "";
  #lastError: unknown;
  readonly #failures = new Map<string, Failure>();

  constructor(
    private readonly cluster: Cluster,
    private readonly open: (address: Address, deadline: Deadline) => Promise<T>,
  ) {}

  get current(): T | undefined {
    return this.#current?.connection.usable ? this.#current : undefined;
  }

  /** Tries members until one accepts, all refuse, or the deadline passes. */
  async connect(deadline: Deadline): Promise<T> {
    while (!this.current) {
      deadline.cause = this.#lastError ?? deadline.cause;
      await deadline.wait(this.#tryNext);
    }
    return this.current;
  }

  /** Leaves a member that has failed on another connection, and tries it last. */
  avoid(name: string, error: KvorumError): void {
    for (const alias of this.cluster.aliases(name)) {
      if (alias === this.#currentName && this.current) this.current.connection.abandon(error);
      else this.#fail(alias, error);
    }
  }

  readonly #tryNext = shared(async () => {
    const failedAt = (name: string) => this.#failures.get(name)?.at ?? 0;
    const [name, address] = [...this.cluster.addresses].reduce((a, b) => (failedAt(b[0]) < failedAt(a[0]) ? b : a));
    const failure = this.#failures.get(name);
    if (failure) await sleep(failure.retryAt - performance.now(), this.cluster.closed);
    const deadline = new Deadline(CONNECT_MILLISECONDS, this.cluster.closed);
    try {
      const opened = await this.open(address, deadline);
      const since = performance.now();
      opened.connection.onFailure = (error) => {
        if (performance.now() - since > HEALTHY_MILLISECONDS) this.#failures.delete(name);
        this.#fail(name, error);
        this.onFailure?.(name, error);
      };
      if (!opened.connection.usable) this.#fail(name, this.#lastError);
      this.#current = opened;
      this.#currentName = name;
    } catch (error) {
      this.#fail(name, error);
      const names = [...this.cluster.addresses.keys()];
      if (names.every((each) => this.#failures.get(each)?.error instanceof RefusedError)) throw error;
    } finally {
      deadline.clear();
    }
  });

  #fail(name: string, error: unknown): void {
    const count = (this.#failures.get(name)?.count ?? 0) + 1;
    const at = performance.now();
    this.#failures.set(name, { error, count, at, retryAt: at + backoff(count) });
    this.#lastError = error;
  }
}
