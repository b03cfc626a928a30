/**
 * Keeps one connection to some member, and chooses the next when it fails: docs/internals/protocol.md, "Reconnecting".
 */
import { backoff, type Deadline, shared, sleep } from "../deadline";
import { Code, isRefusedKey, type KvorumError, RefusedError } from "../errors";
import { type Address, formatAddress, shuffled, type Target } from "./addresses";
import type { Cluster } from "./cluster";
import type { Connection } from "./connection";
import { CONNECT_MILLISECONDS, HandshakeLimit } from "./handshake-limit";

const HEALTHY_MILLISECONDS = 5000;
const BACKOFF_MILLISECONDS_MAX = 1000;

interface Failure {
  error: unknown;
  /** Whether a dial of the present round has failed, as opposed to a connection or an earlier dial. */
  unreached: boolean;
  count: number;
  at: number;
  retryAt: number;
}

export class Failover<T extends { connection: Connection }> {
  /** Called with the name of a member whose connection has failed. */
  onFailure?: (name: string, error: KvorumError) => void;
  #current?: T;
  #currentName = "";
  #isDialing = false;
  lastError: unknown;
  /** The endpoint to try next, unless it is backing off. */
  #preferred?: string;
  readonly handshakeLimit = new HandshakeLimit();
  readonly #failures = new Map<string, Failure>();
  /** For each endpoint, when its IP addresses were last tried. */
  readonly #tried = new Map<string, Map<string, number>>();

  constructor(
    private readonly cluster: Cluster,
    private readonly open: (target: Target, limit: HandshakeLimit) => Promise<T>,
  ) {}

  get current(): T | undefined {
    return this.#current?.connection.usable ? this.#current : undefined;
  }

  /** Whether a dial is in progress, or waits for its backoff. */
  get isDialing(): boolean {
    return this.#isDialing;
  }

  /** Tries members until one accepts, none ever will, or the deadline passes. */
  async connect(deadline: Deadline): Promise<T> {
    while (!this.current) {
      deadline.cause = this.lastError ?? deadline.cause;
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

  /** Makes the next dial choose as that of `other` would, for example to return to a load balancer. */
  follow(other: Failover<T>): void {
    for (const [name, failure] of other.#failures) this.#failures.set(name, { ...failure });
    this.#preferred = other.#preferred;
  }

  readonly #tryNext = shared(() => {
    this.#isDialing = true;
    return this.#dial().finally(() => (this.#isDialing = false));
  });

  async #dial(): Promise<void> {
    const [name, address] = this.#choose();
    const failure = this.#failures.get(name);
    if (failure) await sleep(failure.retryAt - performance.now(), this.cluster.closed);
    try {
      const opened = await this.#openAny(name, address);
      const since = performance.now();
      this.#beginRound();
      this.cluster.proven.add(name);
      opened.connection.onFailure = (error, wasLost) => {
        if (wasLost) this.handshakeLimit.recovered();
        if (performance.now() - since > HEALTHY_MILLISECONDS) this.#failures.delete(name);
        const isFirst = performance.now() - (this.#failures.get(name)?.at ?? -Infinity) >= BACKOFF_MILLISECONDS_MAX;
        const again = wasLost && isFirst && !this.cluster.isAdvertised(name);
        for (const alias of this.cluster.aliases(name)) if (alias !== name) this.#fail(alias, error);
        const failure = this.#fail(name, error);
        if (again) [this.#preferred, failure.retryAt] = [name, 0];
        this.onFailure?.(name, error);
      };
      if (!opened.connection.usable) this.#fail(name, this.lastError);
      this.#current = opened;
      this.#currentName = name;
    } catch (error) {
      this.#fail(name, error, true);
      const refusal = this.#refusal();
      if (!refusal) return;
      this.#beginRound();
      throw refusal;
    }
  }

  /** Makes the next refusal wait for a new dial of each endpoint, since any of them may accept the client by then. */
  #beginRound(): void {
    for (const failure of this.#failures.values()) failure.unreached = false;
  }

  #choose(): [string, Address] {
    const { addresses } = this.cluster;
    const preferred = this.#preferred ?? "";
    const isUsable = addresses.has(preferred) && (this.#failures.get(preferred)?.retryAt ?? 0) <= performance.now();
    const name = isUsable ? preferred : this.#best([...addresses.keys()]);
    return [name, addresses.get(name)!];
  }

  /** An endpoint that has not failed, or else the one whose failure is oldest. */
  #best(names: string[]): string {
    const { preferred, spread } = this.cluster;
    const rank = (name: string) => this.#failures.get(name)?.at ?? (name === formatAddress(preferred) ? -1 : 0);
    return (spread ? shuffled(names) : names).reduce((a, b) => (rank(b) < rank(a) ? b : a));
  }

  /** Tries each IP address of an endpoint. The one that was used last, and so has failed, comes last. */
  async #openAny(name: string, address: Address): Promise<T> {
    const { cluster } = this;
    const targets = await cluster.within(CONNECT_MILLISECONDS, (deadline) => cluster.resolve(address, deadline));
    const before = this.#tried.get(name);
    const tried = new Map(targets.map(({ ip }) => [ip, before?.get(ip) ?? 0]));
    this.#tried.set(name, tried);
    const rank = ({ ip }: Target) => tried.get(ip) || (ip === cluster.preferred.ip ? -1 : 0);
    const errors: unknown[] = [];
    for (const target of targets.sort((a, b) => rank(a) - rank(b))) {
      tried.set(target.ip, performance.now());
      try {
        const opened = await this.open(target, this.handshakeLimit);
        cluster.preferred = target;
        return opened;
      } catch (error) {
        errors.push(error);
      }
    }
    // An address at which nothing listens, as is common for IPv6, must not hide the answer of another.
    throw errors.find((error) => error instanceof RefusedError) ?? errors[0];
  }

  /**
   * The error to give up with, once no endpoint can be used: all refuse, all given ones refuse the key, or a given one
   * is unsuitable, like that of another cluster. The discovered members of a replaced or forwarded cluster never answer,
   * so they are not awaited.
   */
  #refusal(): RefusedError | undefined {
    const failures = [...this.cluster.addresses.keys()].map((name) => this.#failures.get(name));
    if (!failures.every((each) => each?.unreached)) return undefined;
    if (failures.every((each) => each?.error instanceof RefusedError)) return this.lastError as RefusedError;
    const ofSeeds = this.cluster.seeds.map((seed) => this.#failures.get(formatAddress(seed))?.error);
    if (ofSeeds.every(isRefusedKey)) return ofSeeds[0];
    return ofSeeds.find(
      (error): error is RefusedError => error instanceof RefusedError && error.code === Code.FailedPrecondition,
    );
  }

  #fail(name: string, error: unknown, unreached = false): Failure {
    const count = (this.#failures.get(name)?.count ?? 0) + 1;
    const at = performance.now();
    const failure = { error, unreached, count, at, retryAt: at + backoff(count) };
    this.#failures.set(name, failure);
    this.lastError = error;
    const { addresses, proven } = this.cluster;
    this.#preferred = proven.has(name) ? undefined : this.#best([...proven].filter((each) => addresses.has(each)));
    return failure;
  }
}
