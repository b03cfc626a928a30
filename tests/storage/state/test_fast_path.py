"""The fast path in C and the general way write the same bytes and give the same answers."""

from __future__ import annotations

import random

import pytest

from kvorum import wire
from kvorum.wire import Kind
from storage.keyspace import Keyspace
from storage.proposal_format import pack_proposal
from tests.native.batches import request
from tests.storage.fast_paths import Counted, NoFastPath
from tests.support.memory_engine import MemoryEngine
from tests.support.requests_at_random import Dice
from tests.support.stores import contents


def log(seed: int) -> list[bytes]:
    dice, entries = Dice(seed, alarms=seed % 2 == 1), []
    for number in range(1, 100):
        dice.revision = 4 * number
        batch = [wire.encode(*_record(dice, id)) for id in range(dice.random.randint(1, 12))]
        entries.append(pack_proposal(3, 1, number, b"".join(batch)))
    return entries


def _record(dice: Dice, id: int) -> tuple[int, int, int, int, bytes]:
    method, payload = request(dice)
    return method, Kind.CALL, 0, id, payload


@pytest.mark.soak(except_every=5)
@pytest.mark.parametrize("prev", [False, True])
@pytest.mark.parametrize("seed", range(12))
def test_both_ways_lead_to_the_same(seed: int, prev: bool) -> None:
    fast, general, silent = (Keyspace(MemoryEngine()) for _ in range(3))
    general._fast = NoFastPath(general._cache)
    fast._fast = counted = Counted(fast._cache)
    dice, at, entries = random.Random(seed), 0, log(seed)
    while at < len(entries):
        until = min(at + dice.choice([1, 1, 4]), len(entries))
        turns = [keyspace.begin(prev=prev) for keyspace in (fast, general, silent)]
        for index in range(at, until):
            outcome = turns[0].apply(index + 1, 1, entries[index])
            assert outcome == turns[1].apply(index + 1, 1, entries[index])
            turns[2].apply(index + 1, 1, entries[index], needs_results=False)
        changes = [each.commit(turn).changes for each, turn in zip((fast, general, silent), turns, strict=True)]
        if prev:
            assert changes[0] == changes[1] == changes[2]
        at = until
    assert contents(fast.engine) == contents(general.engine) == contents(silent.engine)
    assert seed % 2 or counted.done > 100, "an alarm keeps requests from the fast path"
