// The load program for the Node client and npm etcd3. ops/bench/bindings.py describes its options and output.
import { randomBytes } from "node:crypto";
import { on } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";

/**
 * Each has put(), which resolves with the revision, get() with the value, range() with the pairs, and close().
 * watch() yields arrays of events.
 */
const CLIENTS = {
  async kvorum(endpoints, secrets) {
    const { Client, prefix } = await import("../../../bindings/node/build/src/index.js");
    const keys = { serverKey: `${secrets}/server.key`, clientKey: `${secrets}/client.key_secret` };
    const client = new Client({ endpoints, curve: secrets ? keys : undefined });
    return {
      put: async (key, value) => (await client.put(key, value)).revision,
      get: async (key) => (await client.get(key))?.value,
      range: async (start) => (await client.range(prefix(start))).kvs,
      async *watch(start, startRevision) {
        await using watch = await client.watch(prefix(start), { startRevision });
        yield* watch.batches();
      },
      close: () => client.close(),
    };
  },
  async etcd(hosts, secrets) {
    const { Etcd3 } = await import("etcd3");
    const credentials = secrets ? { rootCertificate: readFileSync(`${secrets}/ca.pem`) } : undefined;
    // Node refuses an IP address as the server's name.
    const grpcOptions = secrets ? { "grpc.ssl_target_name_override": "localhost" } : {};
    const client = new Etcd3({ hosts, credentials, grpcOptions });
    return {
      put: async (key, value) => Number((await client.put(key).value(value).exec()).header.revision),
      get: (key) => client.get(key).buffer(),
      range: async (start) => (await client.getAll().prefix(start).exec()).kvs,
      async *watch(start, startRevision) {
        const watcher = client.watch().prefix(start).startRevision(String(startRevision)).watcher();
        try {
          for await (const [response] of on(watcher, "data")) yield response.events;
        } finally {
          void watcher.cancel(); // kvorum's client does not wait for the server either
        }
      },
      close: () => client.close(),
    };
  },
};

const TEXTS = ["client", "endpoints", "secrets", "prefix"];
const NUMBERS = ["prefix_keys", "revision", "value_bytes", "in_flight", "bulk_in_flight"];
const TIMES = ["first_warmup", "warmup", "seconds"];
const NAMES = [...TEXTS, ...NUMBERS, ...TIMES];
const { values: spec } = parseArgs({ options: Object.fromEntries(NAMES.map((name) => [name, { type: "string" }])) });
const missing = NAMES.find((name) => spec[name] === undefined);
if (missing) throw new Error(`--${missing} is required`);
if (!Object.hasOwn(CLIENTS, spec.client)) throw new Error("--client must be kvorum or etcd");
for (const name of [...NUMBERS, ...TIMES]) spec[name] = Number(spec[name]);

const client = await CLIENTS[spec.client](spec.endpoints.split(","), spec.secrets);
const KEYS = Array.from({ length: 10_000 }, (_, index) => Buffer.from(`bench/${String(index).padStart(8, "0")}`));
const VALUES = KEYS.map((key) => Buffer.concat([key, randomBytes(spec.value_bytes - key.length)]));

function check(key, value) {
  const isRight = value?.length === spec.value_bytes && key.every((byte, index) => value[index] === byte);
  if (!isRight) throw new Error(`${key} has a wrong value`);
}

/** Each checks its result, and resolves with the number of its keys or events. */
const OPERATIONS = {
  async get(index) {
    check(KEYS[index], await client.get(KEYS[index]));
    return 1;
  },
  async range() {
    const pairs = await client.range(spec.prefix);
    if (pairs.length !== spec.prefix_keys) throw new Error(`a range has ${pairs.length} keys`);
    for (const { key, value } of pairs) check(key, value);
    return pairs.length;
  },
  async watch() {
    let count = 0;
    for await (const events of client.watch(spec.prefix, spec.revision)) {
      for (const { kv } of events) check(kv.key, kv.value);
      count += events.length;
      if (count >= spec.prefix_keys) break;
    }
    if (count !== spec.prefix_keys) throw new Error(`a watch has ${count} events`);
    return count;
  },
  async put(index) {
    const revision = await client.put(KEYS[index], VALUES[index]);
    if (!(revision > 0)) throw new Error(`the put of ${KEYS[index]} has no revision`);
    return 1;
  },
};

async function measure(operation, inFlight, warmup) {
  let [started, keys, result] = [0, 0, undefined];
  const repeat = async () => {
    while (!result) {
      const count = await OPERATIONS[operation](started++ % KEYS.length);
      keys += count;
    }
  };
  const time = async () => {
    await sleep(warmup * 1000);
    const [before, start, cpuBefore] = [keys, performance.now(), process.cpuUsage()];
    await sleep(spec.seconds * 1000);
    const { user, system } = process.cpuUsage(cpuBefore);
    const seconds = (performance.now() - start) / 1000;
    result = { operation, keys: keys - before, seconds, cpu_seconds: (user + system) / 1e6 };
  };
  await Promise.all([...Array.from({ length: inFlight }, repeat), time()]);
  console.log(JSON.stringify(result));
}

await OPERATIONS.get(0); // connects
await measure("get", spec.in_flight, spec.first_warmup);
await measure("range", spec.bulk_in_flight, spec.warmup);
await measure("watch", spec.bulk_in_flight, spec.warmup);
await measure("put", spec.in_flight, spec.warmup);
await client.close();
