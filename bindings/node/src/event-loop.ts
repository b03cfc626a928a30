/**
 * Keeps a loop over buffered items from starving the event loop.
 *
 * Awaiting a settled promise runs only microtasks. So a `for await` over a backlog would let no timer run and no socket
 * be read until the backlog ends, and leases would expire.
 */
import { setImmediate } from "node:timers";

const SLICE_MILLISECONDS = 5;

/** The time since the event loop's last turn. All loops share it, so that nested and short ones count too. */
let slice: { endsAt: number; turn: Promise<void> } | undefined;

/**
 * Returns the event loop's next turn if one is due, and otherwise undefined. Await it before handing out each item, and
 * check for cancellation after that.
 */
export function dueTurn(): Promise<void> | undefined {
  if (slice && performance.now() >= slice.endsAt) return slice.turn.then(beginSlice);
  beginSlice();
  return undefined;
}

/** Begins a slice, unless one has begun since the last turn. */
function beginSlice(): void {
  slice ??= {
    endsAt: performance.now() + SLICE_MILLISECONDS,
    turn: new Promise((resolve) =>
      setImmediate(() => {
        slice = undefined;
        resolve();
      }),
    ),
  };
}
