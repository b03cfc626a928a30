/** Checks that a loop over a backlog lets timers run. */
import assert from "node:assert/strict";

/** Blocks the event loop for a millisecond. */
export function work(): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1);
}

/** Works on the items until a timer has run, which must be among the first 50. */
export async function assertSharesEventLoop(items: AsyncIterable<unknown>): Promise<void> {
  const seen = [];
  let hasRun = false;
  for await (const item of items) {
    if (seen.push(item) === 1) setTimeout(() => (hasRun = true), 1);
    if (hasRun) return;
    assert.ok(seen.length < 50, "no timer has run");
    work();
  }
  assert.fail("the backlog has ended");
}
