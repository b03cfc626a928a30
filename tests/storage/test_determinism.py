"""Members that apply the same log hold the same bytes (docs/internals/traps.md, T5)."""

from __future__ import annotations

import hashlib
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

import storage.mvcc.compaction
import storage.mvcc.history
import storage.mvcc.range_tombstones
import storage.state.cleaning
from storage.engine.base import Engine
from storage.keyspace import Keyspace
from tests.storage.random_logs import a_log, digest, replayed
from tests.support.memory_engine import LossyEngine, MemoryEngine
from tests.support.stores import contents


def few_are_many(seed: int, monkeypatch: pytest.MonkeyPatch, step: int = 1) -> None:
    """`step`: the rows in the smallest step of what is done in the background."""
    monkeypatch.setattr(storage.mvcc.range_tombstones, "KEYS_MAX", seed % 3)
    monkeypatch.setattr(storage.state.cleaning, "STEP_ROWS", step + seed % 4)
    monkeypatch.setattr(storage.mvcc.compaction, "STEP_CHANGES", step + seed % 5)
    monkeypatch.setattr(storage.mvcc.history, "STEP_ROWS", step + seed % 2)


@pytest.mark.soak(except_every=5)
@pytest.mark.parametrize("seed", range(4))
def test_turns_and_sweeps_make_no_difference_to_the_bytes(
    engine: Engine, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed % 2:
        few_are_many(seed // 2, monkeypatch, step=40)
    log = a_log(seed)
    one, other = Keyspace(MemoryEngine()), Keyspace(engine)
    results = replayed(one, log, random.Random(1), sweeps=False)
    assert replayed(other, log, random.Random(seed + 2), sweeps=True) == results
    while one.sweep():
        pass
    while other.sweep():
        pass
    assert contents(one.engine) == contents(other.engine)


@pytest.mark.integration
def test_the_hash_seed_makes_no_difference_to_the_bytes() -> None:
    """The order of a set or a dictionary of bytes must not affect what is stored (docs/internals/traps.md,
    T5)."""
    found = {
        subprocess.run(
            [sys.executable, "-m", "tests.storage.test_determinism"],
            env={**os.environ, "PYTHONHASHSEED": seed},
            cwd=Path(__file__).parents[2],
            stdout=subprocess.PIPE,
            check=True,
            timeout=60,
        ).stdout
        for seed in ("0", "1", "4711")
    }
    assert len(found) == 1


@pytest.mark.integration
@pytest.mark.soak(except_for=["1-24"])
@pytest.mark.parametrize(("seed", "step"), [(1, 24), *((seed, 3) for seed in range(4))])
def test_a_crash_at_any_batch_changes_nothing_in_the_end(seed: int, step: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whatever prefix survives, applying the log from the applied index on gives the same answers and the same bytes
    (docs/internals/traps.md, T1)."""
    if seed % 2:
        few_are_many(seed // 2, monkeypatch, step=40)
    log = a_log(seed)
    whole = Keyspace(MemoryEngine())
    answers = replayed(whole, log, random.Random(0), sweeps=False)
    starts = [0]
    fresh = Keyspace(MemoryEngine())
    for data in log:
        turn = fresh.begin()
        starts.append(starts[-1] + len(turn.apply(turn.index + 1, 1, data).results))
        fresh.commit(turn)
    for lost in range(0, 100, step):
        engine = LossyEngine()
        keyspace = Keyspace(engine)
        replayed(keyspace, log[:200], random.Random(lost), sweeps=False)
        engine.crash(max(engine.unflushed - lost, 0))
        survived = Keyspace(engine)
        index = survived.applied[0]
        prefix = Keyspace(MemoryEngine())
        replayed(prefix, log[:index], random.Random(lost), sweeps=False)
        assert contents(engine) == contents(prefix.engine), "an exact prefix"
        assert replayed(survived, log, random.Random(lost), sweeps=False) == answers[starts[index] :]
        assert contents(engine) == contents(whole.engine)


if __name__ == "__main__":
    space = Keyspace(MemoryEngine())
    space_results = replayed(space, a_log(9), random.Random(9), sweeps=True)
    print(hashlib.sha256(repr(space_results).encode()).hexdigest(), digest(space.engine))
