/** Which endpoint and address a client uses. */
import assert from "node:assert/strict";
import dns from "node:dns/promises";
import { test, type TestContext } from "node:test";
import { Client, type ClientOptions } from "../src";
import { Text } from "../src/errors";
import * as pb from "../src/generated/etcd";
import { methods } from "../src/transport/methods";
import { FakeNode } from "./fake-node";

/** Makes each node answer a get with its index as the version, unless the index is in `leaderless`. */
function number(nodes: FakeNode[], leaderless: number[] = []): void {
  nodes.forEach((node, version) =>
    node.automatic.set(methods.range.number, (request) =>
      leaderless.includes(version)
        ? request.fail(14, Text.noLeader)
        : request.reply(pb.RangeResponse, { kvs: [{ version }] }),
    ),
  );
}

/** The nodes that serve new clients. It stops at `enough` nodes, but not before the third client. */
async function chosen(options: ClientOptions, enough: number): Promise<number[]> {
  const seen = new Set<number>();
  for (let round = 0; round < 3 || (round < 60 && seen.size < enough); round++) {
    const client = new Client(options);
    seen.add((await client.get("k").finally(() => client.close()))!.version);
  }
  return [...seen].sort();
}

async function members(t: TestContext): Promise<FakeNode[]> {
  const nodes = [await FakeNode.start(t), await FakeNode.start(t), await FakeNode.start(t)];
  for (const node of nodes) node.others = nodes.filter((other) => other !== node);
  return nodes;
}

test("clients start at any given endpoint, and fail over to any member, unless they keep the order", async (t) => {
  const nodes = await members(t);
  const [a, b, c] = nodes.map((node) => node.endpoint);
  number(nodes);
  assert.deepEqual(await chosen({ endpoints: [a, b] }, 2), [0, 1]);
  assert.deepEqual(await chosen({ endpoints: [b, a], spread: false }, 1), [1]);
  number(nodes, [0]);
  assert.deepEqual(await chosen({ endpoints: a }, 2), [1, 2]);
  assert.deepEqual(await chosen({ endpoints: [a, c], spread: false }, 1), [2]);
});

test("all addresses of a name are used", { skip: process.platform !== "linux" }, async (t) => {
  const first = await FakeNode.start(t);
  const port = first.endpoint.split(":")[2];
  const nodes = [first, await FakeNode.start(t, `127.0.0.2:${port}`), await FakeNode.start(t, `127.0.0.3:${port}`)];
  nodes.pop()!.stop();
  const found = [3, 1, 2].map((last) => ({ address: `127.0.0.${last}`, family: 4 }));
  t.mock.method(dns, "lookup", () => Promise.resolve([...found]));
  const options = { endpoints: `store.test:${port}`, discover: false };
  number(nodes);
  assert.deepEqual(await chosen(options, 2), [0, 1]);
  assert.deepEqual(await chosen({ ...options, spread: false }, 1), [0]);
  number(nodes, [0]);
  assert.deepEqual(await chosen({ ...options, spread: false }, 1), [1]);
});

test("after an outage, a call does not wait for the dial of a refresh", async (t) => {
  const intervals = t.mock.method(globalThis, "setInterval");
  const [balancer, hidden] = [await FakeNode.start(t), await FakeNode.start(t)];
  balancer.advertised = { native: hidden.endpoint };
  balancer.others = [hidden];
  hidden.automatic.delete(methods.hello.number);
  number([balancer]);
  const client = new Client({ endpoints: balancer.endpoint, timeout: 60_000 });
  t.after(() => client.close());
  const [refresh] = intervals.mock.calls.find((call) => call.arguments[1] === 30_000)!.arguments;
  await client.get("k");
  balancer.stop();
  const refreshes = setInterval(refresh, 20);
  await hidden.next(methods.hello);
  clearInterval(refreshes);
  number([await FakeNode.start(t, new URL(balancer.endpoint).host)]);
  await client.get("k", { timeout: 1800 }); // the refresh's Hello has 2 s
});
