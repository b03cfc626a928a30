/** Results, and their conversion from protobuf messages. Revisions and counts are numbers; IDs are bigints. */
import type * as pb from "./generated/etcd";

export interface KeyValue {
  key: Buffer;
  value: Buffer;
  createRevision: number;
  modRevision: number;
  /** The number of puts since the key was created. */
  version: number;
  /** The ID of the key's lease, or 0n. */
  lease: bigint;
}

export interface RangeResult {
  /** The store's revision when it responded. */
  revision: number;
  kvs: KeyValue[];
  /** The number of keys in the range, regardless of `limit`. */
  count: number;
  /** Whether `limit` has left keys out. */
  more: boolean;
}

export interface PutResult {
  revision: number;
  /** The replaced pair, with the option `prevKv`. */
  prevKv: KeyValue | undefined;
}

export interface DeleteResult {
  revision: number;
  deleted: number;
  /** The deleted pairs, with the option `prevKv`. */
  prevKvs: KeyValue[];
}

export interface TxnResult {
  revision: number;
  /** Whether all comparisons held. */
  succeeded: boolean;
  /** One result for each operation of the branch that ran. */
  results: OpResult[];
}

export type OpResult =
  | ({ type: "range" } & RangeResult)
  | ({ type: "put" } & PutResult)
  | ({ type: "delete" } & DeleteResult)
  | ({ type: "txn" } & TxnResult);

const TO_JSON: PropertyDescriptor = {
  configurable: true,
  writable: true,
  value(this: object): unknown {
    const plain = (value: unknown) => (typeof value === "bigint" ? String(value) : value);
    if (Array.isArray(this)) return this.map(plain);
    return Object.fromEntries(Object.entries(this).map(([name, value]) => [name, plain(value)]));
  },
};

/** Lets JSON.stringify write the result's bigints, as decimal strings. The result stays equal to a plain object. */
export function serializable<T extends object>(result: T): T {
  return Object.defineProperty(result, "toJSON", TO_JSON);
}

export function revisionOf({ header }: { header: pb.ResponseHeader | undefined }): number {
  return Number(header?.revision ?? 0);
}

export function keyValue({ key, value, createRevision, modRevision, version, lease }: pb.KeyValue): KeyValue {
  return serializable({
    key,
    value,
    createRevision: Number(createRevision),
    modRevision: Number(modRevision),
    version: Number(version),
    lease,
  });
}

export function rangeResult(response: pb.RangeResponse, revision = revisionOf(response)): RangeResult {
  return { revision, kvs: response.kvs.map(keyValue), count: Number(response.count), more: response.more };
}

export function putResult(response: pb.PutResponse, revision = revisionOf(response)): PutResult {
  return { revision, prevKv: response.prevKv && keyValue(response.prevKv) };
}

export function deleteResult(response: pb.DeleteRangeResponse, revision = revisionOf(response)): DeleteResult {
  return { revision, deleted: Number(response.deleted), prevKvs: response.prevKvs.map(keyValue) };
}

export function txnResult(response: pb.TxnResponse, revision = revisionOf(response)): TxnResult {
  const results = response.responses.map((op): OpResult => {
    if (op.responseRange) return { type: "range", ...rangeResult(op.responseRange, revision) };
    if (op.responsePut) return { type: "put", ...putResult(op.responsePut, revision) };
    if (op.responseDeleteRange) return { type: "delete", ...deleteResult(op.responseDeleteRange, revision) };
    if (op.responseTxn) return { type: "txn", ...txnResult(op.responseTxn, revision) };
    throw new Error("the transaction was executed, but one of its results has an unknown type");
  });
  return { revision, succeeded: response.succeeded, results };
}
