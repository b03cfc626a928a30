import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { inspect } from "node:util";
import { curveKeyPair, Reply, Router } from "zeromq";
import { Client } from "../src";
import { publicKeyOf } from "../src/transport/curve-text";

test("a key that the node does not allow is refused before the deadline", async (t) => {
  const { publicKey, secretKey } = curveKeyPair();
  const directory = mkdtempSync(join(tmpdir(), "kvorum-"));
  const serverKey = join(directory, "server.key");
  writeFileSync(serverKey, `public-key = "${publicKey}"`);
  const authenticator = new Reply({ linger: 0 });
  const node = new Router({ linger: 0, curveServer: true, curveSecretKey: secretKey });
  await authenticator.bind("inproc://zeromq.zap.01");
  await node.bind("tcp://127.0.0.1:*");
  const client = new Client({ endpoints: node.lastEndpoint!, timeout: 60_000, curve: { serverKey } });
  t.after(async () => {
    await client.close();
    node.close();
    authenticator.close();
    rmSync(directory, { recursive: true });
  });
  void (async () => {
    for await (const [version, id] of authenticator) await authenticator.send([version, id, "400", "", "", ""]);
  })();
  await assert.rejects(client.get("k"), /RefusedError: .* does not allow this client's CURVE key/);
});

test("no error repeats a secret key that stands in place of its path", (t) => {
  const { publicKey, secretKey } = curveKeyPair();
  const directory = mkdtempSync(join(tmpdir(), "kvorum-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const serverKey = join(directory, "server.key");
  writeFileSync(serverKey, `public-key = "${publicKey}"`);
  const isSilent = (error: unknown) => {
    const shown = inspect(error);
    return /Error: curve/.test(shown) && !shown.includes(secretKey.slice(0, 8)) && !shown.includes("<Buffer");
  };
  for (const key of [secretKey, `curve\n    secret-key = "${secretKey}"\n`, Buffer.from(secretKey)] as string[]) {
    assert.throws(() => new Client({ curve: { serverKey, clientKey: key } }), isSilent);
    assert.throws(() => new Client({ curve: { serverKey: key } }), isSilent);
  }
  assert.throws(() => new Client({ curve: secretKey as never }), isSilent);
  assert.throws(() => new Client({ curve: { serverKey: "missing.key" } }), /missing\.key/);
});

test("an empty path does not turn CURVE off", () => {
  assert.throws(() => new Client({ curve: { serverKey: "" } }), /curve.serverKey must be a nonempty string/);
  assert.throws(() => new Client({ curve: "" as never }), /curve must be an object/);
});

test("keys from memory are not shown, and exclude the same key's file", async () => {
  const { publicKey, secretKey } = curveKeyPair();
  const curve = { serverKeyData: publicKey, clientKeyData: secretKey };
  const client = new Client({ curve });
  assert.ok(!inspect(client, { depth: Infinity, showHidden: true }).includes(secretKey));
  await client.close();
  assert.throws(() => new Client({ curve: { ...curve, clientKey: "app.key_secret" } }), /not both/);
  assert.throws(() => new Client({ curve: { clientKeyData: secretKey } }), /needs the cluster's public key/);
  assert.throws(() => new Client({ curve: { ...curve, clientKeyData: null as never } }), /must be a string/);
});

test("the public key of a secret one is that of libzmq", () => {
  for (let round = 0; round < 100; round++) {
    const { publicKey, secretKey } = curveKeyPair();
    assert.equal(publicKeyOf(secretKey), publicKey);
  }
});
