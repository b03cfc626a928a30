/** docs/internals/protocol.md, "Cancelling a read". */
import assert from "node:assert/strict";
import { test } from "node:test";
import { type Client, Code } from "../src";
import * as pb from "../src/generated/etcd";
import { Kind } from "../src/transport/wire";
import { type FakeNode, type Received, setUp } from "./fake-node";

async function assertCancelled(node: FakeNode, read: Received): Promise<void> {
  const { method, kind, id, payload } = (await node.next()).record;
  assert.deepEqual([method, kind, id, payload.length], [read.record.method, Kind.StreamClose, read.record.id, 0]);
}

/** The next record is a new read, and the connection still works. */
async function assertNothingElse(node: FakeNode, client: Client): Promise<void> {
  const get = client.get("k");
  const request = await node.next();
  assert.equal(request.record.kind, Kind.Call);
  request.reply(pb.RangeResponse, { header: {} });
  await get;
}

test("an aborted read is cancelled at the node, and a late response is ignored", async (t) => {
  const { a, client } = await setUp(t);
  const controller = new AbortController();
  const get = client.get("k", { signal: controller.signal });
  const read = await a.next();
  controller.abort();
  await assert.rejects(get, { name: "AbortError" });
  await assertCancelled(a, read);
  read.reply(pb.RangeResponse, { header: {} });
  await assertNothingElse(a, client);
  await assertNothingElse(a, client);
});

test("a read is cancelled at its deadline", async (t) => {
  const { a, client } = await setUp(t);
  await assertNothingElse(a, client);
  await assert.rejects(client.get("k", { timeout: 100 }), { code: Code.DeadlineExceeded });
  await assertCancelled(a, await a.next());
});

test("a read that moves is cancelled on a connection that stays open", async (t) => {
  const { a, b, client } = await setUp(t);
  const compact = client.compact(1); // it cannot be resent, so it keeps the connection open
  const write = await a.next();
  const gets = [client.get("moves"), client.get("fails")];
  const moved = await a.next();
  (await a.next()).fail(14, "etcdserver: no leader");
  await assertCancelled(a, moved);
  (await b.next()).reply(pb.RangeResponse, { header: {} });
  (await b.next()).reply(pb.RangeResponse, { header: {} });
  write.reply(pb.CompactionResponse, { header: {} });
  await Promise.all([compact, ...gets]);
});

for (const what of ["a write", "a read at an older node"]) {
  test(`${what} is not cancelled`, async (t) => {
    const { a, client } = await setUp(t);
    a.cancellation = what === "a write";
    const controller = new AbortController();
    const options = { signal: controller.signal };
    const call = a.cancellation ? client.put("k", "v", options) : client.get("k", options);
    await a.next();
    controller.abort();
    await assert.rejects(call, { name: "AbortError" });
    await assertNothingElse(a, client);
  });
}
