/** One connection to a node: it batches outgoing records and routes incoming ones to their calls and streams. */
import { setImmediate as nextTurn } from "node:timers/promises";
import { AmbiguousError, Code, fromWire, isTransient, type KvorumError, messageOf, UnavailableError } from "../errors";
import { EMPTY } from "../keys";
import type { Session } from "./session";
import type { Socket } from "./socket";
import { encodeBatch, FrameReader, HEADER_BYTES, Kind, type WireRecord } from "./wire";

const BATCH_BYTES = 1 << 20;
const BATCH_RECORDS = 1024;
const STALL_MILLISECONDS = 500;
const TOKEN_SLOT = 1;

export interface Outgoing {
  method: number;
  kind: Kind;
  id: number;
  payload: Uint8Array;
  /** The auth token, or "" for none. */
  token: string;
  /** The session of a write, or null for a write without one. */
  session?: Session | null;
  /** Set when the record is handed to ZeroMQ. */
  sent?: boolean;
}

/** A call or stream, which starts with this record. */
export interface Exchange extends Outgoing {
  /** Whether its owner can continue on another connection without knowing the outcome on this one. */
  movable: boolean;
  /** Whether it is a read that the node can drop. A stream can always be closed. */
  cancellable?: boolean;
  /** An exception counts as a protocol violation. */
  receive(payload: Uint8Array): void;
  /** The regular end of a stream. */
  finish?(): void;
  /** `recorded` tells that the error is the result that a session has stored. */
  fail(error: KvorumError, recorded: boolean): void;
}

export class Connection {
  /** Whether to start new exchanges here. */
  usable = true;
  /** Called once if the connection ends (`wasLost`) or its member fails. */
  onFailure?: (error: KvorumError, wasLost: boolean) => void;
  readonly #dealer;
  readonly #exchanges = new Map<number, Exchange>();
  readonly #reader = new FrameReader();
  #queue: Outgoing[] = [];
  #sending = false;
  #token = "";
  #waitingSince = 0;

  constructor(
    socket: Socket,
    readonly name: string,
    private readonly onClose: () => void,
  ) {
    this.#dealer = socket.dealer;
    this.#receive().catch((error) => this.close(messageOf(error)));
    void socket.ended.then(async (reason) => {
      while (!this.#dealer.closed && this.#dealer.readable) await nextTurn();
      await nextTurn();
      this.close(reason.message);
    });
  }

  /** Whether the node has left all requests unanswered for a while. */
  get stalled(): boolean {
    return this.#waitingSince > 0 && performance.now() - this.#waitingSince >= STALL_MILLISECONDS;
  }

  /** The number of calls and streams in flight. */
  get load(): number {
    return this.#exchanges.size;
  }

  /** Whether a large response has arrived in part. */
  get isReceiving(): boolean {
    return this.#reader.isIncomplete;
  }

  /** The size of the largest request in flight. */
  get largestRequestBytes(): number {
    return this.#exchanges.values().reduce((largest, { payload }) => Math.max(largest, payload.length), 0);
  }

  start(exchange: Exchange): void {
    if (this.#dealer.closed) return exchange.fail(this.#lost(exchange, "it was closed"), false);
    this.#exchanges.set(exchange.id, exchange);
    this.#send(exchange);
  }

  /** Sends a further record of a stream. */
  continue({ method, id, token }: Exchange, kind: Kind, payload: Uint8Array = EMPTY): void {
    this.#send({ method, kind, id, payload, token });
  }

  /** Forgets an exchange, unless it has ended. A call that is still queued is not sent, and the node drops a read. */
  cancel(exchange: Exchange): void {
    if (this.#exchanges.get(exchange.id) !== exchange) return;
    if (exchange.kind === Kind.StreamOpen || (exchange.sent && exchange.cancellable))
      this.continue(exchange, Kind.StreamClose);
    this.#remove(exchange);
  }

  /** Gives up on the member. Writes that cannot be resent keep waiting for their responses. */
  abandon(error: KvorumError): void {
    this.#retire(error);
    for (const exchange of this.#exchanges.values()) {
      if (exchange.sent && !exchange.movable) continue;
      this.cancel(exchange);
      exchange.fail(this.#lost(exchange, error.message), false);
    }
  }

  close(reason: string): void {
    if (this.#dealer.closed) return;
    this.#dealer.close();
    this.onClose();
    this.#retire(new UnavailableError(Code.Unavailable, `lost the connection to ${this.name}: ${reason}`));
    const exchanges = [...this.#exchanges.values()];
    this.#exchanges.clear();
    for (const exchange of exchanges) exchange.fail(this.#lost(exchange, reason), false);
  }

  #lost(exchange: Exchange, reason: string): KvorumError {
    const message = `lost the connection to ${this.name}: ${reason}`;
    return new (exchange.sent ? AmbiguousError : UnavailableError)(Code.Unavailable, message);
  }

  #retire(error: KvorumError): void {
    if (!this.usable) return;
    this.usable = false;
    this.onFailure?.(error, this.#dealer.closed);
    this.#closeIfDrained();
  }

  #remove(exchange: Exchange): void {
    this.#exchanges.delete(exchange.id);
    this.#closeIfDrained();
  }

  #closeIfDrained(): void {
    if (!this.usable && this.#exchanges.size === 0) this.close("it was retired");
  }

  #send(record: Outgoing): void {
    this.#queue.push(record);
    if (this.#sending) return;
    this.#sending = true;
    this.#flush().catch((error) => this.close(messageOf(error)));
  }

  async #flush(): Promise<void> {
    await nextTurn();
    while (this.#queue.length && !this.#dealer.closed) {
      const records = this.#nextBatch();
      if (records.length) await this.#dealer.send(encodeBatch(records));
    }
    this.#sending = false;
  }

  /** Takes records from the queue, and adds the token and session records that they need. */
  #nextBatch(): WireRecord[] {
    const records: WireRecord[] = [];
    let session: Session | null = null;
    let size = 0;
    let taken = 0;
    for (const record of this.#queue) {
      const { method, kind, id, payload, token } = record;
      size += HEADER_BYTES + payload.length;
      if (records.length && (size > BATCH_BYTES || records.length >= BATCH_RECORDS)) break;
      taken++;
      if (kind === Kind.Call) {
        if (this.#exchanges.get(id) !== record) continue;
        this.#waitingSince ||= performance.now();
      }
      if (token && token !== this.#token) {
        this.#token = token;
        records.push({ method: 0, kind: Kind.Token, status: 0, id: TOKEN_SLOT, payload: Buffer.from(token) });
      }
      if (record.session !== undefined && record.session !== session) {
        session = record.session;
        records.push({
          method: 0,
          kind: Kind.Session,
          status: 0,
          id: session?.acknowledgement ?? 0,
          payload: session?.secret ?? EMPTY,
        });
      }
      records.push({ method, kind, status: token ? TOKEN_SLOT : 0, id, payload });
      record.sent = true;
    }
    this.#queue.splice(0, taken);
    return records;
  }

  async #receive(): Promise<void> {
    for await (const frames of this.#dealer) {
      try {
        if (frames.length !== 1) throw new Error("a message with several frames");
        if (frames[0].length) this.#waitingSince = 0;
        let failure: KvorumError | undefined;
        for (const record of this.#reader.read(frames[0])) failure = this.#dispatch(record) ?? failure;
        if (failure) this.abandon(failure);
      } catch (error) {
        this.close(`protocol violation: ${messageOf(error)}`);
      }
    }
  }

  /** Returns the record's error if it shows that the member cannot serve requests. */
  #dispatch({ method, kind, status, id, payload }: WireRecord): KvorumError | undefined {
    const error = status ? fromWire(status, Buffer.from(payload).toString()) : undefined;
    const isReply = kind === Kind.Reply || (kind === Kind.RecordedError && error !== undefined);
    if (!isReply && kind !== Kind.StreamMessage && kind !== Kind.StreamClose)
      throw new Error(`a record of kind ${kind}`);
    if (id === 0) {
      if (error) throw new Error(`the node rejected a batch: ${error.message}`);
      this.#retire(new UnavailableError(Code.Unavailable, `${this.name} is shutting down`));
      return;
    }
    const exchange = this.#exchanges.get(id);
    if (exchange) {
      if (method !== exchange.method) throw new Error(`a response of method ${method} to method ${exchange.method}`);
      // A node rejects a stream that it does not know with a reply.
      if (isReply !== (exchange.kind === Kind.Call) && !(isReply && error))
        throw new Error(`a response of kind ${kind}`);
      if (error) exchange.fail(error, kind === Kind.RecordedError);
      else if (kind === Kind.StreamClose) exchange.finish?.();
      else exchange.receive(payload);
      if (error || kind !== Kind.StreamMessage) this.#remove(exchange);
    }
    return error?.code === Code.Unavailable && isTransient(error) ? error : undefined;
  }
}
