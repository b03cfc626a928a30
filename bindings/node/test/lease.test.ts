import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { type Client, LostError, type QueueOptions } from "../src";
import { Text } from "../src/errors";
import * as pb from "../src/generated/etcd";
import { methods } from "../src/transport/methods";
import { Kind } from "../src/transport/wire";
import { type FakeNode, setUp, skipTime } from "./fake-node";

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
  skipTime(t, 600_000);
  check.reply(pb.TxnResponse, { succeeded: true, responses: [{ responseRange: {} }] });
  await assert.rejects(lock, /LostError: .* the process was paused/);
});

async function hold(node: FakeNode, client: Client, options: QueueOptions = {}) {
  const lock = client.lock("name", options);
  (await node.next(methods.txn)).reply(pb.TxnResponse, JOINED);
  (await node.next(methods.txn)).reply(pb.TxnResponse, { succeeded: true, responses: [{ responseRange: {} }] });
  return lock;
}

for (const [name, look] of Object.entries<(signal: AbortSignal) => void>({
  aborted: (signal) => assert.ok(signal.aborted),
  reason: (signal) => assert.ok(signal.reason instanceof LostError),
  throwIfAborted: (signal) => assert.throws(() => signal.throwIfAborted(), LostError),
})) {
  test(`after a pause, ${name} shows the loss before any timer fires`, async (t) => {
    const { a, client } = await setUp(t);
    grantLeases(a, 600);
    const { signal } = await hold(a, client);
    const listener = t.mock.fn();
    signal.addEventListener("abort", listener);
    assert.equal(signal.aborted, false);
    skipTime(t, 600_000);
    look(signal);
    assert.equal(listener.mock.callCount(), 1);
  });
}

test("renewals have their own connection, and borrow the token until it is rejected", async (t) => {
  const { a, client } = await setUp(t, { user: "ada", password: "secret" });
  const granting = client.leases.grant(5);
  const grant = await a.next();
  grant.reply(pb.LeaseGrantResponse, { ID: 1n, TTL: 5 });
  const renewing = client.leases.renew(await granting);
  const first = await a.next();
  first.fail(16, Text.invalidToken);
  const second = await a.next();
  second.reply(pb.LeaseKeepAliveResponse, { TTL: 5 });
  assert.equal(await renewing, 5);
  assert.notEqual(first.peer, grant.peer);
  assert.deepEqual([first.token, second.token, second.peer], ["t1", "t2", first.peer]);
});

test("a contender whose lease has the key in another process is refused, and leaves the key", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  const lock = client.lock("name", { lease: await client.lease(600) });
  (await a.next(methods.txn)).reply(pb.TxnResponse, { succeeded: false, responses: JOINED.responses.slice(1) });
  await assert.rejects(lock, /already holds/);
  assert.deepEqual(a.inbox, []);
});

test("a contender takes the key that its own ambiguous attempt has made", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  const lock = client.lock("name");
  (await a.next(methods.txn)).fail(10, "kvorum: the result of the write is no longer kept");
  (await a.next(methods.txn)).reply(pb.TxnResponse, { succeeded: false, responses: JOINED.responses.slice(1) });
  (await a.next(methods.txn)).reply(pb.TxnResponse, { succeeded: true, responses: [{ responseRange: {} }] });
  assert.equal((await lock).token, 5);
});

test("a contender in doubt leaves a key with another value to the other process with its lease", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  const lock = client.lock("name", { lease: await client.lease(600) });
  (await a.next(methods.txn)).fail(10, "kvorum: the result of the write is no longer kept");
  const responses = [{ responseRange: { kvs: [{ createRevision: 5n }] } }];
  (await a.next(methods.txn)).reply(pb.TxnResponse, { succeeded: false, responses });
  (await a.next(methods.txn)).reply(pb.TxnResponse, { succeeded: false });
  await assert.rejects(lock, /already holds/);
  assert.deepEqual(a.inbox, []);
});

test("a refused release is repeated, and the next contender of its lease waits for that", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  const lease = await client.lease(600);
  const lock = await hold(a, client, { lease });
  const release = lock.release();
  (await a.next(methods.txn)).fail(7, "etcdserver: permission denied");
  await assert.rejects(release, { code: 7 });
  const again = await a.next(methods.txn);
  assert.ok(pb.TxnRequest.decode(again.record.payload).success[0].requestDeleteRange);
  const next = hold(a, client, { lease });
  again.reply(pb.TxnResponse, { succeeded: true });
  assert.equal((await next).signal.aborted, false);
});

test("a holder whose watch is refused keeps its lock, reads its key, and ends its lease after a loss", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  a.automatic.delete(methods.leaseRevoke.number);
  const lock = await hold(a, client);
  (await a.next(undefined, Kind.StreamOpen)).fail(12, "unknown method", Kind.StreamClose);
  const read = await a.next(methods.range);
  assert.equal(lock.signal.aborted, false);
  read.send({});
  (await a.next(methods.txn)).send({});
  (await a.next(methods.leaseRevoke)).send({});
  assert.ok(lock.signal.reason instanceof LostError);
  assert.equal(await lock.release(), false);
});

test("a try-lock does not outwait an outage", async (t) => {
  const { a, client } = await setUp(t, { timeout: 50 });
  grantLeases(a, 600);
  await client.lease(600, { timeout: 60_000 });
  for (const wait of [0, 20]) await assert.rejects(client.tryLock("name", { wait }), { name: "UnavailableError" });
});

test("a second contender with the same lease has a key of its own", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  const lease = await client.lease(600);
  const first = await hold(a, client, { lease });
  const second = await hold(a, client, { lease });
  assert.match(second.key.toString(), new RegExp(`^${first.key.toString()}-[0-9a-f]{16}$`));
});

test("a grant whose outcome is unknown is repeated", async (t) => {
  const { a, client } = await setUp(t);
  const lock = client.lock("name");
  const grant = await a.next(methods.leaseGrant);
  grantLeases(a, 600);
  grant.fail(10, "kvorum: the result of the write is no longer kept");
  (await a.next(methods.txn)).reply(pb.TxnResponse, JOINED);
  (await a.next(methods.txn)).reply(pb.TxnResponse, { succeeded: true, responses: [{ responseRange: {} }] });
  assert.equal((await lock).token, 5);
});

test("the block of a lease that is lost, or whose client is closed, ends without an error", async (t) => {
  const { a, client } = await setUp(t);
  grantLeases(a, 600);
  a.automatic.set(methods.leaseRevoke.number, (request) => request.fail(7, "etcdserver: permission denied"));
  {
    await using lost = await client.lease(600);
    skipTime(t, 600_000);
    assert.ok(lost.signal.aborted);
  }
  await using abandoned = await client.lease(600);
  await client.close();
  assert.ok(abandoned.signal.aborted);
});
