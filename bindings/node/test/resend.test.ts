/** The resend table of docs/internals/protocol.md, row by row. */
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { AmbiguousError, type CallOptions, Client, Code, RefusedError, UnavailableError } from "../src";
import { Text } from "../src/errors";
import * as pb from "../src/generated/etcd";
import { methods } from "../src/transport/methods";
import { Kind } from "../src/transport/wire";
import { distant, FakeNode, type Received, setUp } from "./fake-node";

const TIMED_OUT = "etcdserver: request timed out";
const DENIED = "etcdserver: permission denied";

const succeed = (request: Received) => request.reply(pb.PutResponse, { header: { revision: 7 } });

/** A put and its latest attempt, which is the second if it is in doubt. `here` has that attempt. */
async function startPut(t: TestContext, inDoubt: boolean, options: CallOptions = {}) {
  const { a, b, client } = await setUp(t, { user: "ada", password: "secret" });
  b.logins = b.sessionsOpened = 10;
  const put = client.put("k", "v", options);
  const first = await a.next();
  if (!inDoubt) return { client, put, attempt: first, here: a, there: b };
  first.fail(14, TIMED_OUT);
  const attempt = await b.next();
  assertSameWrite(attempt, first);
  return { client, put, attempt, here: b, there: a };
}

function assertSameWrite(again: Received, first: Received): void {
  assert.deepEqual([again.record, again.session], [first.record, first.session]);
  assert.equal(again.session?.acknowledgement, again.record.id);
}

for (const inDoubt of [false, true]) {
  const state = inDoubt ? "in doubt" : "not in doubt";

  test(`${state}: a recorded error is the result`, async (t) => {
    const { put, attempt } = await startPut(t, inDoubt);
    attempt.fail(5, Text.leaseNotFound, Kind.RecordedError);
    await assert.rejects(put, { name: "RefusedError", code: 5, message: Text.leaseNotFound });
  });

  test(`${state}: a lost connection is resent`, async (t) => {
    const { put, attempt, here, there } = await startPut(t, inDoubt);
    here.stop();
    const again = await there.next();
    assertSameWrite(again, attempt);
    succeed(again);
    assert.equal((await put).revision, 7);
  });

  for (const [code, text, moves] of [
    [14, Text.noLeader, true],
    [8, Text.tooManyRequests, false],
    [16, Text.invalidToken, false],
    [3, Text.authOldRevision, false],
  ] as const) {
    test(`${state}: "${text}" is resent`, async (t) => {
      const { put, attempt, here, there } = await startPut(t, inDoubt);
      attempt.fail(code, text);
      const again = await (moves ? there : here).next();
      assert.equal(again.session?.secret, "s1");
      assert.equal(again.token !== attempt.token, code === 16 || code === 3);
      if (inDoubt) assertSameWrite(again, attempt);
      succeed(again);
      assert.equal((await put).revision, 7);
    });
  }

  test(`${state}: any other error is reported`, async (t) => {
    const { put, attempt } = await startPut(t, inDoubt);
    attempt.fail(7, DENIED);
    const message = `kvorum: the write may have been applied, and its retry failed: ${DENIED}`;
    const ambiguous = { name: "AmbiguousError", code: 14, message };
    await assert.rejects(put, inDoubt ? ambiguous : { name: "RefusedError", code: 7, message: DENIED });
  });

  test(`${state}: closing the client makes a write in flight ambiguous`, async (t) => {
    const { client, put } = await startPut(t, inDoubt);
    await Promise.all([assert.rejects(put, AmbiguousError), client.close()]);
    await assert.rejects(client.get("k"), { name: "ClosedError" });
  });
}

test("an expired session is replaced if the write is not in doubt", async (t) => {
  const { put, attempt, here } = await startPut(t, false);
  attempt.fail(5, Text.noSession);
  const again = await here.next();
  assert.equal(again.session?.secret, "s2");
  assert.ok(again.record.id > attempt.record.id);
  succeed(again);
  await put;
});

test("an expired session makes a write in doubt ambiguous", async (t) => {
  const { put, attempt } = await startPut(t, true);
  attempt.fail(5, Text.noSession);
  await assert.rejects(put, AmbiguousError);
});

test("a result that is no longer kept is ambiguous", async (t) => {
  const { put, attempt } = await startPut(t, true);
  attempt.fail(10, "kvorum: the result of the write is no longer kept");
  await assert.rejects(put, { name: "AmbiguousError", code: 10 });
});

test("a deadline is ambiguous only for a write that was sent", async (t) => {
  const { a, client } = await setUp(t);
  const first = client.put("k", "v");
  succeed(await a.next());
  await first;
  await assert.rejects(client.put("k", "v", { timeout: 400 }), { name: "AmbiguousError", code: Code.DeadlineExceeded });
  await assert.rejects(client.get("k", { timeout: 10 }), { name: "UnavailableError", code: Code.DeadlineExceeded });
});

test("a write that is still waiting for its session is unavailable", async (t) => {
  const { a, b, client } = await setUp(t);
  for (const node of [a, b]) node.automatic.set(methods.sessionOpen.number, (open) => open.fail(14, TIMED_OUT));
  await assert.rejects(client.put("k", "v", { timeout: 100 }), UnavailableError);
});

test("a write in doubt is not resent to a node without sessions", async (t) => {
  const { a, b, client } = await setUp(t);
  b.sessions = false;
  const put = client.put("k", "v");
  const first = await a.next();
  first.fail(14, TIMED_OUT);
  const again = await a.next();
  assertSameWrite(again, first);
  succeed(again);
  await put;
  assert.deepEqual(b.inbox, []);
});

for (const reason of ["old node", "old member", "option"]) {
  test(`without a session (${reason}), a write is resent only if it had no effect`, async (t) => {
    const { a, b, client } = await setUp(t, { exactlyOnce: reason !== "option" });
    a.sessions = b.sessions = reason !== "old node";
    if (reason === "old member") a.automatic.set(methods.sessionOpen.number, (open) => open.fail(9, Text.noSessions));
    const put = client.put("k", "v");
    (await a.next()).fail(14, Text.noLeader);
    const again = await b.next();
    assert.equal(again.session, undefined);
    again.fail(14, TIMED_OUT);
    await assert.rejects(put, { name: "AmbiguousError", message: TIMED_OUT });
    assert.equal(a.sessionsOpened + b.sessionsOpened, 0);
  });
}

test("concurrent writes share a batch, and the oldest unfinished one is acknowledged", async (t) => {
  const { a, client } = await setUp(t);
  const puts = [client.put("a", ""), client.put("b", "")];
  const [first, second] = [await a.next(), await a.next()];
  assert.equal(first.batch, second.batch);
  succeed(second);
  await puts[1];
  puts.push(client.put("c", ""));
  const third = await a.next();
  assert.equal(third.session?.acknowledgement, first.record.id);
  succeed(first);
  await puts[0];
  puts.push(client.put("d", ""));
  const fourth = await a.next();
  assert.equal(fourth.session?.acknowledgement, third.record.id);
  [third, fourth].forEach(succeed);
  await Promise.all(puts);
});

test("an aborted call rejects with the reason, and is not sent if it was still queued", async (t) => {
  const controller = new AbortController();
  const { client, put, here } = await startPut(t, false, { signal: controller.signal });
  const queued = client.put("queued", "", { signal: controller.signal });
  await new Promise((resolve) => process.nextTick(resolve));
  controller.abort(new RangeError());
  await Promise.all([assert.rejects(put, RangeError), assert.rejects(queued, RangeError)]);
  const get = client.get("k");
  const next = await here.next();
  assert.equal(next.record.method, methods.range.number);
  next.fail(7, DENIED);
  await assert.rejects(get, RefusedError);
});

test("a login leaves a member that cannot serve after one timeout", async (t) => {
  const { a, b, client } = await setUp(t, { timeout: 200, user: "ada", password: "secret" });
  for (const node of [a, b]) node.automatic.delete(methods.authenticate.number);
  a.automatic.delete(methods.authStatus.number);
  const get = client.get("k", { timeout: 60_000 });
  await a.next(methods.authenticate);
  await a.next(methods.authStatus);
  (await b.next(methods.authenticate)).fail(3, "etcdserver: authentication failed, invalid user ID or password");
  await assert.rejects(get, RefusedError);
});

test("a call that times out behind a login leaves a member that cannot serve", async (t) => {
  const { a, b, client } = await setUp(t, { user: "ada", password: "secret" });
  for (const node of [a, b]) node.automatic.delete(methods.authenticate.number);
  a.automatic.delete(methods.authStatus.number);
  const get = client.get("k");
  await a.next(methods.authenticate);
  await assert.rejects(client.get("k", { timeout: 600 }), UnavailableError);
  const next = client.get("k", { timeout: 4000 }); // ends before the login's own limit
  const refused = Promise.all([assert.rejects(get, RefusedError), assert.rejects(next, RefusedError)]);
  (await b.next(methods.authenticate)).fail(3, "etcdserver: authentication failed, invalid user ID or password");
  await refused;
});

test("a call that times out behind a slow login stays at a member that serves", async (t) => {
  const { a, b, client } = await setUp(t, { user: "ada", password: "secret" });
  a.automatic.delete(methods.authenticate.number);
  for (const node of [a, b]) node.automatic.set(methods.put.number, succeed);
  const put = client.put("k", "v");
  const login = await a.next(methods.authenticate);
  await assert.rejects(client.get("k", { timeout: 1000 }), UnavailableError);
  login.reply(pb.AuthenticateResponse, { token: "slow" });
  await put;
  assert.equal(b.logins, 0);
});

test("a login stays at a member whose round trip exceeds the client's timeout", async (t) => {
  const node = await FakeNode.start(t);
  node.automatic.set(methods.put.number, succeed);
  const endpoints = await distant(t, node, 300);
  const client = new Client({ endpoints, discover: false, timeout: 100, user: "ada", password: "secret" });
  try {
    await client.put("k", "v", { timeout: 10_000 });
  } finally {
    await client.close();
  }
  assert.equal(node.logins, 1);
});

test("one slow Hello does not keep a login at a member that cannot serve", async (t) => {
  const { a, b, client } = await setUp(t, { timeout: 200, user: "ada", password: "secret" });
  for (const node of [a, b]) node.automatic.delete(methods.authenticate.number);
  a.automatic.delete(methods.authStatus.number);
  const greet = a.automatic.get(methods.hello.number)!;
  a.automatic.set(methods.hello.number, (request) => void setTimeout(() => greet(request), 1500));
  const get = client.get("k", { timeout: 60_000 });
  await a.next(methods.authStatus);
  const began = performance.now();
  (await b.next(methods.authenticate)).fail(3, "etcdserver: authentication failed, invalid user ID or password");
  assert.ok(performance.now() - began < 4000, "three such Hellos take 4.5 s");
  await assert.rejects(get, RefusedError);
});
