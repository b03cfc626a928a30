"""The store against the model: random requests, and between the steps of background work everything that can be asked.

Each seed draws its own mix of operations, thresholds and paces (tests/storage/trial.py).
"""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from storage.engine.base import Engine
from storage.engine.rocks import RocksEngine
from storage.engine.write_buffer import WriteBuffer
from tests.seeds import new_seeds, open_ended
from tests.storage.trial import RARE, Trial
from tests.support.memory_engine import MemoryEngine

ENGINES: list[Callable[[Path], Engine]] = [
    lambda path: MemoryEngine(),
    lambda path: WriteBuffer(MemoryEngine(), rows_max=32),
    lambda path: WriteBuffer(RocksEngine(path)),
    RocksEngine,
]
SEEDS = 32


@pytest.mark.soak(except_for=["0-False"])
@pytest.mark.parametrize(("group", "all_seeds"), [(0, False), *((group, True) for group in range(3))])
def test_the_store_answers_as_the_model_does(
    group: int, all_seeds: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every answer, error and event is etcd's, however far the background work is. Each group of seeds must reach every
    rare state."""
    seen: Counter[str] = Counter()
    for seed in range(group * SEEDS, (group + 1) * SEEDS):
        with closing(ENGINES[seed % len(ENGINES)](tmp_path / str(seed))) as engine:
            trial = Trial(engine, seed, monkeypatch)
            trial.run()
        seen += trial.seen
        if not all_seeds and seed + 1 >= len(ENGINES) and all(seen[state] for state in RARE):
            break
    assert [state for state in RARE if not seen[state]] == []


@open_ended
def test_new_seeds(monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in new_seeds():
        print("seed", seed)
        with (
            tempfile.TemporaryDirectory() as folder,
            closing(ENGINES[seed % len(ENGINES)](Path(folder, "store"))) as engine,
        ):
            Trial(engine, seed, monkeypatch).run()
        monkeypatch.undo()
