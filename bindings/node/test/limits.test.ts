/** The time limits of dials and of refused watches. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { HandshakeLimit } from "../src/transport/handshake-limit";
import { Refusals } from "../src/transport/refusals";

const [NEAR, FAR] = [1, 2].map((port) => ({ host: "localhost", ip: "127.0.0.1", port }));

test("a dial gets twice the time of the last handshake, within bounds", () => {
  const limit = new HandshakeLimit();
  assert.equal(limit.millisecondsFor(FAR), 2000);
  for (const [elapsed, expected] of [
    [1, 300],
    [400, 800],
    [1500, 2000],
  ]) {
    limit.met(NEAR, elapsed);
    assert.equal(limit.millisecondsFor(FAR), expected);
  }
});

test("the limit of a slow address keeps growing while another succeeds", () => {
  const limit = new HandshakeLimit();
  for (const expected of [300, 600, 1200, 2000, 2000]) {
    limit.met(NEAR, 1);
    assert.equal(limit.millisecondsFor(NEAR), 300);
    assert.equal(limit.millisecondsFor(FAR), expected);
    limit.exceeded(FAR);
    assert.equal(limit.millisecondsFor(NEAR), limit.millisecondsFor(FAR));
  }
  limit.met(FAR, 1);
  assert.equal(limit.millisecondsFor(FAR), 300);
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
