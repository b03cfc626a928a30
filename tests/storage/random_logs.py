"""Seeded logs with requests of every kind, their replay, and a digest of its result."""

from __future__ import annotations

import hashlib
import random

from storage.engine.base import Engine
from storage.keyspace import Keyspace, Result
from tests.storage.model import Model
from tests.storage.trial import modelled
from tests.support.requests_at_random import Dice
from tests.support.stores import complete, entry

ENTRIES = 300


def a_log(seed: int) -> list[bytes]:
    """Entries with requests of every kind, from three origins, some of them twice."""
    dice, model = Dice(seed, alarms=True), Model()
    log: list[bytes] = []
    while len(log) < ENTRIES:
        wanted = []
        for _ in range(dice.random.randint(1, 6)):
            dice.revision = model.revision
            wanted.append(dice.write())
            modelled(model, wanted[-1])
        log.append(entry(len(log) + 1, *wanted, origin=dice.random.randint(1, 3)))
        if dice.maybe(0.1):
            log.append(dice.random.choice(log))
    return log


def replayed(keyspace: Keyspace, log: list[bytes], cuts: random.Random, sweeps: bool) -> list[Result]:
    results = []
    while keyspace.applied[0] < len(log):
        turn, new = keyspace.begin(), []
        for _ in range(min(cuts.choice([1, 1, 3, 20]), len(log) - turn.index)):
            new += turn.apply(turn.index + 1, 1, log[turn.index]).results
        keyspace.commit(turn)
        results += [complete(keyspace, result) for result in new]
        while sweeps and cuts.random() < 0.4 and keyspace.sweep():
            pass
    return results


def digest(engine: Engine) -> str:
    found = hashlib.sha256()
    for key, value in engine.scan(b"\0", b"\xff"):
        found.update(b"%d %d " % (len(key), len(value)) + key + value)
    return found.hexdigest()
