/** Puts a prefix before the keys of requests, and removes it from the keys of responses. */
import type { CallOptions } from "./deadline";
import type * as pb from "./generated/etcd";
import { prefix, selection } from "./keys";
import type { Caller } from "./transport/channel";
import { type Method, methods } from "./transport/methods";

/** A comparison whose key is complete, so that it means the same in every view. */
export type AbsoluteCompare = pb.Compare & { absolute?: boolean };

const ZERO = Buffer.of(0);
const ONE = Buffer.of(1);

export class Namespace implements Caller {
  readonly #end: Buffer;

  /** @param start The whole prefix, including those of enclosing views. It is not empty. */
  constructor(
    private readonly channel: Caller,
    readonly start: Buffer,
  ) {
    this.#end = selection(prefix(start)).rangeEnd;
  }

  async call<Request, Response>(
    method: Method<Request, Response>,
    request: Request,
    options?: CallOptions,
  ): Promise<Response> {
    const response = await this.channel.call(method, this.#request(method.number, request) as Request, options);
    this.#response(method.number, response);
    return response;
  }

  /** The request with the keys that the cluster knows. A single empty key stays empty, so that it is refused. */
  enter<T extends { key: Buffer; rangeEnd?: Buffer }>(request: T): T {
    const { key, rangeEnd } = request;
    if (!rangeEnd?.length) return key.length ? { ...request, key: this.#prefixed(key) } : request;
    // A range from one zero byte starts at the empty key, unless it is the range of that byte as a prefix.
    const start = key.equals(ZERO) && !rangeEnd.equals(ONE) ? this.start : this.#prefixed(key);
    return { ...request, key: start, rangeEnd: rangeEnd.equals(ZERO) ? this.#end : this.#prefixed(rangeEnd) };
  }

  /** A watch accepts a single empty key, which is the prefix itself. */
  enterWatch<T extends { key: Buffer; rangeEnd: Buffer }>(request: T): T {
    const entered = this.enter(request);
    return entered.key.length ? entered : { ...entered, key: this.start };
  }

  /** Removes the prefix from pairs, in place. */
  strip(pairs: (pb.KeyValue | undefined)[]): void {
    for (const kv of pairs) if (kv) kv.key = kv.key.subarray(this.start.length);
  }

  #prefixed(key: Buffer): Buffer {
    return Buffer.concat([this.start, key]);
  }

  #request(method: number, request: unknown): unknown {
    switch (method) {
      case methods.range.number:
      case methods.put.number:
      case methods.deleteRange.number:
        return this.enter(request as { key: Buffer });
      case methods.txn.number:
        return this.#enterTxn(request as pb.TxnRequest);
      default:
        return request;
    }
  }

  #enterTxn({ compare, success, failure }: pb.TxnRequest): pb.TxnRequest {
    const operation = ({ requestRange, requestPut, requestDeleteRange, requestTxn }: pb.RequestOp): pb.RequestOp => ({
      requestRange: requestRange && this.enter(requestRange),
      requestPut: requestPut && this.enter(requestPut),
      requestDeleteRange: requestDeleteRange && this.enter(requestDeleteRange),
      requestTxn: requestTxn && this.#enterTxn(requestTxn),
    });
    return {
      compare: compare.map((each: AbsoluteCompare) => (each.absolute ? each : this.enter(each))),
      success: success.map(operation),
      failure: failure.map(operation),
    };
  }

  #response(method: number, response: unknown): void {
    switch (method) {
      case methods.range.number:
        return this.strip((response as pb.RangeResponse).kvs);
      case methods.put.number:
        return this.strip([(response as pb.PutResponse).prevKv]);
      case methods.deleteRange.number:
        return this.strip((response as pb.DeleteRangeResponse).prevKvs);
      case methods.txn.number:
        return this.#stripTxn(response as pb.TxnResponse);
      case methods.leaseTimeToLive.number: {
        const lease = response as pb.LeaseTimeToLiveResponse;
        const { length } = this.start;
        lease.keys = lease.keys
          .filter((key) => key.subarray(0, length).equals(this.start))
          .map((key) => key.subarray(length));
      }
    }
  }

  #stripTxn({ responses }: pb.TxnResponse): void {
    for (const { responseRange, responsePut, responseDeleteRange, responseTxn } of responses) {
      if (responseTxn) this.#stripTxn(responseTxn);
      else this.strip(responseRange?.kvs ?? responseDeleteRange?.prevKvs ?? [responsePut?.prevKv]);
    }
  }
}
