/**
 * Service discovery. An instance is a leased key under `services/NAME/`, so it disappears when its process dies.
 *
 * If the lease is lost or the key is deleted, the instance registers again as soon as a node responds. Instances with
 * the same address share the key, which has the metadata of the latest.
 */
import { type Bytes, bytes, checkOptions } from "./arguments";
import { BytesMap, idOf } from "./bytes-map";
import { abortable, CALL_OPTIONS, type CallOptions, ignore, isPassing, linkedController, sleep } from "./deadline";
import { ClosedError, Code, isRefusedKey, KvorumError, messageOf } from "./errors";
import { prefix } from "./keys";
import type { Lease } from "./lease";
import type { PutOptions } from "./requests";
import type { KeyValue, PutResult } from "./results";
import { View, type ViewClient, type ViewOptions } from "./view";

export interface ServiceOptions {
  /** What precedes the name in the keys. The default is `services/`. */
  root?: Bytes;
}

/** `timeout` and `signal` apply only to the first registration. */
export interface RegisterOptions extends CallOptions {
  /** What clients see with the address. It is empty by default. */
  metadata?: Bytes;
  /** The seconds after which a dead instance disappears. The default is 10. */
  ttl?: number;
}

/** @internal The calls of a client that a service needs. */
export interface ServiceClient extends ViewClient {
  put(key: Bytes, value: Bytes, options?: PutOptions & CallOptions): Promise<PutResult>;
  lease(ttl: number, options?: CallOptions): Promise<Lease>;
}

const DEFAULT_TTL = 10;
const RETRY_MILLISECONDS = 1000;
/** The pause after a user was not allowed to read the key. A process that only registers needs no such permission. */
const DENIED_MILLISECONDS = 60_000;
const CLEANUP_MILLISECONDS = 1000;

/** The instances of a service, which clients in every language register and find. */
export class Service {
  /** The root, the name and a slash. */
  readonly prefix: Buffer;
  readonly #client: ServiceClient;
  readonly #closed: AbortSignal;

  /** @internal `closed` is the client's signal. */
  constructor(client: ServiceClient, closed: AbortSignal, name: Bytes, options: ServiceOptions) {
    checkOptions(options, ["root"]);
    this.prefix = Buffer.concat([bytes("root", options.root ?? "services/"), bytes("name", name), Buffer.from("/")]);
    this.#client = client;
    this.#closed = closed;
  }

  /** Registers an instance, which stays registered until it is closed or its process dies. */
  async register(address: Bytes, options: RegisterOptions = {}): Promise<Instance> {
    checkOptions(options, ["metadata", "ttl", ...CALL_OPTIONS]);
    const { metadata = "", ttl = DEFAULT_TTL, ...call } = options;
    const key = Buffer.concat([this.prefix, bytes("address", address)]);
    const value = bytes("metadata", metadata);
    const register = (limits: CallOptions) => putOnNewLease(this.#client, key, value, ttl, limits);
    return new Instance(this.#client, this.#closed, key, await register(call), register);
  }

  /** The metadata of every live instance, by its address. */
  async instances(options: CallOptions = {}): Promise<BytesMap<Buffer>> {
    checkOptions(options, CALL_OPTIONS);
    const pairs = new Map<string, KeyValue>();
    for await (const pair of await this.#client.rangeStream(prefix(this.prefix), options)) {
      pairs.set(idOf(pair.key.subarray(this.prefix.length)), pair);
    }
    return new BytesMap(() => pairs);
  }

  /** A view from the address of each live instance to its metadata. */
  view(options: ViewOptions = {}): Promise<View> {
    return View.create(this.#client, this.#closed, this.prefix, options);
  }
}

/** The lease of an instance's key, and the revision at which the key was put. */
interface Registration {
  lease: Lease;
  revision: number;
}

/** If the put fails or is cancelled, the lease is revoked, so that not even a late put leaves a key. */
async function putOnNewLease(
  client: ServiceClient,
  key: Buffer,
  value: Buffer,
  ttl: number,
  options: CallOptions,
): Promise<Registration> {
  const lease = await client.lease(ttl, options);
  try {
    const { revision } = await client.put(key, value, { ...options, lease });
    return { lease, revision };
  } catch (error) {
    // During an outage, the revocation continues in the background.
    await abortable(lease.discard(), AbortSignal.timeout(CLEANUP_MILLISECONDS)).catch(ignore);
    throw error;
  }
}

function isDenied(error: unknown): boolean {
  return error instanceof KvorumError && error.code === Code.PermissionDenied && !isRefusedKey(error);
}

/** One registered instance of a service. */
export class Instance implements AsyncDisposable {
  readonly key: Buffer;
  readonly #client: ServiceClient;
  readonly #stop: AbortController;
  readonly #register: (options: CallOptions) => Promise<Registration>;
  /** Resolves when `#registration` can no longer change. */
  readonly #kept: Promise<void>;
  #registration: Registration;
  #closing?: Promise<void>;

  /** @internal */
  constructor(
    client: ServiceClient,
    closed: AbortSignal,
    key: Buffer,
    registration: Registration,
    register: (options: CallOptions) => Promise<Registration>,
  ) {
    this.key = key;
    this.#client = client;
    this.#stop = linkedController(closed);
    this.#registration = registration;
    this.#register = register;
    this.#kept = this.#keep();
  }

  /** Removes the instance from the service. An outage is no error, because the key then expires. */
  close(): Promise<void> {
    return (this.#closing ??= this.#close());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Revokes the lease instead of deleting the key, which may be that of a later instance with the same address. */
  async #close(): Promise<void> {
    this.#stop.abort();
    await this.#kept;
    try {
      await this.#registration.lease.revoke();
    } catch (error) {
      if (!isPassing(error) && !isRefusedKey(error) && !(error instanceof ClosedError)) throw error;
    }
  }

  /** Registers again after each loss, until the instance or its client is closed. */
  async #keep(): Promise<void> {
    while (!this.#stop.signal.aborted) {
      await this.#awaitLoss();
      await this.#registerAgain();
    }
  }

  /** Returns when the lease is lost, the key is deleted, or the instance is closed. */
  async #awaitLoss(): Promise<void> {
    const waiting = linkedController(this.#stop.signal, this.#registration.lease.signal);
    const { signal } = waiting;
    for (let revision: number | undefined = this.#registration.revision; !signal.aborted; revision = undefined) {
      await this.#awaitDeletion(revision, signal).then(
        () => waiting.abort(),
        // If the watch fails, a read decides. So the key is polled if watches do not work at all.
        (error) => sleep(isDenied(error) ? DENIED_MILLISECONDS : RETRY_MILLISECONDS, signal).catch(ignore),
      );
    }
  }

  /** Returns when the key is gone. It existed at `revision`; without one, it is read first. */
  async #awaitDeletion(revision: number | undefined, signal: AbortSignal): Promise<void> {
    const found = revision ? { revision, count: 1 } : await this.#client.range(this.key, { countOnly: true, signal });
    if (!found.count) return;
    const watch = await this.#client.watch(this.key, { startRevision: found.revision + 1, only: "delete", signal });
    await watch.batches().next();
    watch.close();
  }

  /** Retries until it succeeds or the instance is closed. Warns of an error unless the last one was of its kind. */
  async #registerAgain(): Promise<void> {
    const { signal } = this.#stop;
    const { lease } = this.#registration;
    for (let lastKind: unknown; !signal.aborted;) {
      try {
        this.#registration = await this.#register({ signal });
        if (lastKind !== undefined) this.#warn("is registered again");
        return void lease.discard();
      } catch (error) {
        const kind = error instanceof KvorumError ? `${error.name} ${error.code}` : messageOf(error);
        if (kind !== lastKind && !signal.aborted) this.#warn(`is not registered, and tries again: ${messageOf(error)}`);
        lastKind = kind;
        await sleep(RETRY_MILLISECONDS, signal).catch(ignore);
      }
    }
  }

  #warn(what: string): void {
    const key = JSON.stringify(this.key.toString());
    process.emitWarning(`the instance ${key} ${what}`, "KvorumWarning");
  }
}
