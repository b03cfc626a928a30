/** Converts between the JSON of tests/bindings/DRIVER.md and the binding's arguments and results. */
import * as kvorum from "../src";

export interface Command {
  id: number;
  op: string;
  client: string;
  handle: string;
  target: number;
  timeout_ms?: number;
  endpoints: string[];
  spread?: boolean;
  namespace?: string;
  lease_handle?: string;
  listener?: "raise" | "fatal" | "block" | "slow";
  discover?: boolean;
  exactly_once?: boolean;
  user?: string;
  password?: string;
  curve_server_key?: string;
  curve_client_key?: string;
  curve_server_key_data?: string;
  curve_client_key_data?: string;
  curve_bytes?: boolean;
  name: string;
  key: string;
  end?: string;
  prefix?: boolean;
  value?: string;
  revision?: string;
  limit?: string;
  lease?: string;
  ttl?: string;
  serializable?: boolean;
  keys_only?: boolean;
  count_only?: boolean;
  prev_kv?: boolean;
  sort_order?: kvorum.RangeOptions["order"];
  sort_target?: kvorum.RangeOptions["sortBy"];
  filter?: "noput" | "nodelete";
  if?: Condition[];
  then?: Command[];
  else?: Command[];
}

export interface Condition {
  held?: string;
  key: string;
  end?: string;
  target: "value" | "version" | "create" | "mod" | "lease";
  is: kvorum.Operator;
  operand: string;
}

export const bytes = (hex = "") => Buffer.from(hex, "hex");
export const number = (decimal?: string) => (decimal === undefined ? undefined : Number(decimal));

export function keys({ key, end, prefix }: Pick<Command, "key" | "end" | "prefix">): kvorum.Keys {
  if (prefix) return kvorum.prefix(bytes(key));
  return end === undefined ? bytes(key) : { key: bytes(key), end: bytes(end) };
}

export function rangeOptions(command: Command): kvorum.RangeOptions {
  return {
    revision: number(command.revision),
    limit: number(command.limit),
    serializable: command.serializable,
    keysOnly: command.keys_only,
    countOnly: command.count_only,
    order: command.sort_order,
    sortBy: command.sort_target,
  };
}

export function putOptions({ lease, prev_kv }: Command): kvorum.PutOptions {
  return { lease: lease === undefined ? undefined : BigInt(lease), prevKv: prev_kv };
}

export function comparison(condition: Condition): kvorum.Comparison {
  const { target, is, operand } = condition;
  if (target === "value") return kvorum.compare.value(keys(condition), is, bytes(operand));
  if (target === "lease") return kvorum.compare.lease(keys(condition), is, BigInt(operand));
  const { version, createRevision: create, modRevision: mod } = kvorum.compare;
  return { version, create, mod }[target](keys(condition), is, Number(operand));
}

export function pair(kv: kvorum.KeyValue | undefined) {
  if (!kv) return null;
  return {
    key: kv.key.toString("hex"),
    value: kv.value.toString("hex"),
    create: String(kv.createRevision),
    mod: String(kv.modRevision),
    version: String(kv.version),
    lease: String(kv.lease),
  };
}

export function leader(found: kvorum.Leader | undefined) {
  return found
    ? { key: found.key.toString("hex"), value: found.value.toString("hex"), token: String(found.token) }
    : null;
}

/** A result without its revision. */
export function result(of: kvorum.OpResult): object {
  switch (of.type) {
    case "range":
      return { pairs: of.kvs.map(pair), count: String(of.count), more: of.more };
    case "put":
      return { prev: pair(of.prevKv) };
    case "delete":
      return { deleted: String(of.deleted), prev: of.prevKvs.map(pair) };
    case "txn":
      return { succeeded: of.succeeded, results: of.results.map(result) };
  }
}

export function failure(error: unknown): object {
  if (!(error instanceof kvorum.KvorumError)) {
    return {
      class: error instanceof Error && error.name === "AbortError" ? "cancelled" : "other",
      code: 0,
      text: String(error),
    };
  }
  const kind =
    error instanceof kvorum.RefusedError
      ? "refused"
      : error instanceof kvorum.UnavailableError
        ? "unavailable"
        : "ambiguous";
  const compacted = error instanceof kvorum.CompactedError && error.compactRevision > 0;
  return {
    class: kind,
    code: error.code,
    text: error.message,
    ...(compacted && { compact_revision: String(error.compactRevision) }),
  };
}
