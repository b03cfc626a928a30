/** The time limits of dials and of refused watches. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { HandshakeLimit } from "../src/transport/handshake-limit";
import { Refusals } from "../src/transport/refusals";

test("a dial gets somewhat more than the quickest handshake has taken, within bounds", () => {
  const limit = new HandshakeLimit();
  assert.equal(limit.milliseconds, 2000);
  for (const [elapsed, expected] of [
    [1500, 2000],
    [400, 600],
    [900, 600],
    [1, 300],
  ]) {
    limit.met(elapsed);
    assert.equal(limit.milliseconds, expected);
  }
});

test("the limit grows with the lost time until the client has recovered", () => {
  const limit = new HandshakeLimit();
  for (const expected of [300, 300, 300, 450, 675, 1012, 1518, 2000]) {
    limit.met(1);
    assert.equal(Math.floor(limit.milliseconds), expected);
    limit.exceeded();
  }
  limit.recovered();
  assert.equal(limit.milliseconds, 300);
});

test("refusals are permanent after 60 s without a gap", () => {
  const refusals = new Refusals();
  refusals.add(0);
  for (let seconds = 100; seconds <= 160; seconds += 10) {
    assert.equal(refusals.arePermanent, false);
    refusals.add(seconds * 1000);
  }
  assert.equal(refusals.arePermanent, true);
});
