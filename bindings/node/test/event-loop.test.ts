import assert from "node:assert/strict";
import { test } from "node:test";
import { dueTurn } from "../src/event-loop";
import { work } from "./backlog";

test("loops over backlogs let timers run, and advance together", async () => {
  const counts = [0, 0];
  let due = false;
  setTimeout(() => (due = true), 30);
  const loop = async (index: number) => {
    while (!due && counts[index]++ < 1000) {
      await dueTurn();
      work();
    }
  };
  await Promise.all([loop(0), loop(1)]);
  assert.ok(due);
  assert.ok(Math.abs(counts[0] - counts[1]) <= 2, counts.join());
});
