/** The driver of the conformance suite: tests/bindings/DRIVER.md. */
import { once } from "node:events";
import { createInterface } from "node:readline";
import {
  Client,
  ClosedError,
  type CurveOptions,
  type Leadership,
  type Lease,
  type Lock,
  op,
  type Operation,
  type OpResult,
  type QueueOptions,
  type Txn,
  type WatchEvent,
} from "../src";
import {
  bytes,
  type Command,
  comparison,
  failure,
  keys,
  leader,
  number,
  pair,
  putOptions,
  rangeOptions,
  result,
} from "./commands";
import { executeViewOp, VIEW_OPS } from "./views";
import { driven, inUpdate } from "./updates";

const clients = new Map<string, Client>();
/** What the commands use: the client, or its view under a namespace. */
const views = new Map<string, Client>();
const leases = new Map<string, Lease>();
const running = new Map<number, AbortController>();
const locks = new Map<string, Lock>();
/** The function that ends each handle. */
const handles = new Map<string, () => unknown>();

function print(line: object): void {
  process.stdout.write(JSON.stringify(line) + "\n");
}

function notify(handle: string, notice: object): void {
  if (handles.has(handle)) print({ notice: handle, ...notice });
}

const SLOW_MILLISECONDS = 10;
const LISTENER_FAULT = "the listener has failed";

/** What a listener does after its notice. `ended` aborts when its handle ends. */
async function misbehave({ listener }: Command, ended: AbortSignal): Promise<void> {
  raise(listener);
  if (listener === "slow") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, SLOW_MILLISECONDS);
  if (listener === "block" && !ended.aborted) await once(ended, "abort");
}

function raise(listener: Command["listener"]): void {
  if (listener === "raise") throw new Error(LISTENER_FAULT);
  // eslint-disable-next-line @typescript-eslint/only-throw-error
  if (listener === "fatal") throw LISTENER_FAULT;
}

// Node reports the exception of an abort listener as uncaught.
process.on("uncaughtException", (error) => {
  console.error(error);
  if (!String(error).endsWith(LISTENER_FAULT)) process.exit(1);
});

async function forward<T>(
  command: Command,
  ended: AbortSignal,
  source: AsyncIterable<T>,
  notice: (item: T) => object,
): Promise<void> {
  try {
    for await (const item of source) {
      notify(command.handle, notice(item));
      await misbehave(command, ended);
    }
  } catch (error) {
    if (!(error instanceof ClosedError)) notify(command.handle, { error: failure(error) });
  }
}

/** A listener that awaits has returned as far as the signal is concerned, so `block` needs nothing here. */
function reportLoss({ handle, listener }: Command, signal: AbortSignal): void {
  const report = () => {
    if (signal.reason instanceof ClosedError || !handles.has(handle)) return;
    notify(handle, { lost: true });
    raise(listener);
  };
  if (signal.aborted) report();
  else signal.addEventListener("abort", report);
}

function lookUp<T>(map: Map<string, T>, name: string): T {
  const found = map.get(name);
  if (found === undefined) throw new Error(`unknown name ${name}`);
  return found;
}

function transaction(client: Client, command: Command): Txn {
  const operation = (each: Command): Operation => {
    if (each.op === "get") return op.range(keys(each), rangeOptions(each));
    if (each.op === "put") return op.put(bytes(each.key), bytes(each.value), putOptions(each));
    if (each.op === "delete") return op.delete(keys(each), { prevKv: each.prev_kv });
    return op.txn(transaction(client, each));
  };
  return client
    .txn()
    .if(...(command.if ?? []).map((each) => (each.held ? lookUp(locks, each.held).held : comparison(each))))
    .do(...(command.then ?? []).map(operation))
    .else(...(command.else ?? []).map(operation));
}

function queueOptions({ ttl, lease_handle }: Command): QueueOptions {
  return { ttl: number(ttl), lease: lease_handle === undefined ? undefined : lookUp(leases, lease_handle) };
}

function curveOptions(command: Command): CurveOptions | undefined {
  const data = (text?: string) => (text !== undefined && command.curve_bytes ? Buffer.from(text) : text);
  if (command.curve_server_key === undefined && command.curve_server_key_data === undefined) return undefined;
  return {
    serverKey: command.curve_server_key,
    clientKey: command.curve_client_key,
    serverKeyData: data(command.curve_server_key_data),
    clientKeyData: data(command.curve_client_key_data),
  };
}

function open(command: Command): Client {
  const { endpoints, discover, user, password } = command;
  return new Client({
    endpoints,
    discover,
    spread: command.spread ?? false,
    user,
    password,
    curve: curveOptions(command),
    timeout: command.timeout_ms,
    exactlyOnce: command.exactly_once,
  });
}

async function execute(command: Command, controller: AbortController): Promise<object | void> {
  if (command.op === "cancel") return running.get(command.target)?.abort();
  if (command.op === "open") {
    const opened = open(command);
    clients.set(command.client, opened);
    views.set(command.client, command.namespace === undefined ? opened : opened.namespace(bytes(command.namespace)));
    return;
  }
  const client = lookUp(views, command.client);
  const { handle, prev_kv: prevKv } = command;
  const { signal } = controller;
  if (VIEW_OPS.includes(command.op)) {
    const listen = (notice: object) => {
      notify(handle, notice);
      return misbehave(command, signal);
    };
    return executeViewOp(client, command, controller, { listen, onEnd: (end) => handles.set(handle, end) });
  }
  const call = { signal, timeout: command.timeout_ms };
  const withRevision = (of: OpResult) => ({ revision: String(of.revision), ...result(of) });
  switch (command.op) {
    case "close":
      return lookUp(clients, command.client).close();
    case "get":
      return withRevision({
        type: "range",
        ...(await client.range(keys(command), { ...rangeOptions(command), ...call })),
      });
    case "stream": {
      const pairs = [];
      for await (const kv of await client.rangeStream(keys(command), { revision: number(command.revision), ...call }))
        pairs.push(pair(kv));
      return { pairs };
    }
    case "put":
      return withRevision({
        type: "put",
        ...(await client.put(bytes(command.key), bytes(command.value), { ...putOptions(command), ...call })),
      });
    case "delete":
      return withRevision({ type: "delete", ...(await client.delete(keys(command), { prevKv, ...call })) });
    case "txn":
      return withRevision({ type: "txn", ...(await transaction(client, command).commit(call)) });
    case "update": {
      const body = driven((run) => print({ notice: handle, run }));
      return { value: await client.update(body, call) };
    }
    case "in_update":
      return inUpdate(command);
    case "compact":
      return client.compact(Number(command.revision), call);
    case "grant": {
      const { id, ttl } = await client.leases.grant(Number(command.ttl), call);
      return { lease: String(id), ttl: String(ttl) };
    }
    case "revoke":
      return client.leases.revoke(BigInt(command.lease!), call);
    case "time_to_live": {
      const info = await client.leases.timeToLive(BigInt(command.lease!), { keys: true, ...call });
      return {
        ttl: String(info?.ttl ?? -1),
        granted: String(info?.grantedTtl ?? 0),
        keys: info?.keys.map((key) => key.toString("hex")) ?? [],
      };
    }
    case "lease": {
      const lease = await client.lease(Number(command.ttl), call);
      handles.set(handle, () => lease.revoke());
      leases.set(handle, lease);
      reportLoss(command, lease.signal);
      return { lease: String(lease.id), ttl: String(lease.ttl) };
    }
    case "watch": {
      const only = command.filter && ({ noput: "delete", nodelete: "put" } as const)[command.filter];
      const watch = await client.watch(keys(command), {
        startRevision: number(command.revision),
        prevKv,
        only,
        ...call,
      });
      handles.set(handle, () => {
        watch.close();
        controller.abort();
      });
      const source: AsyncIterable<WatchEvent | WatchEvent[]> = command.listener === "slow" ? watch : watch.batches();
      return void forward(command, signal, source, (events) => ({
        events: [events].flat().map((event) => ({ type: event.type, pair: pair(event.kv), prev: pair(event.prevKv) })),
      }));
    }
    case "abandon": {
      // A promise cannot tell that nobody awaits it any more, so the application's timeout is a signal.
      const timeout = AbortSignal.timeout(command.timeout_ms!);
      try {
        await (await client.lock(bytes(command.name), { ...queueOptions(command), signal: timeout })).release();
      } catch (error) {
        if (error !== timeout.reason) throw error;
      }
      return;
    }
    case "connected":
      return { connected: client.isConnected };
    case "on_connection": {
      const remove = client.onConnectionChange((connected) => {
        notify(handle, { connected });
        return misbehave(command, signal);
      });
      handles.set(handle, () => {
        remove();
        controller.abort();
      });
      return;
    }
    case "held":
      return { held: !lookUp(locks, handle).signal.aborted };
    case "lock":
    case "try_lock":
    case "campaign": {
      if (call.timeout !== undefined) setTimeout(() => controller.abort(new Error("timed out")), call.timeout).unref();
      const name = bytes(command.name);
      const options = { ...queueOptions(command), signal };
      const lock = await (command.op === "campaign"
        ? client.election(name).campaign(bytes(command.value), options)
        : client[command.op === "lock" ? "lock" : "tryLock"](name, options));
      if (!lock) return;
      locks.set(handle, lock);
      handles.set(handle, () => lock.release());
      reportLoss(command, lock.signal);
      return { token: String(lock.token), key: lock.key.toString("hex") };
    }
    case "proclaim":
      return (lookUp(locks, handle) as Leadership).proclaim(bytes(command.value), call);
    case "leader":
      return { leader: leader(await client.election(bytes(command.name)).leader(call)) };
    case "observe":
      handles.set(handle, () => controller.abort());
      return void forward(command, signal, client.election(bytes(command.name)).observe({ signal }), (each) => ({
        leader: leader(each),
      }));
    case "end": {
      const end = lookUp(handles, handle);
      handles.delete(handle);
      return void (await end());
    }
    default:
      throw new Error(`unknown op ${command.op}`);
  }
}

createInterface({ input: process.stdin })
  .on("line", (line) => {
    const command = JSON.parse(line) as Command;
    const { id } = command;
    const controller = new AbortController();
    running.set(id, controller);
    execute(command, controller)
      .then((ok) => print({ id, ok: ok ?? {} }))
      .catch((error) => print({ id, error: failure(error) }))
      .finally(() => running.delete(id));
  })
  .on("close", () => clients.forEach((client) => void client.close()));
