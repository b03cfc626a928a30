import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { setTimeout } from "node:timers/promises";
import type { ClientOptions, WatchOptions } from "../src";
import { Text } from "../src/errors";
import * as pb from "../src/generated/etcd";
import { methods } from "../src/transport/methods";
import { Kind } from "../src/transport/wire";
import { assertSharesEventLoop } from "./backlog";
import { FakeNode, setUp } from "./fake-node";

/** Accepts the next watch at revision 10, after a progress notification that is not the watch's. */
async function accept(node: FakeNode, header: pb.DeepPartial<pb.ResponseHeader> = { revision: 10 }) {
  const open = await node.next(undefined, Kind.StreamOpen);
  assert.deepEqual(pb.WatchStreamOptions.decode(open.record.payload), { requireLeader: true, chunks: true });
  let request: pb.WatchCreateRequest | undefined;
  while (!request)
    request = pb.WatchRequest.decode((await node.next(undefined, Kind.StreamMessage)).record.payload).createRequest;
  const send = (response: pb.DeepPartial<pb.WatchResponse>) =>
    open.reply(pb.WatchResponse, response, Kind.StreamMessage);
  send({ watchId: -1, header: { revision: 99 } });
  send({ created: true, header });
  const noLeader = () => open.fail(14, Text.noLeader, Kind.StreamClose);
  return { start: Number(request.startRevision), token: open.token, peer: open.peer, send, noLeader };
}

async function startWatch(t: TestContext, options: WatchOptions = {}, clientOptions: ClientOptions = {}) {
  const { a, b, client } = await setUp(t, clientOptions);
  const [watch, stream] = await Promise.all([client.watch("k", options), accept(a)]);
  const batches = watch.batches();
  const revisions = async () => (await batches.next()).value?.map((event) => event.kv.modRevision);
  return { a, b, watch, stream, revisions };
}

const events = (...revisions: number[]) => revisions.map((modRevision) => ({ kv: { modRevision } }));

test("a watch resumes after its creation, its last whole revision or its progress", async (t) => {
  const { a, b, stream, revisions } = await startWatch(t);
  stream.noLeader();
  const second = await accept(b);
  assert.equal(second.start, 11);
  second.send({ events: events(12), header: { revision: 50 } });
  second.send({ events: events(13), fragment: true });
  second.noLeader();
  const third = await accept(a);
  assert.equal(third.start, 13);
  third.send({ events: events(13), fragment: true });
  third.send({ events: events(13) });
  third.send({ header: { revision: 20 } });
  third.send({ header: { revision: 15 } });
  third.noLeader();
  assert.equal((await accept(b)).start, 21);
  assert.deepEqual([await revisions(), await revisions()], [[12], [13, 13]]);
});

test("the creation of a watch does not skip the history that it asked for", async (t) => {
  const { b, stream } = await startWatch(t, { startRevision: 3 });
  stream.noLeader();
  assert.equal((await accept(b)).start, 3);
});

test("a slow consumer closes the stream, and resumes when it has caught up", async (t) => {
  const { a, stream, revisions } = await startWatch(t);
  for (const modRevision of [11, 12, 13])
    stream.send({ events: [{ kv: { modRevision, value: Buffer.alloc(3 << 20) } }] });
  await a.next(undefined, Kind.StreamClose);
  assert.deepEqual([await revisions(), await revisions()], [[11], [12]]);
  assert.equal((await accept(a)).start, 13);
});

test("a slow consumer resumes with its own token after the password has changed", async (t) => {
  const { a, client } = await setUp(t, { user: "ada", password: "old" });
  const [watch, stream] = await Promise.all([client.watch("k"), accept(a)]);
  stream.send({ events: [{ kv: { modRevision: 11, value: Buffer.alloc(5 << 20) } }] });
  await a.next(undefined, Kind.StreamClose);
  a.automatic.set(methods.authenticate.number, (request) => request.fail(3, "etcdserver: authentication failed"));
  a.automatic.set(methods.range.number, (request) => request.fail(16, Text.invalidToken));
  await assert.rejects(client.get("k"), /authentication failed/);
  const batches = watch.batches();
  await batches.next();
  const resumed = accept(a, { revision: 11 }).then(({ send, token }) => {
    send({ events: events(12) });
    return token;
  });
  assert.equal((await batches.next()).value?.[0].kv.modRevision, 12);
  assert.equal(await resumed, stream.token);
});

test("a compaction ends the watch after its buffered events", async (t) => {
  const { a, stream, revisions } = await startWatch(t);
  stream.send({ events: events(11) });
  stream.send({ canceled: true, compactRevision: 30 });
  await a.next(undefined, Kind.StreamClose);
  assert.deepEqual(await revisions(), [11]);
  await assert.rejects(revisions(), { name: "CompactedError", compactRevision: 30 });
});

test("a watch logs in again, but gives up if it is denied", async (t) => {
  const { a, stream, revisions } = await startWatch(t, {}, { user: "ada", password: "secret" });
  stream.send({ canceled: true, cancelReason: `rpc error: code = Unauthenticated desc = ${Text.invalidToken}` });
  const second = await accept(a);
  assert.deepEqual([stream.token, second.token], ["t1", "t2"]);
  second.send({
    canceled: true,
    cancelReason: "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
  });
  await assert.rejects(revisions(), { name: "RefusedError", code: 7 });
});

test("close() ends a waiting loop quietly, and a signal with its reason", async (t) => {
  const closed = await startWatch(t);
  const waiting = closed.revisions();
  closed.watch.close();
  assert.equal(await waiting, undefined);
  const controller = new AbortController();
  const aborted = (await startWatch(t, { signal: controller.signal })).revisions();
  controller.abort(new RangeError());
  await assert.rejects(aborted, RangeError);
});

test("calls leave a member that a watch has found without a leader", async (t) => {
  const { a, b, client } = await setUp(t);
  const [, stream] = await Promise.all([client.watch("k"), accept(a)]);
  const get = client.get("k");
  await a.next(methods.range);
  stream.noLeader();
  (await b.next(methods.range)).send({});
  assert.equal(await get, undefined);
});

for (const revision of [11, 12]) {
  test(`behind its last revision 12, a watch ${revision < 12 ? "fails" : "waits"} if the cluster is at ${revision}`, async (t) => {
    const { a, b, stream, revisions } = await startWatch(t);
    stream.send({ events: events(12) });
    stream.send({ canceled: true, cancelReason: "rpc error: code = Unavailable desc = etcdserver: server stopped" });
    const second = await accept(a);
    const read = await a.next(methods.range);
    assert.equal(pb.RangeRequest.decode(read.record.payload).serializable, false);
    read.reply(pb.RangeResponse, { header: { revision } });
    assert.deepEqual([await revisions(), b.inbox], [[12], []]);
    if (revision < 12) return assert.rejects(revisions(), /gone back from revision 12 to 11/);
    await setTimeout(20);
    second.send({ events: events(13) });
    assert.deepEqual(await revisions(), [13]);
  });
}

test("a watch fails if its endpoint leads to another cluster, although old members are only silent", async (t) => {
  const { a, b, stream, revisions } = await startWatch(t);
  b.stop();
  a.clusterId = 2n;
  stream.noLeader();
  await assert.rejects(revisions(), { name: "RefusedError", message: /another cluster/ });
});

test("a watch uses the watch port if it can, and otherwise the request port", async (t) => {
  const stopped = await FakeNode.start(t);
  stopped.stop();
  for (const advertised of [{}, { native: stopped.endpoint }, { watch: stopped.endpoint }]) {
    const { a, client } = await setUp(t);
    a.advertised = advertised;
    const [, { peer }] = await Promise.all([client.watch("k"), accept(a)]);
    assert.deepEqual(a.handedOver, Object.keys(advertised).length ? [peer] : []);
  }
});

test("a watch port of another cluster is replaced by the request port", async (t) => {
  const { a, b, client } = await setUp(t, { discover: false });
  a.advertised = { watch: b.endpoint };
  const [, , { peer }] = await Promise.all([client.watch("k"), accept(b, { clusterId: 2n }), accept(a)]);
  assert.deepEqual(a.handedOver, [peer]);
});

test("a loop over buffered batches lets timers run", async (t) => {
  const { watch, stream } = await startWatch(t);
  for (let revision = 11; revision < 111; revision++) stream.send({ events: events(revision) });
  await assertSharesEventLoop(watch.batches());
});
