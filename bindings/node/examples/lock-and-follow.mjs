// Holds a lock, writes under its protection, and follows a prefix.
// Usage: node lock-and-follow.mjs [ENDPOINTS [WRITES]]
import { setTimeout as sleep } from "node:timers/promises";
import { Client, op, prefix } from "kvorum";

const [endpoints, writes = "3"] = process.argv.slice(2);
await using client = new Client({ endpoints });

async function write(lock) {
  for (let step = 1; step <= Number(writes); step++) {
    const { succeeded } = await client
      .txn()
      .if(lock.held)
      .do(op.put("example/jobs/step", `${step}`))
      .commit();
    if (!succeeded) throw new Error("the lock was lost");
    await sleep(100, undefined, { signal: lock.signal });
  }
}

async function follow(watch) {
  for await (const { type, kv } of watch) {
    console.log(`${type} ${kv.key} = ${kv.value}`);
    if (kv.value.toString() === writes) break;
  }
}

await using lock = await client.lock("example/lock", { ttl: 10 });
console.log(`holding the lock with token ${lock.token}`);
await using watch = await client.watch(prefix("example/jobs/"), { signal: lock.signal });
await Promise.all([write(lock), follow(watch)]);
