export type { Bytes, LeaseRef } from "./arguments";
export type { Access, Auth, Permission } from "./auth";
export type { BytesMap } from "./bytes-map";
export { Client, type ClientOptions, type Member, type Status } from "./client";
export type { CallOptions } from "./deadline";
export type { Election, Leader, Leadership } from "./election";
export {
  AmbiguousError,
  ClosedError,
  Code,
  CompactedError,
  KvorumError,
  LostError,
  RefusedError,
  UnavailableError,
} from "./errors";
export { between, type KeyRange, type Keys, prefix } from "./keys";
export type { Lease, LeaseInfo, Leases } from "./lease";
export type { Lock } from "./lock";
export type { QueueOptions } from "./queue";
export type { RangeStream } from "./range-stream";
export type { DeleteOptions, GetOptions, PutOptions, RangeOptions } from "./requests";
export type { DeleteResult, KeyValue, OpResult, PutResult, RangeResult, TxnResult } from "./results";
export type { Instance, RegisterOptions, Service, ServiceOptions } from "./service";
export type { CurveOptions } from "./transport/curve";
export { compare, type Comparison, op, type Operation, type Operator, type Txn } from "./txn";
export type { Update } from "./update";
export type { Changes, View, ViewOptions, WaitOptions } from "./view";
export type { Watch, WatchEvent, WatchOptions } from "./watch";
