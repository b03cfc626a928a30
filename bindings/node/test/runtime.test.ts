/** The client beside JSON and worker threads. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { test } from "node:test";
import { Worker } from "node:worker_threads";
import { CompactedError } from "../src";
import * as pb from "../src/generated/etcd";
import { type Method, methods } from "../src/transport/methods";
import { setUp } from "./fake-node";

const json = (value: unknown): unknown => JSON.parse(JSON.stringify(value));

test("results keep their bigints and Buffers, and JSON has the bigints as strings", async (t) => {
  const { a, client } = await setUp(t);
  const answer = <T>(method: Method<unknown, T>, response: pb.DeepPartial<T>) =>
    a.automatic.set(method.number, (request) => request.reply(method.response, response));
  const ID = 2n ** 63n - 1n;
  const id = String(ID);
  const key = Buffer.from("k");
  const kv = { key, value: key, createRevision: 1, modRevision: 2, version: 3, lease: ID };
  answer(methods.range, { kvs: [kv] });
  answer(methods.txn, { responses: [{ responsePut: { prevKv: kv } }] });
  answer(methods.leaseGrant, { ID, TTL: 600 });
  answer(methods.leaseLeases, { leases: [{ ID }] });
  answer(methods.memberList, { members: [{ ID }] });
  answer(methods.status, { leader: ID });
  assert.deepEqual(await client.get("k"), kv);
  assert.deepEqual(await client.leases.list(), [ID]);
  assert.deepEqual(json(await client.get("k")), json({ ...kv, lease: id }));
  assert.deepEqual(json(await client.lease(600)), { id, ttl: 600 });
  for (const call of [
    client.txn().commit(),
    client.leases.grant(600),
    client.leases.list(),
    client.members(),
    client.status(),
  ])
    assert.ok(JSON.stringify(await call).includes(`"${id}"`));
  const error = new CompactedError(7);
  assert.deepEqual(json(error), { name: "CompactedError", code: 11, message: error.message, compactRevision: 7 });
});

test("a worker can end at once after close(), also while it connects", async (t) => {
  const { a } = await setUp(t);
  a.automatic.set(methods.range.number, (request) => request.send({}));
  const source = `
    const { Client } = require(${JSON.stringify(require.resolve("../src"))});
    const client = new Client({ endpoints: "${a.endpoint}" });
    client.get("k").then(async () => {
      client.watch("k").catch(() => {});
      await new Promise(setImmediate);
      await client.close();
      throw new Error("the task has failed");
    });`;
  const [error] = (await once(new Worker(source, { eval: true }), "error")) as [Error];
  assert.equal(error.message, "the task has failed");
});

test("a worker with an open client can be terminated", async (t) => {
  const { a } = await setUp(t);
  const kvs = [0, 255, 256, 3 << 20].map((size) => ({ key: Buffer.from("k"), value: Buffer.alloc(size, size) }));
  let calls = 0;
  a.automatic.set(methods.range.number, (request) => request.reply(methods.range.response, { kvs: [kvs[calls++]] }));
  const source = `
    const { Client } = require(${JSON.stringify(require.resolve("../src"))});
    const client = new Client({ endpoints: "${a.endpoint}" });
    Promise.all([1, 2, 3, 4].map((size) => client.get("k".repeat(100 * size)))).then((found) =>
      require("node:worker_threads").parentPort.postMessage(found.map((kv) => kv.value)));`;
  const worker = new Worker(source, { eval: true });
  const [values] = (await once(worker, "message")) as [Uint8Array[]];
  assert.ok(kvs.every((kv, at) => kv.value.equals(values[at])));
  assert.equal(await worker.terminate(), 1);
});
