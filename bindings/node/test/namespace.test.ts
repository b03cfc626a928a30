import assert from "node:assert/strict";
import { test } from "node:test";
import { between, type Keys, prefix } from "../src";
import * as pb from "../src/generated/etcd";
import { EMPTY, selection } from "../src/keys";
import { Namespace } from "../src/namespace";
import { methods } from "../src/transport/methods";
import { setUp } from "./fake-node";

function contains({ key, rangeEnd }: { key: Buffer; rangeEnd: Buffer }, other: Buffer): boolean {
  if (!rangeEnd.length) return key.equals(other);
  return key.compare(other) <= 0 && (rangeEnd.equals(Buffer.of(0)) || other.compare(rangeEnd) < 0);
}

test("a selection in a namespace has exactly the keys that it would have in a store of their own", () => {
  const alphabet = [0, 1, 0xfe, 0xff];
  const keys = alphabet.flatMap((a) => [Buffer.of(a), ...alphabet.map((b) => Buffer.of(a, b))]);
  const selections: Keys[] = [prefix(""), ...keys.flatMap((key) => [key, prefix(key), between(key), between("", key)])];
  for (const start of [Buffer.of(0), Buffer.of(0xfe), Buffer.of(0xff), Buffer.of(0, 0xff)]) {
    const namespace = new Namespace({ call: () => assert.fail() }, start);
    const outside = keys.filter((key) => !key.subarray(0, start.length).equals(start));
    for (const inner of selections.map(selection)) {
      const outer = namespace.enter(inner);
      for (const key of keys) assert.equal(contains(outer, Buffer.concat([start, key])), contains(inner, key));
      assert.ok(!outside.some((key) => contains(outer, key)));
    }
    assert.ok(contains(namespace.enter(selection(prefix(""))), start));
    assert.deepEqual(namespace.enter(selection("")).key, EMPTY);
  }
});

test("views nest, closing one leaves the client open, and a lock's comparison works in any of them", async (t) => {
  const { a, client } = await setUp(t);
  a.automatic.set(methods.leaseGrant.number, (request) => request.reply(pb.LeaseGrantResponse, { ID: 1n, TTL: 600 }));
  const outer = client.namespace("a/");
  await outer.close();
  const locking = outer.namespace("b/").lock("name");
  const kvs = [{ key: Buffer.from("a/b/name/1"), createRevision: 5 }];
  (await a.next(methods.txn)).reply(pb.TxnResponse, { succeeded: true, responses: [{ responseRange: { kvs } }] });
  (await a.next(methods.txn)).reply(pb.TxnResponse, { succeeded: true, responses: [{ responseRange: {} }] });
  const lock = await locking;
  assert.equal(lock.key.toString(), "name/1");
  for (const view of [client, outer]) {
    const committing = view.txn().if(lock.held).commit();
    const request = await a.next(methods.txn);
    assert.equal(pb.TxnRequest.decode(request.record.payload).compare[0].key.toString(), "a/b/name/1");
    request.send({});
    await committing;
  }
});
