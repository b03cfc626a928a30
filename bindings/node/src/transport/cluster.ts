/** What the client knows about the cluster: its ID, its members' addresses, and the connections to them. */
import { Deadline, ignore, onAbort } from "../deadline";
import { Code, messageOf, RefusedError, UnavailableError } from "../errors";
import * as pb from "../generated/etcd";
import { type Address, formatAddress, reachable } from "./addresses";
import { Connection } from "./connection";
import type { CurveKeys } from "./curve";
import { methods } from "./methods";
import { dial } from "./socket";
import { Kind } from "./wire";

const HELLO: pb.HelloRequest = { protocol: 1, client: "kvorum-node", chunks: true };

/** A connection to a request port, and the node's response to Hello. */
export interface Link {
  connection: Connection;
  address: Address;
  hello: pb.HelloResponse;
}

export class Cluster {
  #id?: bigint;
  #lastRequestId = 0;
  #discovered: Address[] = [];
  readonly #watchAddresses = new Map<string, Address>();

  constructor(
    private readonly seeds: Address[],
    private readonly discover: boolean,
    private readonly curve: CurveKeys | undefined,
    readonly closed: AbortSignal,
  ) {}

  /** The request ports by name, the configured ones first. */
  get addresses(): Map<string, Address> {
    return new Map([...this.seeds, ...this.#discovered].map((address) => [formatAddress(address), address]));
  }

  /** All names of the member with this name. A configured address can differ from the advertised one. */
  aliases(name: string): string[] {
    const identity = (each: string) => {
      const watch = this.#watchAddresses.get(each);
      return watch ? formatAddress(watch) : each;
    };
    return [...this.addresses.keys()].filter((each) => identity(each) === identity(name));
  }

  nextId(): number {
    return ++this.#lastRequestId;
  }

  async connectForCalls(address: Address, deadline: Deadline): Promise<Link> {
    const connection = await this.#connect(address, deadline);
    try {
      return { connection, address, hello: await this.greet(connection, address, "", deadline) };
    } catch (error) {
      connection.close("Hello failed");
      if (error instanceof RefusedError) throw error;
      throw new UnavailableError(Code.Unavailable, `cannot use ${connection.name}: ${messageOf(error)}`);
    }
  }

  /** Sends Hello, and learns the members from the response. */
  async greet(connection: Connection, address: Address, token: string, deadline: Deadline): Promise<pb.HelloResponse> {
    const hello = await deadline.promise<pb.HelloResponse>((resolve, fail) =>
      connection.start({
        method: methods.hello.number,
        kind: Kind.Call,
        id: this.nextId(),
        payload: pb.HelloRequest.encode(HELLO).finish(),
        token,
        movable: true,
        receive: (payload) => resolve(pb.HelloResponse.decode(payload)),
        fail,
      }),
    );
    this.#learn(address, hello);
    return hello;
  }

  /** Connects to the watch port of the node whose request port is at `address`. */
  async connectForWatches(address: Address, deadline: Deadline): Promise<Connection> {
    const name = formatAddress(address);
    if (!this.#watchAddresses.has(name)) (await this.connectForCalls(address, deadline)).connection.close("done");
    const watch = this.#watchAddresses.get(name);
    if (!watch) throw new UnavailableError(Code.Unavailable, `${name} has not published its watch port`);
    try {
      return await this.#connect(watch, deadline);
    } catch (error) {
      this.#watchAddresses.delete(name); // The node may have restarted with another port.
      throw error;
    }
  }

  /** Throws if a response comes from another cluster than the first one did. */
  checkId(header: pb.ResponseHeader | undefined): void {
    if (!header?.clusterId) return;
    this.#id ??= header.clusterId;
    if (header.clusterId !== this.#id) {
      throw new Error(`it belongs to cluster ${header.clusterId.toString(16)}, not ${this.#id.toString(16)}`);
    }
  }

  #learn(source: Address, hello: pb.HelloResponse): void {
    this.checkId(hello.header);
    const members: Address[] = [];
    for (const member of hello.members.filter((each) => each.native && each.watch)) {
      const address = reachable(member.native, source);
      const watch = reachable(member.watch, source);
      if (member.memberId === hello.header?.memberId) this.#watchAddresses.set(formatAddress(source), watch);
      this.#watchAddresses.set(formatAddress(address), watch);
      members.push(address);
    }
    // A node shows only itself to a client that has not logged in, which says nothing about the others.
    if (this.discover && members.length > 1) this.#discovered = members;
  }

  async #connect(address: Address, deadline: Deadline): Promise<Connection> {
    const socket = await dial(address, this.curve, deadline);
    let unsubscribe = ignore;
    const connection = new Connection(socket, formatAddress(address), () => unsubscribe());
    unsubscribe = onAbort(this.closed, () => connection.close("the client was closed"));
    return connection;
  }
}
