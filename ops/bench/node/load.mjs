// Measures the calls a second of the Node client or of npm etcd3. ops/bench/bindings.py runs it.
import { randomBytes } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";

const KEYS = Array.from({ length: 10_000 }, (_, index) => `bench/${String(index).padStart(8, "0")}`);

/** Each has put(), which resolves with the revision, get(), which resolves with the value, and close(). */
const CLIENTS = {
  async kvorum(endpoints) {
    const { Client } = await import("../../../bindings/node/build/src/index.js");
    const client = new Client({ endpoints });
    return {
      put: async (key, value) => (await client.put(key, value)).revision,
      get: async (key) => (await client.get(key))?.value,
      close: () => client.close(),
    };
  },
  async etcd(endpoints) {
    const { Etcd3 } = await import("etcd3");
    const client = new Etcd3({ hosts: endpoints.map((endpoint) => `http://${endpoint}`) });
    return {
      put: async (key, value) => Number((await client.put(key).value(value).exec()).header.revision),
      get: (key) => client.get(key).buffer(),
      close: () => client.close(),
    };
  },
};

const NAMES = ["client", "operation", "endpoints", "in-flight", "warmup", "seconds", "value-bytes"];
const { values } = parseArgs({ options: Object.fromEntries(NAMES.map((name) => [name, { type: "string" }])) });
const missing = NAMES.find((name) => values[name] === undefined);
if (missing) throw new Error(`--${missing} is required`);
if (!Object.hasOwn(CLIENTS, values.client)) throw new Error("--client must be kvorum or etcd");
if (!["put", "get"].includes(values.operation)) throw new Error("--operation must be put or get");

const client = await CLIENTS[values.client](values.endpoints.split(","));
const valueOf = new Map(KEYS.map((key) => [key, randomBytes(Number(values["value-bytes"]))]));

async function put(key) {
  if (!((await client.put(key, valueOf.get(key))) > 0)) throw new Error(`the put of ${key} has no revision`);
}

async function get(key) {
  if (!(await client.get(key))?.equals(valueOf.get(key))) throw new Error(`${key} has a wrong value`);
}

let completed = 0;

/** Keeps the calls in flight while `more` accepts the number of those started. */
async function load(call, more) {
  let started = 0;
  const loop = async () => {
    while (more(started)) {
      await call(KEYS[started++ % KEYS.length]);
      completed++;
    }
  };
  await Promise.all(Array.from({ length: Number(values["in-flight"]) }, loop));
}

let result;

async function measure() {
  await sleep(values.warmup * 1000);
  const [before, start] = [completed, performance.now()];
  await sleep(values.seconds * 1000);
  result = { calls: completed - before, seconds: (performance.now() - start) / 1000 };
}

if (values.operation === "get") await load(put, (started) => started < KEYS.length);
await Promise.all([load({ put, get }[values.operation], () => !result), measure()]);
await client.close();
console.log(JSON.stringify({ client: values.client, operation: values.operation, ...result }));
