import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { LostError } from "../src";
import * as pb from "../src/generated/etcd";
import { methods } from "../src/transport/methods";
import { type FakeNode, setUp } from "./fake-node";

const JOINED = {
  succeeded: true,
  responses: [{ responsePut: {} }, { responseRange: { kvs: [{ createRevision: 5 }] } }],
};

/** Makes the node grant the lease -1, and revoke it. */
function grantLeases(node: FakeNode, TTL: number): void {
  node.automatic.set(methods.leaseGrant.number, (request) => request.reply(pb.LeaseGrantResponse, { ID: -1n, TTL }));
  node.automatic.set(methods.leaseRevoke.number, (request) => request.send({}));
}

test("a lease that cannot be renewed is lost", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 1);
  const renewal = methods.leaseKeepAlive.number;
  a.automatic.set(renewal, (request) => request.reply(pb.LeaseKeepAliveResponse, { TTL: 1 }));
  const lease = await client.lease(1);
  a.automatic.delete(renewal);
  await once(lease.signal, "abort");
  assert.match(String(lease.signal.reason), /LostError: lease f{16} was not renewed in time/);
});

test("a waiter whose key is gone does not get the lock", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  const lock = client.lock("name");
  const join = await a.next(methods.txn);
  assert.equal(
    pb.TxnRequest.decode(join.record.payload).success[0].requestPut?.key.toString(),
    `name/${"f".repeat(16)}`,
  );
  a.automatic.set(methods.txn.number, (request) => request.reply(pb.TxnResponse, { succeeded: false }));
  join.reply(pb.TxnResponse, JOINED);
  await assert.rejects(lock, LostError);
});

test("a waiter that is aborted while it joins deletes its key afterwards", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  const controller = new AbortController();
  const lock = client.lock("name", { lease: await client.lease(600), signal: controller.signal });
  const join = await a.next(methods.txn);
  controller.abort(new RangeError());
  await assert.rejects(lock, RangeError);
  assert.deepEqual(a.inbox, []);
  join.reply(pb.TxnResponse, JOINED);
  const { compare, success } = pb.TxnRequest.decode((await a.next(methods.txn)).record.payload);
  assert.equal(compare[0].createRevision, 5n);
  assert.deepEqual(success[0].requestDeleteRange?.key, compare[0].key);
});

test("a waiter that was paused for its TTL does not get the lock", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  const lock = client.lock("name");
  (await a.next(methods.txn)).reply(pb.TxnResponse, JOINED);
  const check = await a.next(methods.txn);
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 600_000);
  check.reply(pb.TxnResponse, { succeeded: true, responses: [{ responseRange: {} }] });
  await assert.rejects(lock, /LostError: .* the process was paused/);
});
