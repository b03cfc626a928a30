/** What the client knows about the cluster: its ID, its members' addresses, and the connections to them. */
import { Deadline, ignore, onAbort } from "../deadline";
import { Code, messageOf, RefusedError, UnavailableError } from "../errors";
import * as pb from "../generated/etcd";
import { type Address, formatAddress, parseAddress, reachable, resolve, shuffled, type Target } from "./addresses";
import { Connection } from "./connection";
import { CONNECT_MILLISECONDS, type HandshakeLimit } from "./handshake-limit";
import { methods } from "./methods";
import type { Dialer } from "./socket";
import { ownEndpoints, Timelines } from "./timelines";
import { Kind } from "./wire";

/** How soon Hello is repeated at a node whose timeline has not begun. */
const REPEAT_MILLISECONDS = 250;

/** A connection to a request port, and the node's response to Hello. */
export interface Link {
  connection: Connection;
  address: Address;
  hello: pb.HelloResponse;
  /** The quickest of the handshake, Hello and the calls so far. Any one of them may have been held up. */
  roundTripMilliseconds: number;
}

export class Cluster {
  #id?: bigint;
  readonly #timelines: Timelines;
  #lastRequestId = 0;
  #discovered: Address[] = [];
  readonly #memberIds = new Map<string, bigint>();
  /** The endpoints whose port is not the one that their member advertises. */
  readonly forwarded = new Set<string>();
  /** The endpoints that were given or have worked. */
  readonly proven: Set<string>;
  /** The endpoints that are their members' own addresses. */
  readonly #advertised = new Set<string>();
  /** Where a new connection goes, unless it has failed there: first to a given endpoint, then to the last one used. */
  preferred: Address & { ip?: string };

  constructor(
    readonly seeds: Address[],
    readonly discover: boolean,
    readonly spread: boolean,
    private readonly dialer: Dialer,
    readonly closed: AbortSignal,
  ) {
    [this.preferred] = spread ? shuffled(seeds) : seeds;
    this.proven = new Set(seeds.map(formatAddress));
    this.#timelines = new Timelines(seeds);
  }

  /** The request ports by name, the configured ones first. */
  get addresses(): Map<string, Address> {
    return new Map([...this.seeds, ...this.#discovered].map((address) => [formatAddress(address), address]));
  }

  /** Whether any member has ever responded. */
  get wasReached(): boolean {
    return this.#id !== undefined;
  }

  /** Forgets the discovered endpoints of all members but these. */
  keepMembers(ids: bigint[]): void {
    this.#discovered = this.#discovered.filter((each) => ids.includes(this.#memberIds.get(formatAddress(each))!));
  }

  /** All names of the member with this name. A configured address can differ from the advertised one. */
  aliases(name: string): string[] {
    const identity = (each: string) => this.#memberIds.get(each) ?? each;
    return [...this.addresses.keys()].filter((each) => identity(each) === identity(name));
  }

  /** Whether a member advertises this address, which then is no load balancer's. */
  isAdvertised(name: string): boolean {
    return this.#advertised.has(name);
  }

  nextId(): number {
    return ++this.#lastRequestId;
  }

  /** Runs one step of making a connection. */
  async within<T>(timeout: number, step: (deadline: Deadline) => Promise<T>): Promise<T> {
    const deadline = new Deadline(timeout, this.closed);
    try {
      return await step(deadline);
    } finally {
      deadline.clear();
    }
  }

  resolve(address: Address, deadline: Deadline): Promise<Target[]> {
    return deadline
      .wait(() => resolve(address, this.spread))
      .catch((error) => {
        throw new UnavailableError(
          Code.Unavailable,
          `cannot connect to ${formatAddress(address)}: ${messageOf(error)}`,
        );
      });
  }

  /** Connects to a request port. With `watches`, it asks the node to pass the connection to its watch process. */
  async link(target: Target, limit: HandshakeLimit, watches = false): Promise<Link> {
    const dialedAt = performance.now();
    const connection = await this.#connectWithin(limit, target);
    return this.within(CONNECT_MILLISECONDS, async (deadline) => {
      try {
        const began = performance.now();
        const hello = await this.greet(connection, target, "", deadline, watches);
        if (!watches) this.#awaitTimeline(connection, target, hello);
        const roundTripMilliseconds = Math.min(began - dialedAt, performance.now() - began);
        return { connection, address: target, hello, roundTripMilliseconds };
      } catch (error) {
        connection.close("Hello failed");
        if (error instanceof RefusedError) throw error;
        throw new UnavailableError(Code.Unavailable, `cannot use ${connection.name}: ${messageOf(error)}`);
      }
    });
  }

  /** Repeats Hello until the node's timeline has begun. After a failure, a later Hello brings the timeline. */
  #awaitTimeline(connection: Connection, address: Address, hello: pb.HelloResponse): void {
    if (hello.timeline?.id !== 0n) return;
    const repeat = async (deadline: Deadline) =>
      this.#awaitTimeline(connection, address, await this.greet(connection, address, "", deadline));
    setTimeout(() => {
      if (connection.usable) this.within(CONNECT_MILLISECONDS, repeat).catch(ignore);
    }, REPEAT_MILLISECONDS).unref();
  }

  /** Sends Hello, checks that the node belongs to the cluster, and learns the members from the response. */
  async greet(
    connection: Connection,
    address: Address,
    token: string,
    deadline: Deadline,
    watches = false,
  ): Promise<pb.HelloResponse> {
    const hello = await deadline.promise<pb.HelloResponse>((resolve, fail) =>
      connection.start({
        method: methods.hello.number,
        kind: Kind.Call,
        id: this.nextId(),
        payload: pb.HelloRequest.encode({
          protocol: 1,
          client: "kvorum-node",
          chunks: true,
          parts: true,
          watches,
        }).finish(),
        token,
        movable: true,
        receive: (payload) => resolve(pb.HelloResponse.decode(payload)),
        fail,
      }),
    );
    this.#learn(address, hello);
    return hello;
  }

  /** Throws if a response from `source` comes from another cluster than the first one did. */
  checkId(source: string, header: pb.ResponseHeader | undefined): void {
    if (!header?.clusterId) return;
    this.#id ??= header.clusterId;
    if (header.clusterId === this.#id) return;
    const ids = `its cluster ID is ${header.clusterId.toString(16)}, not ${this.#id.toString(16)}`;
    throw new RefusedError(Code.FailedPrecondition, `${source} belongs to another cluster: ${ids}`);
  }

  async connect(target: Target, deadline: Deadline): Promise<Connection> {
    const socket = await this.dialer.dial(target, deadline);
    let unsubscribe = ignore;
    const connection = new Connection(socket, formatAddress(target), () => unsubscribe());
    unsubscribe = onAbort(this.closed, () => connection.close("the client was closed"));
    return connection;
  }

  /** Connects within the limit, and tells it the outcome. With only one endpoint, there is no other to hurry to. */
  #connectWithin(limit: HandshakeLimit, target: Target): Promise<Connection> {
    const milliseconds = this.addresses.size === 1 ? CONNECT_MILLISECONDS : limit.milliseconds;
    return this.within(milliseconds, async (deadline) => {
      const began = performance.now();
      try {
        const connection = await this.connect(target, deadline);
        limit.met(performance.now() - began);
        return connection;
      } catch (error) {
        if (deadline.timedOut) limit.exceeded();
        throw error;
      }
    });
  }

  #learn(source: Address, hello: pb.HelloResponse): void {
    const name = formatAddress(source);
    this.checkId(name, hello.header);
    this.#timelines.admit(source, hello);
    const members: Address[] = [];
    for (const member of hello.members.filter((each) => each.native && each.watch)) {
      const address = reachable(member.native, source);
      this.#memberIds.set(formatAddress(address), member.memberId);
      this.#advertised.add(formatAddress(parseAddress(member.native)));
      members.push(address);
    }
    const own = ownEndpoints(hello);
    if (own) {
      this.#memberIds.set(name, own.memberId);
      if (parseAddress(own.native).port === source.port) this.forwarded.delete(name);
      else this.forwarded.add(name);
    }
    // A node shows only itself to a client that has not logged in, which says nothing about the others.
    if (this.discover && members.length > 1) this.#discovered = members;
  }
}
