/**
 * Decides whether a client is connected: docs/internals/protocol.md, "Connection state".
 *
 * A proof is a response that needs a quorum. The application's own calls provide them. Otherwise the client sends a
 * check. Time is counted in beats, so that a blocked event loop is not held against the cluster.
 */
import { ignore } from "../deadline";
import { Code, type KvorumError, messageOf, UnavailableError } from "../errors";
import * as pb from "../generated/etcd";
import { EMPTY } from "../keys";
import type { Cluster, Link } from "./cluster";
import type { Exchange } from "./connection";
import { ConnectionState } from "./connection-state";
import type { Failover } from "./failover";
import { type Method, methods } from "./methods";
import { Kind } from "./wire";

const BEAT_MILLISECONDS = 1000;
/** All clients beat at multiples of this time of the wall clock, so that a member can serve their checks in groups. */
const GRID_MILLISECONDS = 250;
/** The beats without a proof after which a check is sent. Also the beats from one search for a member to the next. */
const CHECK_BEATS = 2;
/** The beats after which a member that has not passed a check is left. An election takes less. */
const OVERDUE_BEATS = 3;
const SILENT_BEATS = CHECK_BEATS + OVERDUE_BEATS;
/** A check waits behind a large request, which gets another beat for so many bytes. */
const BYTES_PER_BEAT = 32 << 10;
const NO_QUORUM = "no response that needs a quorum";

/** The checks of a link that have had no success yet. */
interface Checks {
  link: Link;
  beats: number;
  inFlight?: Exchange;
}

function needsQuorum(method: Method<unknown, unknown>, request: Uint8Array): boolean {
  if (method === methods.range) return !pb.RangeRequest.decode(request).serializable;
  return method.resend === "in-session";
}

export class Health {
  readonly state = new ConnectionState();
  #timer?: NodeJS.Timeout;
  #isStopped = false;
  #silentBeats = 0;
  /** The link of the last proof, while the client is connected. */
  #proven?: Link;
  #checks?: Checks;
  #cause = "";

  /**
   * @param calls The connection for calls.
   * @param spare Used while the calls have no connection. Its dials and failures do not delay the next call.
   */
  constructor(
    private readonly cluster: Cluster,
    private readonly calls: Failover<Link>,
    private readonly spare: Failover<Link>,
  ) {}

  /** Starts the beats, unless they have been started. Returns whether it did. */
  start(): boolean {
    if (this.#timer || this.#isStopped) return false;
    this.#scheduleBeat();
    return true;
  }

  /** The state. Unless a call has done so, the client begins to connect. */
  ask(): ConnectionState {
    if (this.start()) this.#search();
    return this.state;
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#timer);
    this.state.close();
  }

  /** Takes the success of a call as a proof, if it has needed a quorum. */
  succeeded(link: Link, method: Method<unknown, unknown>, request: Uint8Array): void {
    if ((this.#silentBeats || link !== this.#proven) && needsQuorum(method, request)) this.#prove(link);
  }

  /** Reports the failure of a connection if the state rests on that one, and looks for another member at once. */
  failed(error: KvorumError): void {
    const link = this.#proven;
    if (!link || link.connection.usable) return;
    this.#proven = this.calls.current; // It may have replaced the spare connection.
    if (this.#proven) return;
    this.#cause = error.message;
    this.state.lose(error.message.replace(`lost the connection to ${link.connection.name}: `, ""));
    queueMicrotask(() => this.#search());
  }

  get #link(): Link | undefined {
    return this.calls.current ?? this.spare.current;
  }

  #scheduleBeat(): void {
    const now = Date.now();
    const next = Math.round((now + BEAT_MILLISECONDS) / GRID_MILLISECONDS) * GRID_MILLISECONDS;
    this.#timer = setTimeout(() => this.#beat(), next - now).unref();
  }

  #beat(): void {
    this.#scheduleBeat();
    this.#silentBeats++;
    if (this.calls.current) this.spare.current?.connection.close("the calls have a connection");
    if (this.#checks) this.#leaveIfOverdue(this.#checks);
    if (this.#silentBeats >= SILENT_BEATS && !this.#isTransferring()) {
      this.#proven = undefined;
      this.state.lose(this.#cause || messageOf(this.calls.lastError ?? this.spare.lastError ?? "no response"));
    }
    if (this.#silentBeats < CHECK_BEATS && this.state.isConnected) return;
    if (this.#link) this.#check(this.#link);
    else if (this.#silentBeats % CHECK_BEATS === 0 && !this.calls.isDialing) this.#search();
  }

  /** Whether a large request or response on a slow link explains the silence. */
  #isTransferring(): boolean {
    const connection = this.#link?.connection;
    if (!connection) return false;
    const extraBeats = Math.floor(connection.largestRequestBytes / BYTES_PER_BEAT);
    return connection.isReceiving || this.#silentBeats < SILENT_BEATS + extraBeats;
  }

  /** Calls in flight may be what delays the check, and have their own limits. */
  #leaveIfOverdue(checks: Checks): void {
    const { connection } = checks.link;
    checks.beats++;
    if (checks.beats >= OVERDUE_BEATS && connection.load <= (checks.inFlight ? 1 : 0)) {
      this.#checks = undefined;
      connection.abandon(new UnavailableError(Code.Unavailable, NO_QUORUM));
    }
  }

  /** Dials for one beat, and checks the member that accepts. A failure is kept in `spare.lastError`. */
  #search(): void {
    if (this.#isStopped) return;
    const found = this.cluster.within(BEAT_MILLISECONDS, (limit) => this.spare.connect(limit));
    found.then((link) => this.#check(link), ignore);
  }

  /** Sends a linearizable read that needs no login, unless one is in flight. */
  #check(link: Link): void {
    const { connection } = link;
    if (this.#checks?.link !== link) {
      this.#checks = { link, beats: 0 };
      this.#cause = this.state.isConnected ? NO_QUORUM : `${connection.name}: ${NO_QUORUM}`;
    }
    const checks = this.#checks;
    if (checks.inFlight) return;
    checks.inFlight = {
      method: methods.authStatus.number,
      kind: Kind.Call,
      id: this.cluster.nextId(),
      payload: EMPTY,
      token: "",
      movable: true,
      receive: () => this.#prove(link),
      fail: (error) => {
        checks.inFlight = undefined;
        if (checks === this.#checks) this.#cause = error.message;
      },
    };
    connection.start(checks.inFlight);
  }

  #prove(link: Link): void {
    const { connection, hello } = link;
    if (!connection.usable) return;
    this.#silentBeats = 0;
    this.#proven = link;
    this.#checks = undefined;
    this.#cause = "";
    this.state.gain(hello.name ? `${hello.name} at ${connection.name}` : connection.name);
  }
}
