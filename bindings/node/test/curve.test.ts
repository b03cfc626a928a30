import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { curveKeyPair, Reply, Router } from "zeromq";
import { Client } from "../src";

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
