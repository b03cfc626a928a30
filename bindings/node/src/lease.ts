/** Leases: the single calls, and a lease that renews itself. */
import { checkOptions, integer, leaseId, type LeaseRef } from "./arguments";
import {
  backoff,
  CALL_OPTIONS,
  type CallOptions,
  ignore,
  isPassing,
  linkedController,
  persist,
  refreshOnRead,
  sleep,
} from "./deadline";
import { hasText, LostError, messageOf, Text } from "./errors";
import { serializable } from "./results";
import type { Caller, Channel } from "./transport/channel";
import { methods } from "./transport/methods";

const RENEWAL_TIMEOUT_MILLISECONDS = 3000;
/** The part of the TTL that a holder counts on. The rest allows for a late timer and for clocks that drift apart. */
const TRUSTED = 0.98;
/** If so many renewals in a row are slow, the link is, and another would be no faster. */
const LATE_RENEWALS = 3;
const PAUSED = "the process was paused";

export interface LeaseInfo {
  /** The remaining seconds. */
  ttl: number;
  grantedTtl: number;
  /** The attached keys, with the option `keys`. */
  keys: Buffer[];
}

/** The lease calls of the protocol. They renew nothing by themselves. */
export class Leases {
  readonly #channel: Caller;
  readonly #renewals: Caller;

  /** @internal */
  constructor(channel: Caller, renewals: Caller) {
    this.#channel = channel;
    this.#renewals = renewals;
  }

  /** Grants a lease of at least `ttl` seconds. By default, the cluster chooses the ID. */
  grant(ttl: number, options?: CallOptions & { id?: bigint }): Promise<{ id: bigint; ttl: number }>;
  /** The ID can also be the decimal string that JSON.stringify writes. */
  grant(ttl: number, options: CallOptions & { id?: bigint | string }): Promise<{ id: bigint; ttl: number }>;
  async grant(ttl: number, options: CallOptions & { id?: bigint | string } = {}): Promise<{ id: bigint; ttl: number }> {
    checkOptions(options, ["id", ...CALL_OPTIONS]);
    const request = { TTL: integer("ttl", ttl), ID: leaseId(options.id ?? 0n) };
    const { ID, TTL } = await this.#channel.call(methods.leaseGrant, request, options);
    return serializable({ id: ID, ttl: Number(TTL) });
  }

  /** Ends the lease and deletes its keys. An unknown lease is refused. */
  async revoke(lease: LeaseRef, options: CallOptions = {}): Promise<void> {
    checkOptions(options, CALL_OPTIONS);
    await this.#channel.call(methods.leaseRevoke, { ID: leaseId(lease) }, options);
  }

  /** Renews the lease once. Returns its TTL in seconds, or 0 if it has ended. */
  async renew(lease: LeaseRef, options: CallOptions = {}): Promise<number> {
    checkOptions(options, CALL_OPTIONS);
    return Number((await this.#renewals.call(methods.leaseKeepAlive, { ID: leaseId(lease) }, options)).TTL);
  }

  /** Returns undefined for an unknown lease. */
  async timeToLive(lease: LeaseRef, options: CallOptions & { keys?: boolean } = {}): Promise<LeaseInfo | undefined> {
    checkOptions(options, ["keys", ...CALL_OPTIONS]);
    const request = { ID: leaseId(lease), keys: !!options.keys };
    const { TTL, grantedTTL, keys } = await this.#channel.call(methods.leaseTimeToLive, request, options);
    return TTL < 0 && !grantedTTL ? undefined : { ttl: Number(TTL), grantedTtl: Number(grantedTTL), keys };
  }

  async list(options: CallOptions = {}): Promise<bigint[]> {
    checkOptions(options, CALL_OPTIONS);
    const { leases } = await this.#channel.call(methods.leaseLeases, {}, options);
    return serializable(leases.map((lease) => lease.ID));
  }
}

/** A lease that is renewed until it is revoked or lost, or the client is closed. */
export class Lease {
  readonly #leases: Leases;
  readonly #closed: AbortSignal;
  readonly #ended: AbortController;
  /** When the last successful grant or renewal was requested. */
  #renewedAt: number;
  #failure: unknown = PAUSED;
  #expired = false;
  #revoking?: Promise<void>;

  private constructor(
    readonly id: bigint,
    /** The granted TTL in seconds. */
    readonly ttl: number,
    leases: Leases,
    closed: AbortSignal,
    requestedAt: number,
  ) {
    this.#renewedAt = requestedAt;
    this.#leases = leases;
    this.#ended = linkedController(closed);
    this.#closed = closed;
    refreshOnRead(this.signal, () => this.checkExpiry());
    serializable(this);
  }

  /** @internal */
  static async grant(leases: Leases, renewals: Channel, ttl: number, options: CallOptions): Promise<Lease> {
    let requestedAt = performance.now();
    const granted = await leases.grant(ttl, options);
    renewals.prepare();
    let late = 0;
    while (performance.now() - requestedAt > (granted.ttl * 1000) / 2) {
      // A failover has used up much of the time that the client can count on.
      requestedAt = performance.now();
      if (!(await leases.renew(granted, options))) return Lease.grant(leases, renewals, ttl, options);
      if (++late === LATE_RENEWALS) break;
    }
    const lease = new Lease(granted.id, granted.ttl, leases, renewals.cluster.closed, requestedAt);
    lease.#keepAlive().catch((error: unknown) => lease.#ended.abort(error));
    return lease;
  }

  /** Aborts as soon as the lease may have ended: with a LostError, or a ClosedError if the client was closed. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /**
   * Stops the renewals, ends the lease and deletes its keys. It is no error if the lease has ended already.
   * After an outage, the revocation continues in the background.
   */
  async revoke(options: CallOptions = {}): Promise<void> {
    this.#ended.abort(this.#lost("was revoked"));
    try {
      await this.#leases.revoke(this.id, options);
    } catch (error) {
      if (hasText(error, Text.leaseNotFound)) return;
      // If this is refused too, the lease is gone or expires.
      if (isPassing(error)) this.#revoking ??= persist(this.#closed, () => this.#leases.revoke(this.id)).catch(ignore);
      throw error;
    }
  }

  /** Revokes the lease, for `await using`. It does nothing if the signal has aborted. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.signal.aborted) await this.revoke();
  }

  /** @internal Revokes the lease, but does not wait for that during an outage. */
  async discard(): Promise<void> {
    await this.revoke({ timeout: RENEWAL_TIMEOUT_MILLISECONDS }).catch(ignore);
  }

  /** @internal Aborts the signal if the TTL has passed. After a pause, responses can be handled before timers. */
  checkExpiry(): void {
    if (this.#expired || performance.now() < this.#expiry) return;
    this.#expired = true;
    this.#ended.abort(this.#lost(`was not renewed in time: ${messageOf(this.#failure)}`));
  }

  get #expiry(): number {
    return this.#renewedAt + this.ttl * 1000 * TRUSTED;
  }

  /** Ends only by throwing. The TTL counts from before each request, so the lease never ends earlier than assumed. */
  async #keepAlive(): Promise<void> {
    const { signal } = this;
    const period = (this.ttl * 1000) / 3;
    for (let due = this.#renewedAt + period, failures = 0; ;) {
      await sleep(due - performance.now(), signal);
      const now = performance.now();
      const left = this.#expiry - now;
      signal.throwIfAborted();
      let ttl: number;
      try {
        ttl = await this.#leases.renew(this.id, {
          signal,
          timeout: Math.min(left, period, RENEWAL_TIMEOUT_MILLISECONDS),
        });
      } catch (error) {
        this.#failure = error;
        due = now + Math.min(backoff(++failures), left);
        continue;
      }
      if (ttl <= 0) throw this.#lost("has ended");
      failures = 0;
      this.#failure = PAUSED;
      this.#renewedAt = now;
      due = now + period;
    }
  }

  #lost(what: string): LostError {
    return new LostError(`lease ${BigInt.asUintN(64, this.id).toString(16)} ${what}`);
  }
}
