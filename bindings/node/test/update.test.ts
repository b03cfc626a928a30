/** The promises and buffers of an update. The conformance suite has its other rules. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { ClosedError, Code, RefusedError } from "../src";
import * as pb from "../src/generated/etcd";
import { methods } from "../src/transport/methods";
import { setUp, skipTime } from "./fake-node";

test("a failed read that the function no longer awaits is not an unhandled rejection", async (t) => {
  const { a, client } = await setUp(t);
  const updated = client.update(async (update) => {
    const [first, second] = [update.get("a"), update.get("b")];
    return [await first, await second];
  });
  const reads = [await a.next(methods.range), await a.next(methods.range)];
  for (const read of reads.reverse()) read.fail(Code.PermissionDenied, "etcdserver: permission denied");
  await assert.rejects(updated, RefusedError);
  await setImmediate();
});

test("a node's error for a read is not ambiguous", async (t) => {
  const { a, client } = await setUp(t);
  const updated = client.update((update) => update.get("k"));
  (await a.next(methods.range)).fail(Code.Internal, "the read has failed");
  await assert.rejects(updated, { name: "UnavailableError", code: Code.Internal, message: "the read has failed" });
});

test("a change to a buffer from get() does not change the commit", async (t) => {
  const { a, client } = await setUp(t);
  const updated = client.update(async (update) => {
    update.put("k", "v");
    (await update.get("k"))!.value.fill(0);
  });
  const commit = await a.next(methods.txn);
  assert.equal(pb.TxnRequest.decode(commit.record.payload).success[0].requestPut!.value.toString(), "v");
  commit.reply(pb.TxnResponse, { succeeded: true });
  await updated;
});

test("a function that blocks the event loop beyond the deadline is not committed", async (t) => {
  const { client } = await setUp(t);
  const updated = client.update((update) => {
    update.put("k", "v");
    skipTime(t, 60_000);
  });
  await assert.rejects(updated, { name: "UnavailableError", code: Code.DeadlineExceeded });
});

test("the deadline and close() end the wait for a function that hangs", async (t) => {
  const { client } = await setUp(t);
  const hang = () => new Promise<void>(() => {});
  await assert.rejects(client.update(hang, { timeout: 1 }), { name: "UnavailableError", code: Code.DeadlineExceeded });
  await Promise.all([assert.rejects(client.update(hang), ClosedError), client.close()]);
});
