/**
 * Decides whether a view is current.
 *
 * It stops being so when its watch's stream ends, or when a change waits for LAG_MILLISECONDS. A new stream proves
 * nothing, because its member may lag or have no leader. So a *check*, a linearizable read, tells the revision that the
 * view must reach. While all is well, nothing is sent.
 */
import type { WatchPosition } from "./watch";

/** How long a change that the client has received may wait for the view, as behind a slow callback. */
const LAG_MILLISECONDS = 3000;
const RETRY_MILLISECONDS = 500;

/** A read that began while `stream` was live, and had delivered everything up to `delivered`. */
interface Check {
  stream: number;
  delivered: number;
  revision?: number;
  retryAt: number;
}

/** `applied` is always the revision that the view shows. */
export class Currency {
  readonly #watch: { readonly position: WatchPosition };
  readonly #readRevision: () => Promise<number>;
  /** The stream on which the view has caught up. */
  #stream?: number;
  #check?: Check;
  /** The view has applied every change that had arrived by this time. */
  #freshAt = performance.now();
  /** `at` is the next value of `#freshAt`, once the view has reached `revision`. */
  #mark = { revision: 0, at: this.#freshAt };

  /** With `isCurrent`, the view begins as current, on the watch's present stream. */
  constructor(watch: { readonly position: WatchPosition }, readRevision: () => Promise<number>, isCurrent: boolean) {
    this.#watch = watch;
    this.#readRevision = readRevision;
    if (isCurrent) this.#stream = watch.position.stream;
  }

  holds(applied: number): boolean {
    const { stream } = this.#watch.position;
    return stream !== undefined && stream === this.#stream && !this.#lags(applied);
  }

  /** Whether the cluster has lost revisions that the watch had delivered, as after a restore. */
  get hasGoneBack(): boolean {
    return this.#check?.revision !== undefined && this.#check.revision < this.#check.delivered;
  }

  /** Takes note of the view's progress. Call it after each change, and several times within LAG_MILLISECONDS. */
  update(applied: number): void {
    this.#measureLag(applied);
    const { stream, next, changed } = this.#watch.position;
    if (stream === undefined || stream === this.#stream || this.hasGoneBack) return;
    const check = this.#check;
    if (!check || performance.now() >= check.retryAt || (check.revision !== undefined && check.stream !== stream)) {
      this.#startCheck(stream, next - 1);
    } else if (check.revision !== undefined && next > check.revision && applied >= Math.min(check.revision, changed)) {
      this.#stream = stream;
      this.#check = undefined;
    }
  }

  /** If the read fails, the view stays stale. A lasting refusal ends its watch too. */
  #startCheck(stream: number, delivered: number): void {
    const check: Check = { stream, delivered, retryAt: Infinity };
    this.#check = check;
    this.#readRevision().then(
      (revision) => (check.revision = revision),
      () => (check.retryAt = performance.now() + RETRY_MILLISECONDS),
    );
  }

  #lags(applied: number): boolean {
    return applied < this.#watch.position.changed && performance.now() - this.#freshAt > LAG_MILLISECONDS;
  }

  /** Advances `#freshAt`. A view that still lags then has to catch up as on a new stream. */
  #measureLag(applied: number): void {
    const { changed } = this.#watch.position;
    const now = performance.now();
    if (applied >= this.#mark.revision) {
      this.#freshAt = applied >= changed ? now : this.#mark.at;
      this.#mark = { revision: changed, at: now };
    }
    if (this.#lags(applied)) this.#stream = undefined;
  }
}
