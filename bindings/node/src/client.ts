import { type Bytes, bytes, checkOptions, integer, invalid, milliseconds, text } from "./arguments";
import { Auth, checkPassword } from "./auth";
import { CALL_OPTIONS, type CallOptions } from "./deadline";
import { Election } from "./election";
import { EMPTY, type Keys } from "./keys";
import { Lease, Leases } from "./lease";
import { Lock } from "./lock";
import { Namespace } from "./namespace";
import { QUEUE_OPTIONS, QueueEntry, type QueueOptions, type QueueScope } from "./queue";
import { RangeStream } from "./range-stream";
import * as requests from "./requests";
import * as results from "./results";
import { Service, type ServiceOptions } from "./service";
import { parseAddress } from "./transport/addresses";
import type { Caller } from "./transport/channel";
import { type CurveOptions, loadCurveKeys } from "./transport/curve";
import { methods } from "./transport/methods";
import { Transport } from "./transport/transport";
import { Txn } from "./txn";
import { Update } from "./update";
import { View, type ViewOptions } from "./view";
import { Watch, type WatchOptions } from "./watch";

export interface ClientOptions {
  /** Request ports as `host:port`, in an array or separated by commas. The default is `127.0.0.1:2381`. */
  endpoints?: string | readonly string[];
  /** Milliseconds for each call, including its retries. The default is 10000. */
  timeout?: number;
  /** Also use the members that the endpoints name. The default is true. */
  discover?: boolean;
  /** Start at a random endpoint, and fail over to a random member. The default is true; false keeps the order. */
  spread?: boolean;
  /** Resend interrupted writes in a session. The default is true. */
  exactlyOnce?: boolean;
  user?: string;
  password?: string;
  curve?: CurveOptions;
}

export interface Member {
  id: bigint;
  name: string;
  peerUrls: string[];
  clientUrls: string[];
  isLearner: boolean;
}

export interface Status {
  memberId: bigint;
  /** The ID of the leader, or 0n. */
  leader: bigint;
  version: string;
  revision: number;
  /** Active alarms and other faults. */
  errors: string[];
}

const GET_OPTIONS = [...requests.GET_OPTIONS, ...CALL_OPTIONS];
const RANGE_OPTIONS = [...requests.RANGE_OPTIONS, ...CALL_OPTIONS];
const PUT_OPTIONS = [...requests.PUT_OPTIONS, ...CALL_OPTIONS];
const DELETE_OPTIONS = [...requests.DELETE_OPTIONS, ...CALL_OPTIONS];

/** What `namespace()` passes to the constructor in place of options. */
class Namespaced {
  constructor(
    readonly transport: Transport,
    readonly prefix: Buffer,
  ) {}
}

function transportFor(options: ClientOptions): Transport {
  checkOptions(options, ["endpoints", "timeout", "discover", "spread", "exactlyOnce", "user", "password", "curve"]);
  const { endpoints = "127.0.0.1:2381", timeout = 10_000, user, password, curve } = options;
  const { discover = true, spread = true, exactlyOnce = true } = options;
  const seeds = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  if (!seeds?.length) throw invalid("endpoints", "a string or a nonempty array", endpoints);
  const anonymous = user === undefined && password === undefined;
  return new Transport({
    credentials: anonymous ? undefined : { name: text("user", user!), password: checkPassword(password!) },
    seeds: seeds.map(parseAddress),
    curve: curve === undefined || curve === null ? undefined : loadCurveKeys(curve),
    timeout: milliseconds("timeout", timeout),
    discover,
    spread,
    exactlyOnce,
  });
}

/** A client of one cluster. It connects on first use, and keeps the process alive until `close()`. */
export class Client {
  readonly auth: Auth;
  readonly leases: Leases;
  readonly #transport: Transport;
  readonly #isView: boolean;
  readonly #namespace?: Namespace;
  readonly #channel: Caller;
  readonly #scope: QueueScope;

  constructor(options: ClientOptions = {}) {
    const view = options instanceof Namespaced ? options : undefined;
    this.#isView = view !== undefined;
    this.#transport = view?.transport ?? transportFor(options);
    const { calls, renewals } = this.#transport;
    this.#namespace = view?.prefix.length ? new Namespace(calls, view.prefix) : undefined;
    this.#channel = this.#namespace ?? calls;
    this.#scope = {
      client: this,
      namespace: view?.prefix ?? EMPTY,
      timeout: calls.options.timeout,
      obstacle: () => calls.obstacle,
    };
    this.auth = new Auth(calls);
    this.leases = new Leases(this.#channel, renewals);
  }

  /**
   * Whether a member with a quorum serves this client. It turns false within about 5 s of an outage, also if the client
   * is idle, and true again by itself. An unused client begins to connect when this is read.
   */
  get isConnected(): boolean {
    return this.#transport.calls.health.ask().isConnected;
  }

  /**
   * Calls `listener` for each change of `isConnected` until `close()`, and returns a function that removes it. It gets
   * true and false in turn, and first true: at once, if the client is connected. A promise that it returns is awaited,
   * and its errors become warnings. An unused client begins to connect.
   */
  onConnectionChange(listener: (isConnected: boolean) => unknown): () => void {
    return this.#transport.calls.health.ask().listen(listener);
  }

  /** A client in which all keys and names are under `prefix`. It shares this client's connections. */
  namespace(prefix: Bytes): Client {
    const whole = Buffer.concat([this.#scope.namespace, bytes("prefix", prefix)]);
    return new Client(new Namespaced(this.#transport, whole) as ClientOptions);
  }

  /** Reads one key. Resolves with undefined if it does not exist. */
  async get(key: Bytes, options: requests.GetOptions & CallOptions = {}): Promise<results.KeyValue | undefined> {
    checkOptions(options, GET_OPTIONS);
    const request = requests.rangeRequest(typeof key === "string" ? key : bytes("key", key), options);
    const [kv] = (await this.#channel.call(methods.range, request, options)).kvs;
    return kv && results.keyValue(kv);
  }

  async range(keys: Keys, options: requests.RangeOptions & CallOptions = {}): Promise<results.RangeResult> {
    checkOptions(options, RANGE_OPTIONS);
    return results.rangeResult(await this.#channel.call(methods.range, requests.rangeRequest(keys, options), options));
  }

  /** Reads a range of any size with bounded memory. `timeout` applies to each part. */
  async rangeStream(
    keys: Keys,
    options: requests.GetOptions & CallOptions & { limit?: number } = {},
  ): Promise<RangeStream> {
    checkOptions(options, ["limit", ...GET_OPTIONS]);
    const request = requests.rangeRequest(keys, options);
    // A stream reports its revision only at its end, which is too late to resume it after a failover.
    const whole = this.#namespace?.enter(request) ?? request;
    const probe = { ...whole, rangeEnd: EMPTY, countOnly: true };
    const { calls } = this.#transport;
    whole.revision ||= BigInt(results.revisionOf(await calls.call(methods.range, probe, options)));
    return new RangeStream(calls, whole, options, this.#namespace);
  }

  async put(key: Bytes, value: Bytes, options: requests.PutOptions & CallOptions = {}): Promise<results.PutResult> {
    checkOptions(options, PUT_OPTIONS);
    return results.putResult(await this.#channel.call(methods.put, requests.putRequest(key, value, options), options));
  }

  async delete(keys: Keys, options: requests.DeleteOptions & CallOptions = {}): Promise<results.DeleteResult> {
    checkOptions(options, DELETE_OPTIONS);
    const request = requests.deleteRequest(keys, options);
    return results.deleteResult(await this.#channel.call(methods.deleteRange, request, options));
  }

  txn(): Txn {
    return new Txn(this.#channel);
  }

  /**
   * Changes several keys atomically, and resolves with the function's result. The function reads and writes through its
   * argument, and runs again if a key that it has read changes before the commit. If it throws, nothing is written.
   * `timeout` covers all runs. Only after an AmbiguousError or an abort may the update have been applied, at most once.
   */
  update<T>(body: (update: Update) => T | PromiseLike<T>, options: CallOptions = {}): Promise<T> {
    return Update.run(this.#transport.calls, this.#channel, body, options);
  }

  /** Discards the history before `revision`. */
  async compact(revision: number, options: CallOptions & { physical?: boolean } = {}): Promise<void> {
    checkOptions(options, ["physical", ...CALL_OPTIONS]);
    const request = { revision: integer("revision", revision), physical: !!options.physical };
    await this.#channel.call(methods.compact, request, options);
  }

  /** Resolves once the watch is created, so it sees every later change. */
  watch(keys: Keys, options: WatchOptions = {}): Promise<Watch> {
    return Watch.create(this.#transport.calls, this.#transport.watches, keys, options, this.#namespace);
  }

  /** Grants a lease of `ttl` seconds and keeps it alive. */
  async lease(ttl: number, options: CallOptions = {}): Promise<Lease> {
    checkOptions(options, CALL_OPTIONS);
    return Lease.grant(this.leases, this.#transport.renewals, ttl, options);
  }

  /** Waits for the lock. Rejects with a LostError if the waiter's lease ends first. */
  async lock(name: Bytes, options: QueueOptions = {}): Promise<Lock> {
    checkOptions(options, QUEUE_OPTIONS);
    return new Lock((await QueueEntry.acquire(this.#scope, name, undefined, options, Infinity))!);
  }

  /** Like `lock`, but resolves with undefined if the lock is still taken after `wait` milliseconds (default 0). */
  async tryLock(name: Bytes, options: QueueOptions & { wait?: number } = {}): Promise<Lock | undefined> {
    checkOptions(options, ["wait", ...QUEUE_OPTIONS]);
    const entry = await QueueEntry.acquire(this.#scope, name, undefined, options, options.wait ?? 0);
    return entry && new Lock(entry);
  }

  election(name: Bytes): Election {
    return new Election(this.#scope, name);
  }

  /** Resolves with a copy of the keys under `prefix`, which a watch keeps up to date. */
  view(prefix: Bytes, options: ViewOptions = {}): Promise<View> {
    return View.create(this, this.#transport.calls.cluster.closed, prefix, options);
  }

  /** Registers and finds the instances of a service. */
  service(name: Bytes, options: ServiceOptions = {}): Service {
    return new Service(this, this.#transport.calls.cluster.closed, name, options);
  }

  async members(options: CallOptions = {}): Promise<Member[]> {
    checkOptions(options, CALL_OPTIONS);
    const { members } = await this.#channel.call(methods.memberList, { linearizable: true }, options);
    return members.map(({ ID, name, peerURLs, clientURLs, isLearner }) =>
      results.serializable({
        id: ID,
        name,
        peerUrls: peerURLs,
        clientUrls: clientURLs,
        isLearner,
      }),
    );
  }

  /** The status of the member that the client is connected to. */
  async status(options: CallOptions = {}): Promise<Status> {
    checkOptions(options, CALL_OPTIONS);
    const response = await this.#channel.call(methods.status, methods.status.request.create(), options);
    const { header, leader, version, errors } = response;
    const revision = results.revisionOf(response);
    return results.serializable({ memberId: header?.memberId ?? 0n, leader, version, revision, errors });
  }

  /**
   * Ends all calls, watches and renewals. Leases and locks that were not given up expire after their TTL.
   * On a namespace, it does nothing.
   */
  close(): Promise<void> {
    return this.#isView ? Promise.resolve() : this.#transport.close();
  }

  /** Closes the client, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
