/** The options of reads and writes, and their conversion to protobuf messages. */
import { type Bytes, bytes, choice, integer, leaseId, type LeaseRef } from "./arguments";
import type * as pb from "./generated/etcd";
import { type Keys, selection } from "./keys";

export interface GetOptions {
  /** Read at this past revision. */
  revision?: number;
  /** Read the connected member's own state, which needs no quorum but can be stale. */
  serializable?: boolean;
  keysOnly?: boolean;
}

export interface RangeOptions extends GetOptions {
  limit?: number;
  countOnly?: boolean;
  sortBy?: "key" | "version" | "create" | "mod" | "value";
  order?: "ascend" | "descend";
  minModRevision?: number;
  maxModRevision?: number;
  minCreateRevision?: number;
  maxCreateRevision?: number;
}

export interface PutOptions {
  /** Delete the key when this lease ends. */
  lease?: LeaseRef;
  /** Return the replaced pair. */
  prevKv?: boolean;
  /** Keep the key's value. The given one must be empty. */
  ignoreValue?: boolean;
  /** Keep the key's lease. */
  ignoreLease?: boolean;
}

export interface DeleteOptions {
  /** Return the deleted pairs. */
  prevKv?: boolean;
}

export const GET_OPTIONS = ["revision", "serializable", "keysOnly"] as const;
export const RANGE_OPTIONS = [
  ...GET_OPTIONS,
  "limit",
  "countOnly",
  "sortBy",
  "order",
  "minModRevision",
  "maxModRevision",
  "minCreateRevision",
  "maxCreateRevision",
] as const;
export const PUT_OPTIONS = ["lease", "prevKv", "ignoreValue", "ignoreLease"] as const;
export const DELETE_OPTIONS = ["prevKv"] as const;

const ORDERS: Record<string, pb.RangeRequest_SortOrder> = { ascend: 1, descend: 2 };
const SORT_TARGETS: Record<string, pb.RangeRequest_SortTarget> = { key: 0, version: 1, create: 2, mod: 3, value: 4 };

export function optional(name: string, value: number | undefined): bigint {
  return value === undefined ? 0n : integer(name, value);
}

export function rangeRequest(keys: Keys, options: RangeOptions): pb.RangeRequest {
  const { key, rangeEnd } = selection(keys);
  return {
    key,
    rangeEnd,
    limit: optional("limit", options.limit),
    revision: optional("revision", options.revision),
    sortOrder: options.order === undefined ? 0 : choice("order", options.order, ORDERS),
    sortTarget: options.sortBy === undefined ? 0 : choice("sortBy", options.sortBy, SORT_TARGETS),
    serializable: !!options.serializable,
    keysOnly: !!options.keysOnly,
    countOnly: !!options.countOnly,
    minModRevision: optional("minModRevision", options.minModRevision),
    maxModRevision: optional("maxModRevision", options.maxModRevision),
    minCreateRevision: optional("minCreateRevision", options.minCreateRevision),
    maxCreateRevision: optional("maxCreateRevision", options.maxCreateRevision),
  };
}

export function putRequest(key: Bytes, value: Bytes, options: PutOptions): pb.PutRequest {
  return {
    key: bytes("key", key),
    value: bytes("value", value),
    lease: options.lease === undefined ? 0n : leaseId(options.lease),
    prevKv: !!options.prevKv,
    ignoreValue: !!options.ignoreValue,
    ignoreLease: !!options.ignoreLease,
  };
}

export function deleteRequest(keys: Keys, options: DeleteOptions): pb.DeleteRangeRequest {
  return { ...selection(keys), prevKv: !!options.prevKv };
}
