/** Transactions: comparisons, operations and the builder. */
import { type Bytes, bytes, checkOptions, choice, integer, invalid, leaseId, type LeaseRef } from "./arguments";
import { CALL_OPTIONS, type CallOptions } from "./deadline";
import type * as pb from "./generated/etcd";
import { type Keys, selection } from "./keys";
import type { AbsoluteCompare } from "./namespace";
import * as requests from "./requests";
import { txnResult, type TxnResult } from "./results";
import type { Caller } from "./transport/channel";
import { methods } from "./transport/methods";

export type Operator = "=" | "!=" | "<" | ">";

const OPERATORS: Record<Operator, pb.Compare_CompareResult> = { "=": 0, ">": 1, "<": 2, "!=": 3 };

/** A condition of a transaction, from `compare`. */
export class Comparison {
  readonly #message: pb.Compare;

  /** @internal */
  constructor(keys: Keys, operator: Operator, target: pb.Compare_CompareTarget, operand: Partial<AbsoluteCompare>) {
    this.#message = { ...selection(keys), result: choice("operator", operator, OPERATORS), target, ...operand };
  }

  /** @internal */
  static message(this: void, comparison: Comparison): pb.Compare {
    if (comparison instanceof Comparison) return comparison.#message;
    throw invalid("a condition", "made by compare", comparison);
  }
}

/** An operation of a transaction, from `op`. */
export class Operation {
  readonly #message: pb.RequestOp;

  /** @internal */
  constructor(message: pb.RequestOp) {
    this.#message = message;
  }

  /** @internal */
  static message(this: void, operation: Operation): pb.RequestOp {
    if (operation instanceof Operation) return operation.#message;
    throw invalid("an operation", "made by op", operation);
  }
}

/** Comparisons. One of a range must hold for all of its keys. A missing key has no value, and 0 for the rest. */
export const compare = {
  version: (keys: Keys, operator: Operator, version: number) =>
    new Comparison(keys, operator, 0, { version: integer("version", version) }),
  createRevision: (keys: Keys, operator: Operator, revision: number) =>
    new Comparison(keys, operator, 1, { createRevision: integer("revision", revision) }),
  modRevision: (keys: Keys, operator: Operator, revision: number) =>
    new Comparison(keys, operator, 2, { modRevision: integer("revision", revision) }),
  value: (keys: Keys, operator: Operator, value: Bytes) =>
    new Comparison(keys, operator, 3, { value: bytes("value", value) }),
  lease: (keys: Keys, operator: Operator, lease: LeaseRef) =>
    new Comparison(keys, operator, 4, { lease: leaseId(lease) }),
};

/** Operations, with the options of the client's methods. */
export const op = {
  range(keys: Keys, options: requests.RangeOptions = {}): Operation {
    checkOptions(options, requests.RANGE_OPTIONS);
    return new Operation({ requestRange: requests.rangeRequest(keys, options) });
  },
  put(key: Bytes, value: Bytes, options: requests.PutOptions = {}): Operation {
    checkOptions(options, requests.PUT_OPTIONS);
    return new Operation({ requestPut: requests.putRequest(key, value, options) });
  },
  delete(keys: Keys, options: requests.DeleteOptions = {}): Operation {
    checkOptions(options, requests.DELETE_OPTIONS);
    return new Operation({ requestDeleteRange: requests.deleteRequest(keys, options) });
  },
  txn(nested: Txn): Operation {
    if (!(nested instanceof Txn)) throw invalid("a nested transaction", "made by client.txn()", nested);
    return new Operation({ requestTxn: Txn.message(nested) });
  },
};

/** Builds a transaction. Each method adds to it. There is no `then`, because `await` would call it. */
export class Txn {
  readonly #channel: Caller;
  #request: pb.TxnRequest = { compare: [], success: [], failure: [] };

  /** @internal */
  constructor(channel: Caller) {
    this.#channel = channel;
  }

  /** @internal */
  static message(this: void, txn: Txn): pb.TxnRequest {
    return txn.#request;
  }

  if(...comparisons: Comparison[]): this {
    this.#request = { ...this.#request, compare: this.#request.compare.concat(comparisons.map(Comparison.message)) };
    return this;
  }

  /** Adds operations that run if all comparisons hold. */
  do(...operations: Operation[]): this {
    this.#request = { ...this.#request, success: this.#request.success.concat(operations.map(Operation.message)) };
    return this;
  }

  /** Adds operations that run otherwise. */
  else(...operations: Operation[]): this {
    this.#request = { ...this.#request, failure: this.#request.failure.concat(operations.map(Operation.message)) };
    return this;
  }

  async commit(options: CallOptions = {}): Promise<TxnResult> {
    checkOptions(options, CALL_OPTIONS);
    const readOnly = [...this.#request.success, ...this.#request.failure].every((each) => each.requestRange);
    return txnResult(await this.#channel.call(readOnly ? methods.readOnlyTxn : methods.txn, this.#request, options));
  }
}
