import assert from "node:assert/strict";
import { test } from "node:test";
import { AmbiguousError, prefix, RefusedError } from "../src";
import { Text } from "../src/errors";
import * as pb from "../src/generated/etcd";
import { methods } from "../src/transport/methods";
import { encodeBatch, Kind } from "../src/transport/wire";
import { assertSharesEventLoop } from "./backlog";
import { type Received, setUp } from "./fake-node";

const chunk = (status: number, payload: Buffer) =>
  encodeBatch([{ method: 0, kind: Kind.Chunk, status, id: 0, payload }]);

const VIOLATIONS: Record<string, (request: Received) => void> = {
  "a part without a first one": (request) => request.send({ kind: Kind.Part, payload: Buffer.of(1) }),
  "several frames": (request) => request.sendFrames(Buffer.of(), Buffer.of()),
  "a truncated header": (request) => request.sendFrames(Buffer.alloc(15)),
  "a truncated payload": (request) => request.sendFrames(encodeBatch([request.record]).subarray(0, -1)),
  "another method": (request) => request.send({ method: 2 }),
  "an unknown kind": (request) => request.send({ kind: 99 as Kind }),
  "a stream message for a call": (request) => request.send({ kind: Kind.StreamMessage }),
  "a payload that does not parse": (request) => request.send({ payload: Buffer.of(10, 200) }),
  "a rejected batch": (request) => request.send({ method: 0, id: 0, status: 13 }),
  "a batch between chunks": (request) => {
    request.sendFrames(chunk(1, Buffer.of(0)));
    request.send({});
  },
};

for (const [name, violate] of Object.entries(VIOLATIONS)) {
  test(`${name} ends the connection`, async (t) => {
    const { a, client } = await setUp(t, { exactlyOnce: false });
    const put = client.put("k", "v");
    violate(await a.next());
    await assert.rejects(
      put,
      (error) => error instanceof AmbiguousError && error.message.includes("protocol violation"),
    );
  });
}

test("chunks are joined, and empty frames and unknown IDs are ignored", async (t) => {
  const { a, client } = await setUp(t);
  const get = client.get("k");
  const request = await a.next();
  const payload = pb.RangeResponse.encode(pb.RangeResponse.create({ kvs: [{ lease: 2n ** 63n - 1n }] })).finish();
  const batch = encodeBatch([{ ...request.record, kind: Kind.Reply, payload }]);
  request.send({ id: 999 });
  for (const frame of [chunk(1, batch.subarray(0, 5)), Buffer.of(), chunk(0, batch.subarray(5))])
    request.sendFrames(frame);
  assert.equal((await get)?.lease, 2n ** 63n - 1n);
});

test("parts are joined, and other replies pass between them", async (t) => {
  const { a, client } = await setUp(t);
  const [large, small] = [client.get("large"), client.get("small")];
  const [request, other] = [await a.next(), await a.next()];
  const payload = pb.RangeResponse.encode(pb.RangeResponse.create({ kvs: [{ lease: 7n }] })).finish();
  const first = { kind: Kind.Part, status: 1, payload: Buffer.of(payload.length, 0, 0, 0, payload[0]) };
  request.send(first);
  request.send({ kind: Kind.Part, status: 0, payload: Buffer.of() });
  request.send(first);
  other.send({ payload });
  await small;
  request.send({ kind: Kind.Part, status: 0, payload: payload.subarray(1) });
  assert.equal((await large)?.lease, 7n);
});

test("a node that shuts down completes its calls, and new ones go elsewhere", async (t) => {
  const { a, b, client } = await setUp(t, { exactlyOnce: false });
  const [put, get] = [client.put("k", "v"), client.get("k")];
  const [write, read] = [await a.next(methods.put), await a.next(methods.range)];
  write.send({ method: 0, id: 0 });
  read.send({});
  await get;
  const later = client.get("k");
  (await b.next()).send({});
  write.send({});
  await Promise.all([put, later]);
});

test("a node of another cluster is not used", async (t) => {
  const { a, b, client } = await setUp(t);
  b.clusterId = 2n;
  const get = client.get("k");
  (await a.next()).fail(14, Text.noLeader);
  (await a.next()).send({});
  await get;
  assert.deepEqual(b.inbox, []);
});

test("a silent node is left when a deadline passes", async (t) => {
  const { a, b, client } = await setUp(t);
  const patient = client.get("k");
  await a.next();
  await assert.rejects(client.get("k", { timeout: 600 }));
  (await b.next()).send({});
  await patient;
});

test("a node without a leader is left when a deadline passes, although it answers other calls", async (t) => {
  const { a, b, client } = await setUp(t);
  a.leader = 0n;
  const patient = client.get("k");
  await a.next();
  await assert.rejects(client.get("k", { timeout: 1 }));
  (await b.next()).send({});
  await patient;
});

test("an unsupported version, a wrong password and a large request are refused at once", async (t) => {
  const { a, client } = await setUp(t, { user: "ada", password: "wrong" });
  const hello = a.automatic.get(methods.hello.number)!;
  a.automatic.set(methods.hello.number, (request) => request.fail(9, "kvorum: protocol version not supported: 2"));
  await assert.rejects(client.get("k"), /protocol version/);
  a.automatic.set(methods.hello.number, hello);
  const authenticate = a.automatic.get(methods.authenticate.number)!;
  a.automatic.set(methods.authenticate.number, (request) => request.fail(3, "etcdserver: authentication failed"));
  await assert.rejects(client.put("k", "v"), RefusedError);
  a.automatic.set(methods.authenticate.number, authenticate);
  await assert.rejects(client.put("k", Buffer.alloc(2 << 20)), { name: "RefusedError", message: Text.tooLarge });
});

test("a range stream grants credit as it is read, and resumes behind its last key", async (t) => {
  const { a, b, client } = await setUp(t);
  const part = (to: Received, key: string) =>
    to.reply(pb.RangeStreamResponse, { rangeResponse: { kvs: [{ key: Buffer.from(key) }] } }, Kind.StreamMessage);
  const opening = client.rangeStream(prefix("p"), { limit: 5 });
  (await a.next()).reply(pb.RangeResponse, { header: { revision: 9 } });
  const keys: string[] = [];
  const reading = (async () => {
    for await (const kv of await opening) keys.push(kv.key.toString());
  })();
  const first = await a.next();
  assert.deepEqual([...(await a.next()).record.payload], [4, 0, 0, 0]);
  part(first, "p1");
  assert.deepEqual([...(await a.next()).record.payload], [1, 0, 0, 0]);
  a.stop();
  const second = await b.next();
  const { key, revision, limit } = pb.RangeRequest.decode(second.record.payload);
  assert.deepEqual([key.toString(), revision, limit], ["p1\0", 9n, 4n]);
  part(second, "p2");
  second.send({ kind: Kind.StreamClose });
  await reading;
  assert.deepEqual(keys, ["p1", "p2"]);
});

test("a loop over one part of a range stream lets timers run", async (t) => {
  const { a, client } = await setUp(t);
  const opening = client.rangeStream(prefix("p"));
  (await a.next()).reply(pb.RangeResponse, { header: { revision: 9 } });
  const reading = assertSharesEventLoop(await opening);
  const kvs = Array.from({ length: 100 }, (_, index) => ({ key: Buffer.from(`p${index}`) }));
  (await a.next()).reply(pb.RangeStreamResponse, { rangeResponse: { kvs } }, Kind.StreamMessage);
  await reading;
});

test("no call starts while the client closes its session", async (t) => {
  const { a, client } = await setUp(t);
  a.automatic.set(methods.put.number, (request) => request.send({}));
  await client.put("k", "");
  const closed = client.close();
  await assert.rejects(client.put("k", ""), { name: "ClosedError" });
  await closed;
});
