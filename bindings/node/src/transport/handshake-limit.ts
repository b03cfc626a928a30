/**
 * The time that a dial has for the ZeroMQ handshake: docs/internals/protocol.md, "Reconnecting".
 *
 * A short limit passes over a silent member quickly, but a distant one needs more. The limit follows the outcomes of
 * earlier dials and no clock, so it also grows for a client that rarely calls.
 */
export const CONNECT_MILLISECONDS = 2000;
const REDIAL_MILLISECONDS = 300;
const MARGIN = 1.5;

export class HandshakeLimit {
  #quickest = Infinity;
  /** The time that dials have lost since the last recovery. */
  #lost = 0;

  get milliseconds(): number {
    return Math.min(CONNECT_MILLISECONDS, Math.max(REDIAL_MILLISECONDS, MARGIN * this.#quickest, this.#lost / 2));
  }

  /** Records a handshake that has succeeded after so many milliseconds. */
  met(elapsed: number): void {
    this.#quickest = Math.min(this.#quickest, elapsed);
  }

  /** Records a handshake that has run out of time. */
  exceeded(): void {
    this.#lost += this.milliseconds;
  }

  /**
   * Records that the reconnect is over. A handshake does not show that: a near member without a leader would keep the
   * dials of the distant ones short for ever.
   */
  recovered(): void {
    this.#lost = 0;
  }
}
