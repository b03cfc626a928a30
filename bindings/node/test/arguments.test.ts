import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, compare, op, prefix } from "../src";
import { leaseId } from "../src/arguments";
import { serializable } from "../src/results";
import { reachable } from "../src/transport/addresses";
import { setUp } from "./fake-node";

const wrong = (value: unknown) => value as never;

test("bad options of the client name their cause", () => {
  assert.throws(() => new Client({ endpoints: "http://127.0.0.1:2379" }), /endpoint must be host:port/);
  assert.throws(() => new Client({ endpoints: "127.0.0.1:70000" }), /endpoint must be host:port/);
  assert.throws(() => new Client({ endpoints: [] }), /endpoints must be/);
  assert.throws(() => new Client({ user: "ada" }), /password must be/);
  assert.throws(() => new Client({ timeout: NaN }), /timeout must be/);
  assert.throws(() => new Client(wrong({ hosts: "" })), /unknown option "hosts"/);
  assert.throws(
    () => new Client({ curve: { serverKey: __filename } }),
    /not a file of CURVE keys: it has no public key/,
  );
});

test("bad arguments name their cause, and nothing is sent", async (t) => {
  const { a, client } = await setUp(t);
  await assert.rejects(client.put("k", wrong(5)), /value must be a string or Uint8Array, not 5/);
  await assert.rejects(client.put("k", "", { lease: wrong(5) }), /lease must be/);
  await assert.rejects(client.put("k", "", { lease: 2n ** 63n }), /lease must be/);
  await assert.rejects(client.get(wrong(prefix("k"))), /key must be/);
  await assert.rejects(client.get("k", { signal: wrong({}) }), /signal must be/);
  await assert.rejects(client.delete(wrong(undefined)), /key must be/);
  await assert.rejects(client.delete("k", wrong({ prefix: true })), /unknown option "prefix"/);
  await assert.rejects(client.range("k", { limit: 1.5 }), /limit must be/);
  await assert.rejects(client.watch("k", { only: wrong("puts") }), /only must be one of put, delete/);
  await assert.rejects(client.put("\ud800", ""), /key must be text without unpaired surrogates/);
  await assert.rejects(client.delete("a\udc00"), /key must be text without unpaired surrogates/);
  await assert.rejects(client.put("😀", "😀".slice(1)), /value must be text without unpaired surrogates/);
  await assert.rejects(client.lock(""), /name must be nonempty/);
  await assert.rejects(client.lock("k", { ttl: -1 }), /ttl must be/);
  await assert.rejects(client.lock("k", { lease: wrong(1n) }), /lease must be/);
  assert.throws(() => compare.value("k", wrong("=="), ""), /operator must be/);
  assert.throws(() => client.txn().do(wrong(compare.value("k", "=", ""))), /operation must be/);
  assert.deepEqual(a.inbox, []);
});

test("a lease ID is accepted as JSON.stringify writes it", () => {
  for (const id of [0n, 5n, -5n, 2n ** 63n - 1n, -(2n ** 63n)]) {
    const parsed = JSON.parse(JSON.stringify(serializable({ id }))) as { id: string };
    assert.equal(leaseId(parsed), id);
    assert.equal(leaseId(parsed.id), id);
  }
  for (const id of ["", " 5", "5\n", "05", "0x5", "5n", "1e3", "1.0", "-", String(2n ** 63n)])
    assert.throws(() => leaseId(id), /lease must be/);
});

test("JSON.stringify accepts an uncommitted transaction", async (t) => {
  const { client } = await setUp(t);
  const txn = client.txn().if(compare.lease("k", "=", "5"));
  assert.equal(JSON.stringify(txn.do(op.range("k")).else(op.txn(client.txn().do(op.range("k"))))), "{}");
});

test("the end of a prefix", () => {
  const range = (...start: number[]) =>
    Object.values(prefix(Buffer.from(start))).map((each: string) => [...Buffer.from(each)]);
  assert.deepEqual(range(1, 2), [
    [1, 2],
    [1, 3],
  ]);
  assert.deepEqual(range(1, 255), [[1, 255], [2]]);
  assert.deepEqual(range(255), [[255], [0]]);
  assert.deepEqual(range(), [[0], [0]]);
});

test("unusable advertised hosts are replaced", () => {
  const host = (advertised: string, source: string) =>
    reachable(`tcp://${advertised}:1`, { host: source, port: 2 }).host;
  assert.equal(host("0.0.0.0", "db"), "db");
  assert.equal(host("[::1]", "db"), "db");
  assert.equal(host("127.0.0.2", "localhost"), "127.0.0.2");
  assert.equal(host("other", "db"), "other");
});
