/** Makes calls, and decides after each failed attempt whether to resend: the table in docs/internals/protocol.md. */
import { type CallOptions, Deadline, ignore, onAbort, retryBackoff, shared } from "../deadline";
import {
  AmbiguousError,
  type ClosedError,
  Code,
  hasText,
  isFromNode,
  isOutage,
  isTransient,
  KvorumError,
  messageOf,
  RefusedError,
  Text,
  UnavailableError,
} from "../errors";
import type * as pb from "../generated/etcd";
import type { Cluster, Link } from "./cluster";
import type { Exchange } from "./connection";
import { Failover } from "./failover";
import { Health } from "./health";
import { Login } from "./login";
import { type Method, methods } from "./methods";
import { type Session, Sessions } from "./session";
import { Kind } from "./wire";

const DISCOVERY_MILLISECONDS = 30_000;
const DISCOVERY_TIMEOUT_MILLISECONDS = 10_000;
/** A member serves these without a leader. */
const LOCAL_METHODS = [methods.hello.number, methods.status.number, methods.memberList.number];
/** Needs a leader, but no login. */
const LOGIN_PROBE = { ...methods.authStatus };
/** The share of a timeout that passes before a waiting login is probed. The probe has the rest. */
const PROBE_SHARE = 0.1;
const OWN_CALL_ROUND_TRIPS = 3;
const SESSION_CLOSE_MILLISECONDS = 500;

export interface ChannelOptions {
  timeout: number;
  exactlyOnce: boolean;
  credentials?: { name: string; password: string };
}

/** The state of a call across its attempts. */
interface Call {
  id: number;
  token: string;
  session?: Session;
  /** Whether an attempt of a write may have been applied. */
  inDoubt: boolean;
  /** Whether the last error is the write's result. */
  recorded: boolean;
  /** The error with which a node has responded to the last attempt. */
  rejection?: KvorumError;
  /** The attempts that a node has refused. The first is no result yet: it asks for a new token or session. */
  refusals: number;
}

/** A channel, or a view of it under a namespace. */
export type Caller = Pick<Channel, "call">;

const probeDelay = (timeout: number) => Math.min(timeout * PROBE_SHARE, 5000);
const noResponse = () => new UnavailableError(Code.Unavailable, "the node does not respond");

/**
 * The node's error that a call reports if its deadline passes before the next attempt. It is never an ambiguous one, so
 * that a read in an outage is unavailable wherever the deadline falls.
 */
function lastRejection({ rejection, inDoubt, refusals }: Call): KvorumError | undefined {
  if (inDoubt || rejection instanceof AmbiguousError) return undefined;
  if (!(rejection instanceof RefusedError)) return rejection;
  if (refusals === 1) return undefined;
  return hasText(rejection, Text.noSession) ? new UnavailableError(Code.Unavailable, Text.noSession) : rejection;
}

/** The error of a write in doubt whose last attempt has ended with `error`, which suggests that it was not applied. */
function ambiguous(error: unknown): AmbiguousError {
  const options = { cause: error };
  if (!(error instanceof KvorumError)) return new AmbiguousError(Code.Cancelled, messageOf(error), options);
  if (error.code === Code.DeadlineExceeded) return new AmbiguousError(error.code, error.message, options);
  if (hasText(error, Text.noSession)) return new AmbiguousError(Code.Aborted, Text.notKept, options);
  const text = `kvorum: the write may have been applied, and its retry failed: ${error.message}`;
  return new AmbiguousError(Code.Unavailable, text, options);
}

export class Channel {
  readonly login: Login;
  /** The client's connection state, which is that of its main channel. */
  readonly health: Health;
  readonly #isMain: boolean;
  readonly #links: Failover<Link>;
  /** For refreshes and checks while the calls have no connection. Its dials and failures must not delay a call. */
  readonly #refreshLinks: Failover<Link>;
  #closing?: ClosedError;
  readonly #sessions = new Sessions(async () => (await this.call(methods.sessionOpen, {}, this.#ownOptions())).session);

  /** @param main The channel whose token this one borrows, and which refreshes the list of members for both. */
  constructor(
    readonly cluster: Cluster,
    readonly options: ChannelOptions,
    main?: Channel,
  ) {
    const { credentials } = options;
    this.#links = new Failover(cluster, (target, limit) => cluster.link(target, limit));
    this.#refreshLinks = new Failover(cluster, (target, limit) => cluster.link(target, limit));
    this.health = main?.health ?? new Health(cluster, this.#links, this.#refreshLinks);
    this.#isMain = !main;
    this.#links.onFailure = (name, error) => {
      this.#refreshLinks.avoid(name, error);
      this.#refreshLinks.follow(this.#links);
      this.health.failed(error);
    };
    this.#refreshLinks.onFailure = (_, error) => this.health.failed(error);
    const probeInterval = Math.max(probeDelay(options.timeout), 50);
    let borrowed: string | undefined;
    this.login = new Login(
      credentials &&
        (async (timeout) => {
          if (main?.login.token && main.login.token !== borrowed) return (borrowed = main.login.token);
          const probes = setInterval(() => void this.#leaveIfLoginHangs(), probeInterval).unref();
          const login = this.call(methods.authenticate, credentials, { timeout });
          const { token } = await login.finally(() => clearInterval(probes));
          if (this.#links.current) await this.#greet(token, this.#ownOptions().timeout).catch(ignore);
          return token;
        }),
    );
    if (main || !cluster.discover) return;
    // After a failure the old list stays, until the next refresh.
    const timer = setInterval(() => void this.#refreshMembers().catch(ignore), DISCOVERY_MILLISECONDS).unref();
    onAbort(cluster.closed, () => clearInterval(timer));
  }

  /** Why the channel has no connection, or undefined. */
  get obstacle(): unknown {
    return this.#links.current ? undefined : this.#links.lastError;
  }

  /** Starts to connect. If that fails, the next call tries again and reports the cause. */
  prepare(): void {
    if (this.#links.current) return;
    this.cluster.within(this.options.timeout, (deadline) => this.#links.connect(deadline)).catch(ignore);
  }

  deadline({ timeout = this.options.timeout, signal }: CallOptions): Deadline {
    if (this.#closing) throw this.#closing;
    return new Deadline(timeout, this.cluster.closed, signal);
  }

  /** The connection for a request of this size. A node would close it if the request were far too large. */
  async link(deadline: Deadline, requestBytes: number): Promise<Link> {
    this.health.start();
    const link = this.#links.current ?? (await this.#links.connect(deadline));
    const limit = link.hello.requestBytesMax;
    if (limit && requestBytes > limit) throw new RefusedError(Code.InvalidArgument, Text.tooLarge);
    return link;
  }

  async call<Request, Response>(
    method: Method<Request, Response>,
    request: Request,
    options: CallOptions = {},
  ): Promise<Response> {
    const payload = method.request.encode(request).finish();
    const deadline = this.deadline(options);
    const call: Call = { id: 0, token: "", inDoubt: false, recorded: false, refusals: 0 };
    try {
      for (let failures = 1; ; failures++) {
        try {
          const response = await this.#attempt(method, payload, call, deadline);
          if (!LOCAL_METHODS.includes(method.number)) this.#links.handshakeLimit.recovered();
          return response;
        } catch (error) {
          deadline.check();
          if (!this.#prepareResend(method, call, error)) throw error;
          deadline.cause = error;
          await deadline.sleep(retryBackoff(failures));
        }
      }
    } catch (error) {
      // A slow login would never end if each call that waits for it restarted it at another member.
      const awaitsLogin = this.login.token === undefined && method.number !== methods.authenticate.number;
      if (deadline.timedOut && !awaitsLogin) this.#leaveIfUseless();
      throw this.#classify(call, (deadline.timedOut && lastRejection(call)) || error, options.signal);
    } finally {
      deadline.clear();
      call.session?.pending.delete(call.id);
    }
  }

  /** Moves the calls away from a member, where they would wait for its request timeout. */
  avoid(name: string, error: KvorumError): void {
    this.#links.avoid(name, error);
    this.#refreshLinks.avoid(name, error);
  }

  /** Rejects new calls with `reason`, and frees the session if that is quick. Otherwise it expires. */
  async close(reason: ClosedError): Promise<void> {
    const session = this.#sessions.current;
    const freed =
      session && !session.pending.size && this.#links.current
        ? this.call(methods.sessionClose, { session: session.secret }, { timeout: SESSION_CLOSE_MILLISECONDS })
        : undefined;
    this.#closing = reason;
    await freed?.catch(ignore);
  }

  async #attempt<Response>(
    method: Method<unknown, Response>,
    payload: Uint8Array,
    call: Call,
    deadline: Deadline,
  ): Promise<Response> {
    const isAnonymous = method.number === methods.authenticate.number || Object.is(method, LOGIN_PROBE);
    call.token = isAnonymous ? "" : (this.login.token ?? (await this.#awaitLogin(deadline)));
    let link = await this.link(deadline, payload.length);
    const inSession = method.resend === "in-session" && this.options.exactlyOnce;
    if (inSession && !call.inDoubt && link.hello.sessions && this.#sessions.due) {
      await this.#sessions.open(deadline);
      link = await this.link(deadline, payload.length);
    }
    if (!call.inDoubt) {
      // No earlier attempt has had an effect, so this one starts as a new request.
      call.session?.pending.delete(call.id);
      call.id = this.cluster.nextId();
      call.session = inSession && link.hello.sessions ? this.#sessions.current : undefined;
      call.session?.pending.add(call.id);
    } else if (!link.hello.sessions) {
      const error = new UnavailableError(Code.Unavailable, `${link.connection.name} does not support sessions`);
      link.connection.abandon(error);
      throw error;
    }

    const { connection } = link;
    const began = performance.now();
    let exchange: Exchange | undefined;
    let failure: KvorumError | undefined;
    call.rejection = undefined;
    call.recorded = false;
    try {
      return await deadline.promise<Response>((resolve, reject) => {
        exchange = {
          method: method.number,
          kind: Kind.Call,
          id: call.id,
          payload,
          token: call.token,
          session: method.resend === "in-session" ? (call.session ?? null) : undefined,
          sent: false,
          movable: method.resend === "always" || call.session !== undefined,
          cancellable: method.resend === "always" && link.hello.cancellation,
          receive: (response) => {
            link.roundTripMilliseconds = Math.min(link.roundTripMilliseconds, performance.now() - began);
            resolve(method.response.decode(response));
            if (this.#isMain) this.health.succeeded(link, method, payload);
          },
          fail: (error, recorded) => {
            call.recorded = recorded;
            if (isFromNode(error)) call.rejection = error;
            if (error instanceof RefusedError) call.refusals++;
            reject((failure = error));
          },
        };
        connection.start(exchange);
      });
    } catch (error) {
      if (exchange) connection.cancel(exchange);
      const unknown = failure ? failure instanceof AmbiguousError : exchange?.sent;
      if (call.recorded) call.inDoubt = false;
      else if (unknown && method.resend !== "always") call.inDoubt = true;
      throw error;
    }
  }

  /** Waits for the token. A call that times out leaves the member if that has not responded to a probe either. */
  async #awaitLogin(deadline: Deadline): Promise<string> {
    let silent: Link | undefined;
    const timer = setTimeout(() => {
      silent = this.#links.current;
      void this.#leaveIfLoginHangs().then(() => (silent = undefined));
    }, probeDelay(deadline.timeout));
    try {
      return await this.login.obtain(deadline);
    } finally {
      clearTimeout(timer);
      const fitsDistance = silent && deadline.timeout >= OWN_CALL_ROUND_TRIPS * silent.roundTripMilliseconds;
      if (deadline.timedOut && fitsDistance && silent?.connection.stalled) silent.connection.abandon(noResponse());
    }
  }

  /** Whether to make another attempt. Drops the token or session that the error has rejected. */
  #prepareResend(method: Method<unknown, unknown>, call: Call, error: unknown): boolean {
    const isOwn = error === call.rejection; // as opposed to the error of a dial, a login or SessionOpen
    if (isOwn && call.recorded) return this.login.rejected(error, call.token);
    if (call.inDoubt && !call.session) return false;
    if (method.number === methods.authenticate.number)
      return isTransient(error) && !hasText(error, Text.tooManyRequests);
    if (call.session && hasText(error, Text.noSession)) {
      this.#sessions.expire(call.session);
      return !call.inDoubt;
    }
    return this.login.rejected(error, call.token) || (isOwn ? isTransient(error) : isOutage(error));
  }

  /** The error that tells the caller what is known about the effect of the whole call. */
  #classify(call: Call, error: unknown, signal?: AbortSignal): unknown {
    if (signal?.aborted && error === signal.reason) return error;
    if (call.inDoubt) return error instanceof AmbiguousError ? error : ambiguous(error);
    const isOfOtherRequest = error instanceof AmbiguousError && error !== call.rejection;
    return isOfOtherRequest ? new UnavailableError(error.code, error.message) : error;
  }

  /** The options of the calls that the channel makes itself. The client's timeout can be too short for the distance. */
  #ownOptions(share = 1): { timeout: number } {
    const roundTrip = this.#links.current?.roundTripMilliseconds ?? 0;
    return { timeout: Math.max(share * this.options.timeout, OWN_CALL_ROUND_TRIPS * roundTrip) };
  }

  #leaveIfUseless(): void {
    const connection = this.#links.current?.connection;
    if (connection?.stalled) connection.abandon(noResponse());
    else if (connection) this.#leaveIfLeaderless().catch(ignore);
  }

  /** Such a member still answers serializable reads, and fails the others only after the deadline of many callers. */
  readonly #leaveIfLeaderless = shared(async () => {
    const connection = this.#links.current?.connection;
    const { leader } = await this.call(methods.status, methods.status.request.create(), this.#ownOptions());
    if (!leader) connection?.abandon(new UnavailableError(Code.Unavailable, Text.noLeader));
  });

  /** Tells a slow login from one at a member that cannot serve, which no other call would notice. */
  readonly #leaveIfLoginHangs = shared(async () => {
    const connection = this.#links.current?.connection;
    if (!connection) return;
    await this.call(LOGIN_PROBE, {}, this.#ownOptions(1 - PROBE_SHARE)).catch((error) => {
      const isUnserved = error instanceof UnavailableError || isTransient(error);
      if (isUnserved && this.login.token === undefined) connection.abandon(error);
    });
  });

  /** Asks for the members again. It reconnects if necessary, because the client may only watch or renew. */
  async #refreshMembers(): Promise<void> {
    if (!this.cluster.wasReached) return;
    const hello = await this.#greet(this.login.token ?? "", DISCOVERY_TIMEOUT_MILLISECONDS);
    if (hello.members.length > 1) return;
    // Either the cluster has one member, or the token has expired. MemberList needs a login, so it settles both.
    const options = { timeout: DISCOVERY_TIMEOUT_MILLISECONDS };
    const { members } = await this.call(methods.memberList, { linearizable: false }, options);
    this.cluster.keepMembers(members.map((member) => member.ID));
  }

  /** Repeats Hello, from whose response the cluster learns the members. */
  async #greet(token: string, timeout: number): Promise<pb.HelloResponse> {
    const deadline = this.deadline({ timeout });
    try {
      const { connection, address } = this.#links.current ?? (await this.#refreshLinks.connect(deadline));
      return await this.cluster.greet(connection, address, token, deadline);
    } finally {
      deadline.clear();
    }
  }
}
