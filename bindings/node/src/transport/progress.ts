/** Requests progress for the watches of one connection, which keeps their resume points ahead of compactions. */
import * as pb from "../generated/etcd";
import { EMPTY } from "../keys";
import type { Connection, Exchange } from "./connection";
import { WATCH } from "./methods";
import { Kind } from "./wire";

const PROGRESS_MILLISECONDS = 1500;
const request = (allStreams: boolean) => pb.WatchRequest.encode({ progressRequest: { allStreams } }).finish();

export class Progress {
  /** The streams whose watches are created, each with the function that takes its progress. */
  readonly #streams = new Map<Exchange, (response: pb.WatchResponse) => void>();
  #timer?: NodeJS.Timeout;
  #pending = false;

  constructor(
    private readonly connection: Connection,
    private readonly nextId: () => number,
  ) {}

  add(stream: Exchange, accept: (response: pb.WatchResponse) => void): void {
    this.#streams.set(stream, accept);
    this.#timer ??= setInterval(() => this.#requestForAll(), PROGRESS_MILLISECONDS);
  }

  remove(stream: Exchange): void {
    this.#streams.delete(stream);
    if (this.#streams.size) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #requestForAll(): void {
    if (this.#pending) return;
    this.#pending = true;
    const streams = [...this.#streams.keys()];
    const probe: Exchange = {
      method: WATCH,
      kind: Kind.StreamOpen,
      id: this.nextId(),
      payload: EMPTY,
      token: streams[streams.length - 1].token,
      movable: true,
      receive: (payload) => {
        this.connection.cancel(probe);
        this.#reported(streams, pb.WatchResponse.decode(payload));
      },
      finish: () => this.#reported(streams),
      fail: () => this.#reported(streams),
    };
    this.connection.start(probe);
    this.connection.continue(probe, Kind.StreamMessage, request(true));
  }

  /** The streams that the response does not cover get requests of their own. An older node covers none. */
  #reported(streams: Exchange[], response?: pb.WatchResponse): void {
    this.#pending = false;
    const leftOut = new Set(response?.allStreams?.exceptStreams.map(Number));
    for (const stream of streams) {
      const accept = this.#streams.get(stream);
      if (!accept) continue;
      if (response?.allStreams && !leftOut.has(stream.id)) accept(response);
      else this.connection.continue(stream, Kind.StreamMessage, request(false));
    }
  }
}
