/**
 * Finds the outages of the connection for watches that the log does not show as part of the client's own.
 *
 * Watches may use another member than the calls, and fail alone. That is known only once the calls' connection has
 * worked after the loss, so the lines are held back until then.
 */

/** For how long the calls must work after the loss. A stopping member does not close all its connections at once. */
const APART_MILLISECONDS = 1000;
/** How much later than the calls the watches may get over the same outage. */
const SETTLE_MILLISECONDS = 5000;
const HELD_MAX = 16;

interface Outage {
  lostAt: number;
  loss: string;
  endedAt: number;
  recovery: string;
  isLogged: boolean;
}

export class WatchOutages {
  readonly #held: Outage[] = [];
  #present?: Outage;

  served(endpoint: string): void {
    const outage = this.#present;
    if (!outage) return;
    outage.endedAt = performance.now();
    const seconds = (outage.endedAt - outage.lostAt) / 1000;
    outage.recovery = `the watches continue at ${endpoint} after ${seconds.toFixed(1)} s`;
    this.#present = undefined;
  }

  /** Notes the end of a connection that watches need. */
  lost(endpoint: string, cause: string): void {
    if (this.#present || this.#held.length >= HELD_MAX) return;
    const loss = `the watches have lost ${endpoint}: ${cause.replace(`lost the connection to ${endpoint}: `, "")}`;
    this.#present = { lostAt: performance.now(), loss, endedAt: Infinity, recovery: "", isLogged: false };
    this.#held.push(this.#present);
  }

  /** The lines that are due. The calls work now, and their last outage ended at `regainedAt`. */
  *take(regainedAt: number): Generator<string> {
    const settledAt = regainedAt + SETTLE_MILLISECONDS;
    for (let outage = this.#held[0]; outage; outage = this.#held[0]) {
      if (!outage.isLogged && outage.endedAt >= settledAt) {
        if (performance.now() < Math.max(outage.lostAt + APART_MILLISECONDS, settledAt)) return;
        outage.isLogged = true;
        yield outage.loss;
      }
      if (outage === this.#present) return;
      this.#held.shift();
      if (outage.isLogged) yield outage.recovery;
    }
  }
}
