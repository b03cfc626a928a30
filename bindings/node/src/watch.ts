/** A watch that resumes at another member, or after its consumer has caught up, and misses nothing. */
import { checkOptions, choice } from "./arguments";
import { backoff, CALL_OPTIONS, type CallOptions, Deadline, linkedController, onAbort, persist } from "./deadline";
import {
  Code,
  CompactedError,
  fromWire,
  isOutage,
  isRefusedKey,
  type KvorumError,
  messageOf,
  RefusedError,
  UnavailableError,
} from "./errors";
import { dueTurn } from "./event-loop";
import * as pb from "./generated/etcd";
import { type Keys, selection } from "./keys";
import type { Namespace } from "./namespace";
import { optional, rangeRequest } from "./requests";
import { keyValue, type KeyValue, revisionOf } from "./results";
import type { Channel } from "./transport/channel";
import type { Exchange } from "./transport/connection";
import type { Failover } from "./transport/failover";
import { methods, WATCH } from "./transport/methods";
import { Refusals } from "./transport/refusals";
import type { WatchLink } from "./transport/watch-ports";
import { Kind } from "./transport/wire";

/** `timeout` limits only the creation of the watch. `signal` ends it at any time. */
export interface WatchOptions extends CallOptions {
  /** The first revision to deliver. By default, the watch starts with the next change. */
  startRevision?: number;
  /** Add the previous pair to events. */
  prevKv?: boolean;
  /** Deliver only events of this type. */
  only?: "put" | "delete";
}

export interface WatchEvent {
  type: "put" | "delete";
  /** For a deletion, only `key` and `modRevision` are set. */
  kv: KeyValue;
  prevKv: KeyValue | undefined;
}

/** @internal How far a watch has come. */
export interface WatchPosition {
  /** The ID of the stream on which a node has created the watch, while that stream lasts. */
  stream: number | undefined;
  /** The first revision that is neither delivered nor buffered. */
  next: number;
  /** The revision of the last event that is delivered or buffered, or 0. */
  changed: number;
}

/** @internal */
export type WatchConnections = Failover<WatchLink>;

const BUFFER_BYTES = 4 << 20;
/** Roughly the memory of an event's objects. */
const EVENT_BYTES = 400;
const FILTERS: Record<string, pb.WatchCreateRequest_FilterType[]> = { put: [1], delete: [0] };
const STREAM_OPTIONS = pb.WatchStreamOptions.encode({ requireLeader: true, chunks: true }).finish();
const CLOSED = Symbol("closed");

interface Batch {
  events: WatchEvent[];
  size: number;
}

/** The changes of some keys, in revision order and once each. Leaving a `for await` loop closes it. */
export class Watch implements AsyncIterable<WatchEvent> {
  readonly #channel: Channel;
  readonly #connections: WatchConnections;
  readonly #request: pb.WatchCreateRequest;
  readonly #namespace?: Namespace;
  readonly #stop: AbortController;
  /** The first revision that is neither delivered nor buffered, or 0 until the node has chosen it. */
  #next: number;
  /** The highest revision that a member has reported to this watch. */
  #reached = 0;
  #changed = 0;
  #stream?: number;
  #buffer: Batch[] = [];
  #buffered = 0;
  #consumed = false;
  /** Ends the iteration after the buffered events. */
  #failure?: { error: unknown };
  /** The refusals of the client's key since a node last created the watch. It is absent until one has. */
  #refusals?: Refusals;
  #onCreated?: () => void;
  #onDrained?: () => void;
  #wakeConsumer?: () => void;

  private constructor(
    channel: Channel,
    connections: WatchConnections,
    keys: Keys,
    options: WatchOptions,
    namespace?: Namespace,
  ) {
    checkOptions(options, ["startRevision", "prevKv", "only", ...CALL_OPTIONS]);
    this.#channel = channel;
    this.#connections = connections;
    this.#next = Number(optional("startRevision", options.startRevision));
    const filters = options.only === undefined ? [] : choice("only", options.only, FILTERS);
    const selected = selection(keys);
    this.#namespace = namespace;
    this.#request = pb.WatchCreateRequest.create({
      ...(namespace?.enterWatch(selected) ?? selected),
      filters,
      prevKv: !!options.prevKv,
      fragment: true,
    });
    this.#stop = linkedController(options.signal, channel.cluster.closed);
    onAbort(this.#stop.signal, () => {
      this.#buffer = [];
      this.#wakeConsumer?.();
    });
  }

  /** @internal Resolves once a node has created the watch. */
  static async create(
    channel: Channel,
    connections: WatchConnections,
    keys: Keys,
    options: WatchOptions,
    namespace?: Namespace,
  ): Promise<Watch> {
    const watch = new Watch(channel, connections, keys, options, namespace);
    let deadline: Deadline | undefined;
    try {
      deadline = channel.deadline(options);
      await channel.link(deadline, watch.#request.key.length + watch.#request.rangeEnd.length);
      await deadline.promise<void>((resolve, reject) => {
        watch.#onCreated = resolve;
        watch.#run().catch((error: unknown) => {
          reject(error);
          watch.#failure = { error };
          watch.#wakeConsumer?.();
        });
      });
      return watch;
    } catch (error) {
      watch.close();
      const cause = deadline?.timedOut && !deadline.cause && !connections.current && connections.lastError;
      if (!cause) throw error;
      throw new UnavailableError(Code.DeadlineExceeded, `${messageOf(error)}: ${messageOf(cause)}`, { cause });
    } finally {
      deadline?.clear();
    }
  }

  /** @internal */
  get position(): WatchPosition {
    return { stream: this.#stream, next: this.#next, changed: this.#changed };
  }

  /** Ends the watch. A loop over it ends without an error. */
  close(): void {
    this.#stop.abort(CLOSED);
  }

  /** Closes the watch, for `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    this.close();
    return Promise.resolve();
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<WatchEvent, void, undefined> {
    for await (const events of this.batches()) {
      for (const event of events) {
        await dueTurn();
        if (this.#stop.signal.aborted) break;
        yield event;
      }
    }
  }

  /** The events in arrays that each hold one or more whole revisions. */
  async *batches(): AsyncGenerator<WatchEvent[], void, undefined> {
    if (this.#consumed) throw new TypeError("a watch can be iterated only once");
    this.#consumed = true;
    const { signal } = this.#stop;
    try {
      while (!signal.aborted) {
        const batch = this.#buffer.shift();
        if (batch) {
          this.#buffered -= batch.size;
          if (this.#buffered <= BUFFER_BYTES / 2) this.#onDrained?.();
          await dueTurn();
          if (!signal.aborted) yield batch.events;
        } else if (this.#failure) {
          throw this.#failure.error;
        } else {
          await new Promise<void>((resolve) => (this.#wakeConsumer = resolve));
        }
      }
      if (signal.reason !== CLOSED) throw signal.reason;
    } finally {
      this.close();
    }
  }

  /** Opens one stream after another. Ends only by throwing. */
  async #run(): Promise<void> {
    const { login } = this.#channel;
    const deadline = new Deadline(Infinity, this.#stop.signal);
    // After a pause, the node accepts the watch's own token even if the password has changed.
    let ownToken: string | undefined;
    try {
      for (let failures = 0; ;) {
        const start = this.#next;
        let token = "";
        try {
          token = ownToken ??= await login.obtain(deadline);
          await this.#follow(await this.#connections.connect(deadline), token, deadline);
          while (this.#buffered > BUFFER_BYTES / 2)
            await deadline.promise<void>((resolve) => (this.#onDrained = resolve));
        } catch (error) {
          if (deadline.ended || !this.#survives(error, token)) throw error;
          ownToken = undefined;
          failures = this.#next > start ? 0 : failures + 1;
          await deadline.sleep(backoff(Math.min(failures, 4)));
        }
      }
    } finally {
      deadline.clear();
    }
  }

  /** Whether to open another stream after this error of one that carried `token`. */
  #survives(error: unknown, token: string): boolean {
    if (!isRefusedKey(error) || !this.#refusals) return this.#channel.login.rejected(error, token) || isOutage(error);
    this.#refusals.add(performance.now());
    return !this.#refusals.arePermanent;
  }

  /** Buffers the events of one stream. Resolves when the buffer is full. */
  async #follow(link: WatchLink, token: string, deadline: Deadline): Promise<void> {
    const { connection, progress } = link;
    let checking: AbortController | undefined;
    const createRequest = { ...this.#request, startRevision: BigInt(this.#next) };
    let close: (() => void) | undefined;
    try {
      await deadline.promise<void>((resolve, reject) => {
        const fragments: Batch = { events: [], size: 0 };
        let created = false;
        const exchange: Exchange = {
          method: WATCH,
          kind: Kind.StreamOpen,
          id: this.#channel.cluster.nextId(),
          payload: STREAM_OPTIONS,
          token,
          movable: true,
          receive: (payload) => {
            const response = pb.WatchResponse.decode(payload);
            link.checkId(response.header);
            if (response.created && !response.canceled && revisionOf(response) < this.#reached) {
              checking ??= new AbortController();
              this.#checkHistory(checking.signal).catch(reject);
            }
            // Progress from before the creation is that of an empty stream, and would skip the history.
            created ||= response.created;
            if (response.created && !response.canceled) this.#stream = exchange.id;
            if (response.created) progress.add(exchange, (empty) => this.#accept(empty, 0, fragments));
            if (response.canceled) reject(cancellation(response));
            else if (created) this.#accept(response, payload.length, fragments);
            if (response.canceled || this.#buffered > BUFFER_BYTES) resolve(close?.());
          },
          finish: () => reject(new UnavailableError(Code.Unavailable, "the node closed the watch stream")),
          fail: reject,
        };
        close = () => {
          this.#stream = undefined;
          progress.remove(exchange);
          connection.cancel(exchange);
        };
        connection.start(exchange);
        connection.continue(exchange, Kind.StreamMessage, pb.WatchRequest.encode({ createRequest }).finish());
      });
    } finally {
      close?.();
      checking?.abort();
    }
  }

  /** The member is behind this watch. A linearizable read tells whether it lags, or the cluster has gone back. */
  async #checkHistory(signal: AbortSignal): Promise<void> {
    const reached = this.#reached;
    const { key } = this.#request;
    const probe = rangeRequest(key.length ? key : "\0", { countOnly: true });
    const revision = revisionOf(await persist(signal, () => this.#channel.call(methods.range, probe, { signal })));
    if (revision >= reached) return;
    const message = `the cluster has gone back from revision ${reached} to ${revision}, as after a restore`;
    throw new RefusedError(Code.FailedPrecondition, message);
  }

  #accept(response: pb.WatchResponse, size: number, fragments: Batch): void {
    this.#reached = Math.max(this.#reached, revisionOf(response));
    if (response.created) {
      this.#next ||= revisionOf(response) + 1;
      this.#refusals = new Refusals();
      this.#onCreated?.();
      return;
    }
    for (const { type, kv, prevKv } of response.events) {
      if (!kv) throw new Error("an event without a key");
      this.#reached = Math.max(this.#reached, Number(kv.modRevision));
      this.#namespace?.strip([kv, prevKv]);
      fragments.events.push({ type: type ? "delete" : "put", kv: keyValue(kv), prevKv: prevKv && keyValue(prevKv) });
    }
    fragments.size += size + response.events.length * EVENT_BYTES;
    if (response.fragment) return;
    if (response.events.length) {
      this.#changed = fragments.events[fragments.events.length - 1].kv.modRevision;
      this.#next = this.#changed + 1;
      this.#buffer.push({ ...fragments });
      this.#buffered += fragments.size;
      Object.assign(fragments, { events: [], size: 0 });
      this.#wakeConsumer?.();
    } else if (!fragments.events.length) {
      this.#next = Math.max(this.#next, revisionOf(response) + 1);
    }
  }
}

/** The error of a watch that the node has cancelled. */
function cancellation({ compactRevision, cancelReason }: pb.WatchResponse): KvorumError {
  if (compactRevision) return new CompactedError(Number(compactRevision));
  const status = /^rpc error: code = (\w+) desc = (.*)$/s.exec(cancelReason);
  if (status) return fromWire(Code[status[1] as keyof typeof Code] ?? Code.Unknown, status[2]);
  return new RefusedError(Code.InvalidArgument, cancelReason || "the node cancelled the watch");
}
