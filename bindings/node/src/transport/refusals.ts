/**
 * How long a running watch outlasts a refused CURVE key. While keys are rotated, the two ends can disagree for a while.
 * That looks like a mistake in the settings, and only time tells the two apart.
 */
const PATIENCE_MILLISECONDS = 60_000;
/** A refused watch asks again about once a second. After this time, a refusal begins a new series. */
const GAP_MILLISECONDS = 15_000;

/** The latest series of refusals by all endpoints. */
export class Refusals {
  #firstAt = -Infinity;
  #lastAt = -Infinity;

  add(now: number): void {
    if (now > this.#lastAt + GAP_MILLISECONDS) this.#firstAt = now;
    this.#lastAt = now;
  }

  get arePermanent(): boolean {
    return this.#lastAt - this.#firstAt >= PATIENCE_MILLISECONDS;
  }
}
