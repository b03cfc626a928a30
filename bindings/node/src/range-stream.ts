/** Reads a range of any size in parts, at one revision. */
import { type CallOptions, retryBackoff } from "./deadline";
import { isTransient } from "./errors";
import { dueTurn } from "./event-loop";
import * as pb from "./generated/etcd";
import type { Namespace } from "./namespace";
import { keyValue, type KeyValue } from "./results";
import type { Channel } from "./transport/channel";
import type { Connection, Exchange } from "./transport/connection";
import { RANGE_STREAM } from "./transport/methods";
import { Kind } from "./transport/wire";

const WINDOW_PARTS = 4;

/** The pairs of a range in key order. After a failover, it continues behind the last key. */
export class RangeStream implements AsyncIterable<KeyValue> {
  /** The revision of all pairs. */
  readonly revision: number;
  readonly #channel: Channel;
  readonly #request: pb.RangeRequest;
  readonly #options: CallOptions;
  readonly #namespace?: Namespace;

  /** @internal */
  constructor(channel: Channel, request: pb.RangeRequest, options: CallOptions, namespace?: Namespace) {
    this.revision = Number(request.revision);
    this.#channel = channel;
    this.#request = request;
    this.#namespace = namespace;
    this.#options = options;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<KeyValue, void, undefined> {
    const request = { ...this.#request };
    const reader = new PartReader(this.#channel, request);
    try {
      for (let kvs; (kvs = await reader.next(this.#options));) {
        for (const kv of kvs) {
          request.key = Buffer.concat([kv.key, Buffer.of(0)]);
          await dueTurn();
          this.#options.signal?.throwIfAborted();
          this.#namespace?.strip([kv]);
          yield keyValue(kv);
          if (!request.rangeEnd.length || (request.limit && --request.limit === 0n)) return;
        }
      }
    } finally {
      reader.close();
    }
  }
}

interface Stream {
  connection: Connection;
  exchange: Exchange;
  parts: pb.KeyValue[][];
  finished: boolean;
  error?: Error;
  wake?: () => void;
}

/** Opens streams for `request`, which its owner keeps at the part of the range that remains. */
class PartReader {
  #stream?: Stream;

  constructor(
    private readonly channel: Channel,
    private readonly request: pb.RangeRequest,
  ) {}

  /** The next part, or undefined at the end. */
  async next(options: CallOptions): Promise<pb.KeyValue[] | undefined> {
    const { channel } = this;
    const deadline = channel.deadline(options);
    try {
      for (let failures = 0; ;) {
        deadline.check();
        if (!this.#stream) {
          const payload = pb.RangeRequest.encode(this.request).finish();
          const token = await channel.login.obtain(deadline);
          this.#stream = this.#open((await channel.link(deadline, payload.length)).connection, payload, token);
        }
        const stream = this.#stream;
        const { error } = stream;
        if (stream.parts.length) {
          if (!stream.finished && !error) stream.connection.continue(stream.exchange, Kind.StreamResume, credit(1));
          return stream.parts.shift();
        } else if (stream.finished) {
          return undefined;
        } else if (!error) {
          await deadline.promise<void>((resolve) => (stream.wake = resolve));
        } else if (channel.login.rejected(error, stream.exchange.token) || isTransient(error)) {
          this.close();
          deadline.cause = error;
          await deadline.sleep(retryBackoff(++failures));
        } else {
          throw error;
        }
      }
    } finally {
      deadline.clear();
    }
  }

  close(): void {
    this.#stream?.connection.cancel(this.#stream.exchange);
    this.#stream = undefined;
  }

  #open(connection: Connection, payload: Uint8Array, token: string): Stream {
    const exchange: Exchange = {
      method: RANGE_STREAM,
      kind: Kind.StreamOpen,
      id: this.channel.cluster.nextId(),
      payload,
      token,
      movable: true,
      receive(part) {
        stream.parts.push(pb.RangeStreamResponse.decode(part).rangeResponse?.kvs ?? []);
        stream.wake?.();
      },
      finish() {
        stream.finished = true;
        stream.wake?.();
      },
      fail(error) {
        stream.error = error;
        stream.wake?.();
      },
    };
    const stream: Stream = { connection, exchange, parts: [], finished: false };
    connection.start(exchange);
    connection.continue(exchange, Kind.StreamResume, credit(WINDOW_PARTS));
    return stream;
  }
}

function credit(parts: number): Buffer {
  const payload = Buffer.alloc(4);
  payload.writeUInt32LE(parts);
  return payload;
}
