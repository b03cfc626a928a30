/** Timeouts and cancellation. */
import { invalid, milliseconds } from "./arguments";
import { AmbiguousError, Code, isOutage, messageOf, UnavailableError } from "./errors";

export interface CallOptions {
  /** Milliseconds for the call, including its retries. The default is the client's `timeout`. */
  timeout?: number;
  /** Rejects the call with the signal's reason. A write may still be applied. */
  signal?: AbortSignal;
}

export const CALL_OPTIONS = ["timeout", "signal"] as const;
export const MAX_TIMER = 2 ** 31 - 1;

const listeners = new WeakMap<AbortSignal, Set<(reason: unknown) => void>>();

/**
 * Calls `listener` when the signal aborts, or at once if it has. Returns the function that unsubscribes.
 * All subscribers share one event listener, because EventTarget is slow with many and warns above ten.
 */
export function onAbort(signal: AbortSignal | undefined, listener: (reason: unknown) => void): () => void {
  if (signal === undefined) return ignore;
  if (!(signal instanceof AbortSignal)) throw invalid("signal", "an AbortSignal", signal);
  if (signal.aborted) {
    listener(signal.reason);
    return ignore;
  }
  const all = listeners.get(signal) ?? new Set();
  if (!listeners.has(signal)) {
    listeners.set(signal, all);
    signal.addEventListener("abort", () => all.forEach((each) => each(signal.reason)), { once: true });
  }
  all.add(listener);
  return () => all.delete(listener);
}

/** A controller that also aborts when one of `signals` does. Abort it when done, so that it unsubscribes. */
export function linkedController(...signals: (AbortSignal | undefined)[]): AbortController {
  const controller = new AbortController();
  for (const signal of signals)
    onAbort(
      controller.signal,
      onAbort(signal, (reason) => controller.abort(reason)),
    );
  return controller;
}

/** Makes each look at the signal call `refresh` first, which may abort it. A timer would be late after a pause. */
export function refreshOnRead(signal: AbortSignal, refresh: () => void): void {
  for (const name of ["aborted", "reason", "throwIfAborted"]) {
    Object.defineProperty(signal, name, {
      configurable: true,
      get(): unknown {
        refresh();
        return Reflect.get(AbortSignal.prototype, name, signal);
      },
    });
  }
}

/** Resolves after `delay` milliseconds, or rejects with the signal's reason. */
export function sleep(delay: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => resolve(unsubscribe()), Math.max(0, Math.min(delay, MAX_TIMER)));
    const unsubscribe = onAbort(signal, (reason) => {
      clearTimeout(timer);
      reject(reason);
    });
  });
}

/** Stops waiting for the promise when the signal aborts. The work behind it goes on. */
export function abortable<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => void promise.then(resolve, reject).finally(onAbort(signal, reject)));
}

/**
 * Returns a function that gives the milliseconds to wait after so many failures in a row, from 1. They double, and
 * jitter shortens them by up to half. The delays are the same in every language: docs/internals/protocol.md.
 */
function doubling(first: number, longest: number): (failures: number) => number {
  return (failures) => Math.min(longest, first * 2 ** (failures - 1)) * (0.5 + Math.random() / 2);
}

/** Before an endpoint is dialed again, and between the attempts of work in the background. */
export const backoff = doubling(50, 1000);
/** Before a request is sent again that a node could not serve. */
export const retryBackoff = doubling(25, 500);
/** Before the next login, at any member, after one was rate-limited. */
export const loginBackoff = doubling(1000, 60_000);

/** Whether an idempotent request can still succeed after this error. */
export function isPassing(error: unknown): boolean {
  return isOutage(error) || error instanceof AmbiguousError;
}

/** Repeats an idempotent request until the signal aborts, by default only through outages. */
export async function persist<T>(signal: AbortSignal, request: () => Promise<T>, retries = isPassing): Promise<T> {
  for (let failures = 1; ; failures++) {
    try {
      return await request();
    } catch (error) {
      signal.throwIfAborted();
      if (!retries(error)) throw error;
      await sleep(backoff(failures), signal);
    }
  }
}

export function ignore(): void {}

/** The time limit of one operation, which waits for one thing at a time. Call `clear()` at its end. */
export class Deadline {
  /** The last failure, which a timeout reports as its cause. */
  cause: unknown;
  timedOut = false;
  #ended = false;
  #reason: unknown;
  #interrupt: (reason: unknown) => void = ignore;
  #timer?: NodeJS.Timeout;
  #pause?: NodeJS.Timeout;
  readonly #unsubscribe: (() => void)[];

  constructor(
    readonly timeout: number,
    closed: AbortSignal,
    signal?: AbortSignal,
  ) {
    milliseconds("timeout", timeout);
    const end = (reason: unknown) => this.#end(reason);
    this.#unsubscribe = [onAbort(signal, end), onAbort(closed, end)];
    if (timeout <= MAX_TIMER) this.#timer = setTimeout(() => this.#timeOut(timeout), timeout);
  }

  get ended(): boolean {
    return this.#ended;
  }

  check(): void {
    if (this.#ended) throw this.#reason;
  }

  /** A promise that `start` settles, unless the deadline comes first. */
  promise<T>(start: (resolve: (value: T) => void, reject: (reason: unknown) => void) => void): Promise<T> {
    return new Promise((resolve, reject) => {
      this.check();
      this.#interrupt = reject;
      start(resolve, reject);
    });
  }

  wait<T>(start: () => Promise<T>): Promise<T> {
    return this.promise((resolve, reject) => void start().then(resolve, reject));
  }

  sleep(delay: number): Promise<void> {
    return this.promise((resolve) => (this.#pause = setTimeout(resolve, delay)));
  }

  clear(): void {
    clearTimeout(this.#timer);
    clearTimeout(this.#pause);
    for (const unsubscribe of this.#unsubscribe) unsubscribe();
  }

  #timeOut(timeout: number): void {
    if (this.#ended) return;
    this.timedOut = true;
    const { cause } = this;
    const message = `deadline of ${Math.round(timeout)} ms exceeded${cause ? `: ${messageOf(cause)}` : ""}`;
    this.#end(new UnavailableError(Code.DeadlineExceeded, message, cause ? { cause } : undefined));
  }

  #end(reason: unknown): void {
    if (this.#ended) return;
    this.#ended = true;
    this.#reason = reason;
    this.#interrupt(reason);
  }
}

/** Wraps `start` so that callers share the run that is in progress. */
export function shared<T>(start: () => Promise<T>): () => Promise<T> {
  let running: Promise<T> | undefined;
  return () => (running ??= start().finally(() => (running = undefined)));
}
