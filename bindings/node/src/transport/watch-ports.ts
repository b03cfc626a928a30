/** Chooses the way to a member's watch process: docs/internals/protocol.md, "Watches on the request port". */
import { ignore } from "../deadline";
import { Code, UnavailableError } from "../errors";
import type * as pb from "../generated/etcd";
import { formatAddress, reachable, type Target } from "./addresses";
import type { Cluster } from "./cluster";
import type { Connection } from "./connection";
import type { HandshakeLimit } from "./handshake-limit";
import { Progress } from "./progress";
import { ownEndpoints } from "./timelines";

const WATCH_PORT_MILLISECONDS = 1000;

export interface WatchLink {
  connection: Connection;
  progress: Progress;
  /** Throws if a response comes from another cluster. A watch port of 0.8.0 has no Hello that shows it earlier. */
  checkId(header: pb.ResponseHeader | undefined): void;
}

export class WatchPorts {
  /** The watch addresses that have led to another cluster, with the error. */
  readonly #misleading = new Map<string, unknown>();
  /** The endpoints through which watches have worked, so that they need not try the watch port. */
  readonly #serving = new Set<string>();

  constructor(private readonly cluster: Cluster) {}

  /** Asks for the watch address every time, because a balancer can lead to another member every time. */
  async connect(target: Target, limit: HandshakeLimit): Promise<WatchLink> {
    const { cluster } = this;
    const name = formatAddress(target);
    if (!cluster.forwarded.has(name) && !this.#serving.has(name)) {
      const { connection, hello } = await cluster.link(target, limit);
      connection.close("done");
      if (!cluster.forwarded.has(name)) {
        const direct = await this.#watchPort(target, hello).catch(ignore);
        if (direct) return direct;
      }
    }
    const { connection, hello } = await cluster.link(target, limit, true);
    if (!hello.watches) {
      connection.close("done");
      throw new UnavailableError(Code.Unavailable, `${name} has not passed the connection to its watch process`);
    }
    this.#serving.add(name);
    return this.#link(connection, ignore);
  }

  #link(connection: Connection, checkId: WatchLink["checkId"]): WatchLink {
    return { connection, checkId, progress: new Progress(connection, () => this.cluster.nextId()) };
  }

  async #watchPort(source: Target, hello: pb.HelloResponse): Promise<WatchLink> {
    const { cluster } = this;
    const own = ownEndpoints(hello);
    if (!own) throw new Error("it has not published the address");
    const address = reachable(own.watch, source);
    const name = formatAddress(address);
    if (this.#misleading.has(name)) throw this.#misleading.get(name);
    const checkId = (header: pb.ResponseHeader | undefined) => {
      try {
        cluster.checkId(name, header);
      } catch (error) {
        this.#misleading.set(name, error);
        throw error;
      }
    };
    return cluster.within(WATCH_PORT_MILLISECONDS, async (deadline) => {
      const targets =
        address.host === source.host ? [{ ...address, ip: source.ip }] : await cluster.resolve(address, deadline);
      let failure: unknown;
      for (const target of targets) {
        let connection: Connection | undefined;
        try {
          connection = await cluster.connect(target, deadline);
          if (hello.timeline) await cluster.greet(connection, address, "", deadline, true);
          return this.#link(connection, checkId);
        } catch (error) {
          connection?.close("Hello failed");
          failure = error;
        }
      }
      throw failure;
    });
  }
}
