/** The gRPC status codes that errors carry. */
export enum Code {
  Cancelled = 1,
  Unknown = 2,
  InvalidArgument = 3,
  DeadlineExceeded = 4,
  NotFound = 5,
  AlreadyExists = 6,
  PermissionDenied = 7,
  ResourceExhausted = 8,
  FailedPrecondition = 9,
  Aborted = 10,
  OutOfRange = 11,
  Unimplemented = 12,
  Internal = 13,
  Unavailable = 14,
  DataLoss = 15,
  Unauthenticated = 16,
}

/** A failed request. `code` and `message` are the node's if the error came from a node. */
export abstract class KvorumError extends Error {
  constructor(
    readonly code: Code,
    message: string,
    options?: ErrorOptions,
  ) {
    super(message, options);
    this.name = new.target.name;
  }

  /** @internal */
  toJSON(): object {
    return { ...this, message: this.message };
  }
}

/** The request had no effect, and a retry would be refused too. */
export class RefusedError extends KvorumError {}

/** The request had no effect, and a retry can succeed. */
export class UnavailableError extends KvorumError {}

/** The write may have been applied, or may still be, at most once. Read before you retry. */
export class AmbiguousError extends KvorumError {}

/** The revision has been compacted. */
export class CompactedError extends RefusedError {
  /** @param compactRevision The oldest readable revision if a watch ended with this error, and otherwise 0. */
  constructor(readonly compactRevision = 0) {
    super(Code.OutOfRange, Text.compacted);
  }
}

/** A lease has ended or could not be renewed in time, or the key of a lock or leader is gone. */
export class LostError extends Error {
  override name = "LostError";
}

/** The client has been closed. */
export class ClosedError extends Error {
  override name = "ClosedError";
}

/** The error texts that the client acts on. */
export const Text = {
  authNotEnabled: "etcdserver: authentication is not enabled",
  authOldRevision: "etcdserver: revision of auth store is old",
  compacted: "etcdserver: mvcc: required revision has been compacted",
  invalidToken: "etcdserver: invalid auth token",
  keyRefused: "the node does not allow this client's CURVE key",
  leaseNotFound: "etcdserver: requested lease not found",
  noLeader: "etcdserver: no leader",
  noSession: "kvorum: session not found",
  noSessions: "kvorum: sessions need a newer release on every member",
  noSpace: "etcdserver: mvcc: database space exceeded",
  notAccepted: "kvorum: the server or its proxy has not accepted the request",
  notKept: "kvorum: the result of the write is no longer kept",
  noUser: "etcdserver: user name is empty",
  tooLarge: "etcdserver: request is too large",
  tooManyRequests: "etcdserver: too many requests",
  unhealthy: "etcdserver: unhealthy cluster",
} as const;

const REFUSED_CODES = new Set<Code>([3, 5, 6, 7, 9, 11, 12, 16]);
const REFUSED_TEXTS = new Set([
  "auth: authentication failed, password was given for no password user",
  "etcdserver: corrupt cluster",
  "etcdserver: re-configuration failed due to not enough started members",
  "grpc: error unmarshalling request",
]);
const UNAVAILABLE_TEXTS = new Set<string>([Text.noLeader, Text.notAccepted, Text.unhealthy]);

const sentByNodes = new WeakSet<KvorumError>();

/** The error for a status and text that a node sent. */
export function fromWire(code: Code, text: string): KvorumError {
  const error = classify(code, text);
  sentByNodes.add(error);
  return error;
}

/** Whether a node has sent the error, as opposed to the client's own, such as for a lost connection. */
export function isFromNode(error: KvorumError): boolean {
  return sentByNodes.has(error);
}

function classify(code: Code, text: string): KvorumError {
  if (text === Text.compacted) return new CompactedError();
  if (REFUSED_CODES.has(code) || REFUSED_TEXTS.has(text)) return new RefusedError(code, text);
  if (code === Code.ResourceExhausted || UNAVAILABLE_TEXTS.has(text)) return new UnavailableError(code, text);
  return new AmbiguousError(code, text);
}

/** Whether the error is about one member or a passing state, so that the client tries again by itself. */
export function isTransient(error: unknown): error is KvorumError {
  if (!(error instanceof KvorumError) || error.message === Text.unhealthy) return false;
  return error.code === Code.Unavailable || error.message === Text.tooManyRequests;
}

/** Whether the error is a timeout or another outage, as opposed to a refusal or a cancellation. */
export function isOutage(error: unknown): error is KvorumError {
  return isTransient(error) || (error instanceof KvorumError && error.code === Code.DeadlineExceeded);
}

/** Whether a node has refused the handshake because of the client's CURVE key. */
export function isRefusedKey(error: unknown): error is RefusedError {
  return error instanceof RefusedError && error.message.endsWith(Text.keyRefused);
}

export function hasText(error: unknown, text: string): boolean {
  return error instanceof KvorumError && error.message === text;
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
