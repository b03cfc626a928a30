/** A node whose responses a test writes by hand. */
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import type { TestContext } from "node:test";
import { Router } from "zeromq";
import { Client, type ClientOptions } from "../src";
import * as pb from "../src/generated/etcd";
import { type Method, methods } from "../src/transport/methods";
import { decodeBatch, encodeBatch, Kind, type WireRecord } from "../src/transport/wire";

/** A record from the client, with the context that earlier records have set. */
export class Received {
  constructor(
    readonly record: WireRecord,
    readonly batch: number,
    /** The same for all records of one connection. */
    readonly peer: string,
    readonly token: string,
    readonly session: { secret: string; acknowledgement: number } | undefined,
    readonly sendFrames: (...frames: Buffer[]) => void,
  ) {}

  send(fields: Partial<WireRecord>): void {
    this.sendFrames(encodeBatch([{ ...this.record, kind: Kind.Reply, status: 0, payload: Buffer.of(), ...fields }]));
  }

  reply<T>(type: pb.MessageFns<T>, message: pb.DeepPartial<T>, kind = Kind.Reply): void {
    this.send({ kind, payload: type.encode(type.create(message)).finish() });
  }

  fail(status: number, text: string, kind = Kind.Reply): void {
    this.send({ kind, status, payload: Buffer.from(text) });
  }
}

export class FakeNode {
  static #count = 0n;
  readonly memberId = ++FakeNode.#count;
  sessions = true;
  cancellation = true;
  clusterId = 1n;
  leader = 1n;
  /** The addresses that it advertises in place of its own. */
  advertised: { native?: string; watch?: string } = {};
  /** The connections that have asked for watches. */
  readonly handedOver: string[] = [];
  others: FakeNode[] = [];
  sessionsOpened = 0;
  logins = 0;
  /** Methods that the node answers by itself. */
  readonly automatic = new Map<number, (request: Received) => void>([
    [methods.hello.number, (request) => request.reply(pb.HelloResponse, this.#hello(request))],
    [
      methods.sessionOpen.number,
      (request) => request.reply(pb.SessionOpenResponse, { session: Buffer.from(`s${++this.sessionsOpened}`) }),
    ],
    [methods.status.number, (request) => request.reply(pb.StatusResponse, { leader: this.leader })],
    [methods.authStatus.number, (request) => request.send({})],
    [methods.sessionClose.number, (request) => request.send({})],
    [methods.authenticate.number, (request) => request.reply(pb.AuthenticateResponse, { token: `t${++this.logins}` })],
  ]);
  readonly inbox: Received[] = [];
  readonly #router = new Router({ linger: 0, sendTimeout: 0 });
  #wake?: () => void;

  static async start(t: TestContext, address = "127.0.0.1:*"): Promise<FakeNode> {
    const node = new FakeNode();
    await node.#router.bind(`tcp://${address}`);
    node.endpoint = node.#router.lastEndpoint!;
    void node.#serve();
    t.after(() => node.stop());
    return node;
  }

  endpoint = "";

  stop(): void {
    this.#router.close();
  }

  /** Takes the first record that is not answered automatically, and has this method and kind if they are given. */
  async next(method?: Method<unknown, unknown>, kind?: Kind): Promise<Received> {
    for (;;) {
      const at = this.inbox.findIndex(
        ({ record }) => record.method === (method?.number ?? record.method) && record.kind === (kind ?? record.kind),
      );
      if (at >= 0) return this.inbox.splice(at, 1)[0];
      await new Promise<void>((resolve) => (this.#wake = resolve));
    }
  }

  #hello({ record, peer }: Received): pb.DeepPartial<pb.HelloResponse> {
    if (pb.HelloRequest.decode(record.payload).watches) {
      this.handedOver.push(peer);
      return { header: { clusterId: this.clusterId }, watches: true };
    }
    const members = [this, ...this.others].map(({ endpoint, advertised, memberId }) => ({
      memberId,
      native: endpoint,
      watch: endpoint,
      ...advertised,
    }));
    return {
      header: { clusterId: this.clusterId, memberId: this.memberId },
      members,
      sessions: this.sessions,
      cancellation: this.cancellation,
      requestBytesMax: 1 << 20,
    };
  }

  async #serve(): Promise<void> {
    const tokens = new Map<string, string>();
    let batch = 0;
    for await (const [peer, frame] of this.#router) {
      let session: Received["session"];
      batch++;
      for (const record of decodeBatch(frame)) {
        const text = Buffer.from(record.payload).toString();
        if (record.kind === Kind.Token) {
          tokens.set(`${peer.toString("hex")}/${record.id}`, text);
        } else if (record.kind === Kind.Session) {
          session = text ? { secret: text, acknowledgement: record.id } : undefined;
        } else {
          const token = tokens.get(`${peer.toString("hex")}/${record.status}`) ?? "";
          const received = new Received(
            record,
            batch,
            peer.toString("hex"),
            token,
            session,
            (...frames) => void this.#router.send([peer, ...frames]),
          );
          const answer = this.automatic.get(record.method);
          if (answer) answer(received);
          else this.inbox.push(received);
        }
      }
      this.#wake?.();
    }
  }
}

/** An endpoint that leads to the node, with a round trip of so many milliseconds. */
export async function distant(t: TestContext, node: FakeNode, roundTrip: number): Promise<string> {
  const forward = (source: Socket, sink: Socket) => {
    source.on("data", (data) => setTimeout(() => sink.write(data), roundTrip / 2));
    for (const event of ["close", "error"]) source.on(event, () => sink.destroy());
  };
  const server = createServer((near) => {
    const far = connect(Number(new URL(node.endpoint).port), "127.0.0.1");
    forward(near, far);
    forward(far, near);
  });
  t.after(() => void server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Moves the monotonic clock ahead without running a timer, like a pause of the process. */
export function skipTime(t: TestContext, milliseconds: number): void {
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + milliseconds);
}

/** Two members, and a client that knows only the first. */
export async function setUp(
  t: TestContext,
  options: ClientOptions = {},
): Promise<{ a: FakeNode; b: FakeNode; client: Client }> {
  let client: Client | undefined = undefined;
  t.after(() => client?.close());
  const [a, b] = [await FakeNode.start(t), await FakeNode.start(t)];
  a.others = [b];
  b.others = [a];
  client = new Client({ endpoints: a.endpoint, timeout: 60_000, ...options });
  return { a, b, client };
}
