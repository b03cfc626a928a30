/** Tells the client's cluster from another one with the same ID: docs/internals/protocol.md, "Which cluster". */
import { Code, RefusedError, UnavailableError } from "../errors";
import type * as pb from "../generated/etcd";
import { type Address, formatAddress, isLoopback, parseAddress } from "./addresses";

const OTHER_CLUSTER = "belongs to another cluster with the same ID";
const REMEDY = "If the cluster was created anew on purpose, restart this program or create a new client";
const NOT_BEGUN = "cannot show yet that it belongs to this client's cluster";
const UNPROVEN =
  "may belong to another cluster, because this client's is behind a forwarded port. " +
  "If it is a member, add it to the endpoints";

export class Timelines {
  readonly #listed: Set<string>;
  /** The first timeline, and one for each restore. */
  readonly #ids = new Set<bigint>();
  /** The instance ID of the node that was admitted last. */
  #instanceId = "";
  /** Whether a member was reached at its own port on this machine. */
  #isLocal = false;

  constructor(listed: Address[]) {
    this.#listed = new Set(listed.map(formatAddress));
  }

  /**
   * Checks a response to Hello, and learns from it. Throws a RefusedError if a listed endpoint leads to another
   * cluster, and an UnavailableError for any other node that must not be used.
   */
  admit(source: Address, hello: pb.HelloResponse): void {
    const id = hello.timeline?.id ?? 0n;
    const isSameInstance = hello.instanceId !== "" && hello.instanceId === this.#instanceId;
    if (!this.#ids.has(id) && !isSameInstance) this.#requireNoDoubt(source, hello);
    if (id) this.#ids.add(id);
    this.#instanceId = hello.instanceId || this.#instanceId;
    const own = ownEndpoints(hello);
    if (own && isLoopback(source.host) && parseAddress(own.native).port === source.port) this.#isLocal = true;
  }

  #requireNoDoubt(source: Address, { timeline }: pb.HelloResponse): void {
    const name = formatAddress(source);
    const isListed = this.#listed.has(name);
    if (this.#ids.size > 0 && timeline && !timeline.restored) {
      if (!timeline.id) throw new UnavailableError(Code.Unavailable, `${name} ${NOT_BEGUN}`);
      if (isListed) throw new RefusedError(Code.FailedPrecondition, `${name} ${OTHER_CLUSTER}. ${REMEDY}`);
      throw new UnavailableError(Code.Unavailable, `${name} ${OTHER_CLUSTER}`);
    }
    if (!isListed && isLoopback(source.host) && !this.#isLocal)
      throw new UnavailableError(Code.Unavailable, `${name} ${UNPROVEN}`);
  }
}

/** The endpoints of the member that has responded, if it has published them. */
export function ownEndpoints({ members, header }: pb.HelloResponse): pb.Endpoint | undefined {
  return members.find((each) => each.memberId === header?.memberId && each.native && each.watch);
}
