/**
 * A DEALER without CURVE on Node's own sockets (ZMTP 3.1, https://rfc.zeromq.org/spec/37/), for worker threads.
 * zeromq.js aborts the process if a worker ends while one of its reads is pending (zeromq.js#411).
 */
import { connect, type Socket } from "node:net";

const GREETING_BYTES = 64;
const MECHANISM_AT = 12;
const [MORE, LONG, COMMAND] = [1, 2, 4];
const HEARTBEAT_MILLISECONDS = 500;
/** Heartbeats are counted instead of timed, so that a blocked event loop is not held against the node. */
const SILENT_HEARTBEATS_MAX = 4;
/** With a time to live of 10 s. */
const PING = Buffer.from("\x04PING\x00\x64", "latin1");
const PONG = Buffer.from("\x04PONG", "latin1");
const READY = Buffer.from("\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER", "latin1");

export class PlainDealer {
  closed = false;
  readonly #socket: Socket;
  readonly #heartbeat = setInterval(() => this.#beat(), HEARTBEAT_MILLISECONDS).unref();
  #silentHeartbeats = 0;
  #ready = false;
  /** The bytes that are not parsed yet. They are joined only when `#wanted` have arrived. */
  #input: Buffer[] = [];
  #inputBytes = 0;
  #wanted = GREETING_BYTES;
  #greeted = false;
  #frames: Buffer[] = [];
  #messages: Buffer[][] = [];
  #wake?: () => void;

  constructor(
    host: string,
    port: number,
    private readonly onHandshake: () => void,
    onEnd: (reason: Error) => void,
  ) {
    const greeting = Buffer.alloc(GREETING_BYTES);
    greeting.write("\xff\0\0\0\0\0\0\0\0\x7f\x03\x01NULL", "latin1");
    this.#socket = connect({ host, port, noDelay: true })
      .on("data", (data: Buffer) => this.#read(data))
      .on("error", onEnd)
      .on("close", () => onEnd(new Error("the connection ended")));
    this.#socket.write(greeting);
  }

  get readable(): boolean {
    return this.#messages.length > 0;
  }

  /** Resolves when the kernel has the message, or the connection has ended. */
  send(message: Uint8Array): Promise<void> {
    return new Promise((resolve) => this.#write(0, message, () => resolve()));
  }

  close(): void {
    this.closed = true;
    clearInterval(this.#heartbeat);
    this.#socket.destroy();
    this.#wake?.();
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Buffer[]> {
    while (!this.closed) {
      const message = this.#messages.shift();
      if (message) yield message;
      else await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }

  #write(flags: number, body: Uint8Array, done?: () => void): void {
    const long = body.length > 255;
    const head = Buffer.alloc(long ? 9 : 2);
    head[0] = long ? flags | LONG : flags;
    if (long) head.writeBigUInt64BE(BigInt(body.length), 1);
    else head[1] = body.length;
    this.#socket.write(Buffer.concat([head, body]), done);
  }

  #beat(): void {
    if (!this.#ready) return;
    if (this.#silentHeartbeats++ < SILENT_HEARTBEATS_MAX) this.#write(COMMAND, PING);
    else this.#socket.destroy(new Error("the node is silent"));
  }

  #read(data: Buffer): void {
    this.#silentHeartbeats = 0;
    this.#input.push(data);
    this.#inputBytes += data.length;
    if (this.#inputBytes < this.#wanted) return;
    let rest = Buffer.concat(this.#input);
    while (rest.length >= this.#wanted && !this.#socket.destroyed) {
      rest = rest.subarray(this.#greeted ? this.#readFrame(rest) : this.#readGreeting(rest));
    }
    [this.#input, this.#inputBytes] = [[rest], rest.length];
    this.#wake?.();
  }

  /** Returns the number of bytes that it has consumed, as `#readFrame` does. */
  #readGreeting(input: Buffer): number {
    const mechanism = input.toString("latin1", MECHANISM_AT, MECHANISM_AT + 5);
    if (input[0] === 0xff && mechanism === "NULL\0") this.#write(COMMAND, READY);
    else this.#failHandshake();
    [this.#greeted, this.#wanted] = [true, 2];
    return GREETING_BYTES;
  }

  #readFrame(input: Buffer): number {
    const flags = input[0];
    const start = flags & LONG ? 9 : 2;
    const end = input.length < start ? start : start + (flags & LONG ? Number(input.readBigUInt64BE(1)) : input[1]);
    this.#wanted = input.length < end ? end : 2;
    if (input.length < end) return 0;
    const body = input.subarray(start, end);
    if (!this.#ready) {
      this.#ready = (flags & COMMAND) !== 0 && body.subarray(0, 6).equals(READY.subarray(0, 6));
      if (this.#ready) this.onHandshake();
      else this.#failHandshake();
    } else if (!(flags & COMMAND)) {
      this.#frames.push(body);
      if (!(flags & MORE)) this.#messages.push(this.#frames.splice(0));
    } else if (body.subarray(0, 5).equals(PING.subarray(0, 5))) {
      this.#write(COMMAND, Buffer.concat([PONG, body.subarray(PING.length)]));
    }
    return end;
  }

  #failHandshake(): void {
    this.#socket.destroy(new Error("the handshake failed; check the port and the CURVE keys"));
  }
}
