import { type Bytes, bytes, checkOptions, integer, invalid, milliseconds, text } from "./arguments";
import { Auth, checkPassword } from "./auth";
import { CALL_OPTIONS, type CallOptions } from "./deadline";
import { Election } from "./election";
import { ClosedError, hasText, Text } from "./errors";
import { EMPTY, type Keys } from "./keys";
import { Lease, Leases } from "./lease";
import { Lock } from "./lock";
import { QUEUE_OPTIONS, QueueEntry, type QueueOptions } from "./queue";
import { RangeStream } from "./range-stream";
import * as requests from "./requests";
import * as results from "./results";
import { parseAddress } from "./transport/addresses";
import { Channel } from "./transport/channel";
import { Cluster } from "./transport/cluster";
import { type CurveOptions, loadCurveKeys } from "./transport/curve";
import { Failover } from "./transport/failover";
import { methods } from "./transport/methods";
import { Txn } from "./txn";
import { Watch, type WatchConnections, type WatchOptions } from "./watch";

export interface ClientOptions {
  /** Request ports as `host:port`, in an array or separated by commas. The default is `127.0.0.1:2381`. */
  endpoints?: string | readonly string[];
  /** Milliseconds for each call, including its retries. The default is 10000. */
  timeout?: number;
  /** Also use the members that the endpoints name. The default is true. */
  discover?: boolean;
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

/** A client of one cluster. It connects on first use, and keeps the process alive until `close()`. */
export class Client {
  readonly auth: Auth;
  readonly leases: Leases;
  readonly #closed = new AbortController();
  readonly #channel: Channel;
  readonly #watchConnections: WatchConnections;
  #closing?: Promise<void>;

  constructor(options: ClientOptions = {}) {
    checkOptions(options, ["endpoints", "timeout", "discover", "exactlyOnce", "user", "password", "curve"]);
    const {
      endpoints = "127.0.0.1:2381",
      timeout = 10_000,
      discover = true,
      exactlyOnce = true,
      user,
      password,
      curve,
    } = options;
    const seeds = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
    if (!seeds?.length) throw invalid("endpoints", "a string or a nonempty array", endpoints);
    const anonymous = user === undefined && password === undefined;
    const credentials = anonymous ? undefined : { name: text("user", user!), password: checkPassword(password!) };
    const cluster = new Cluster(seeds.map(parseAddress), discover, curve && loadCurveKeys(curve), this.#closed.signal);
    this.#channel = new Channel(cluster, { timeout: milliseconds("timeout", timeout), exactlyOnce, credentials });
    this.#watchConnections = new Failover(cluster, async (address, deadline) => ({
      connection: await cluster.connectForWatches(address, deadline),
    }));
    this.#watchConnections.onFailure = (name, error) => {
      if (hasText(error, Text.noLeader)) this.#channel.avoid(name, error);
    };
    this.auth = new Auth(this.#channel);
    this.leases = new Leases(this.#channel);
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
    const probe = { ...request, rangeEnd: EMPTY, countOnly: true };
    request.revision ||= BigInt(results.revisionOf(await this.#channel.call(methods.range, probe, options)));
    return new RangeStream(this.#channel, request, options);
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

  /** Discards the history before `revision`. */
  async compact(revision: number, options: CallOptions & { physical?: boolean } = {}): Promise<void> {
    checkOptions(options, ["physical", ...CALL_OPTIONS]);
    const request = { revision: integer("revision", revision), physical: !!options.physical };
    await this.#channel.call(methods.compact, request, options);
  }

  /** Resolves once the watch is created, so it sees every later change. */
  watch(keys: Keys, options: WatchOptions = {}): Promise<Watch> {
    return Watch.create(this.#channel, this.#watchConnections, keys, options);
  }

  /** Grants a lease of `ttl` seconds and keeps it alive. */
  async lease(ttl: number, options: CallOptions = {}): Promise<Lease> {
    checkOptions(options, CALL_OPTIONS);
    return Lease.grant(this.leases, this.#closed.signal, ttl, options);
  }

  /** Waits for the lock. Rejects with a LostError if the waiter's lease ends first. */
  async lock(name: Bytes, options: QueueOptions = {}): Promise<Lock> {
    checkOptions(options, QUEUE_OPTIONS);
    return new Lock((await QueueEntry.acquire(this, name, "", options, Infinity))!);
  }

  /** Like `lock`, but resolves with undefined if the lock is still taken after `wait` milliseconds (default 0). */
  async tryLock(name: Bytes, options: QueueOptions & { wait?: number } = {}): Promise<Lock | undefined> {
    checkOptions(options, ["wait", ...QUEUE_OPTIONS]);
    const entry = await QueueEntry.acquire(this, name, "", options, options.wait ?? 0);
    return entry && new Lock(entry);
  }

  election(name: Bytes): Election {
    return new Election(this, name);
  }

  async members(options: CallOptions = {}): Promise<Member[]> {
    checkOptions(options, CALL_OPTIONS);
    const { members } = await this.#channel.call(methods.memberList, { linearizable: true }, options);
    return members.map(({ ID, name, peerURLs, clientURLs, isLearner }) => ({
      id: ID,
      name,
      peerUrls: peerURLs,
      clientUrls: clientURLs,
      isLearner,
    }));
  }

  /** The status of the member that the client is connected to. */
  async status(options: CallOptions = {}): Promise<Status> {
    checkOptions(options, CALL_OPTIONS);
    const response = await this.#channel.call(methods.status, methods.status.request.create(), options);
    const { header, leader, version, errors } = response;
    return { memberId: header?.memberId ?? 0n, leader, version, revision: results.revisionOf(response), errors };
  }

  /** Ends all calls, watches and renewals. Leases and locks that were not given up expire after their TTL. */
  close(): Promise<void> {
    const reason = new ClosedError("the client is closed");
    return (this.#closing ??= this.#channel.close(reason).then(() => this.#closed.abort(reason)));
  }
}
