/**
 * The time that a dial has for the ZeroMQ handshake: docs/internals/protocol.md, "Reconnecting".
 *
 * A short limit passes over a silent member quickly, but a distant one needs more. The limit follows the outcomes of
 * earlier dials and no clock, so it also grows for a client that rarely calls.
 */
import { formatAddress, type Target } from "./addresses";

export const CONNECT_MILLISECONDS = 2000;
const REDIAL_MILLISECONDS = 300;

export class HandshakeLimit {
  #next = CONNECT_MILLISECONDS;
  /**
   * The next limit of each address whose last dial ran out of time. A near member that accepts connections but cannot
   * serve would otherwise reset the limit before it suffices for a distant one.
   */
  readonly #ofSlow = new Map<string, number>();

  millisecondsFor(target: Target): number {
    return Math.max(this.#next, this.#ofSlow.get(keyOf(target)) ?? 0);
  }

  /** Records a handshake that has succeeded after so many milliseconds. */
  met(target: Target, elapsed: number): void {
    this.#next = twice(elapsed);
    this.#ofSlow.delete(keyOf(target));
  }

  /** Records a handshake that has run out of time. */
  exceeded(target: Target): void {
    this.#next = twice(this.millisecondsFor(target));
    this.#ofSlow.set(keyOf(target), this.#next);
  }
}

function twice(milliseconds: number): number {
  return Math.min(CONNECT_MILLISECONDS, Math.max(REDIAL_MILLISECONDS, 2 * milliseconds));
}

function keyOf({ ip, port }: Target): string {
  return formatAddress({ host: ip, port });
}
