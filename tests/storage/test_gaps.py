"""Scans that stop at deletion markers and use gaps (storage/engine/gaps.py), against the engine in memory."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import closing
from itertools import chain

from storage.engine import gaps, rocks_handles
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.protobuf import field
from tests.storage.memory_engine import MemoryEngine


def row(dice):
    return b"k%03d" % dice.randrange(200)


def random_batch(dice):
    batch, kind = Batch(), dice.random()
    if kind < 0.03:
        batch.delete_range(*sorted([row(dice), row(dice)]))
    for _ in range(dice.choice([1, 3, 30])):
        key = row(dice)
        if kind < 0.3:
            batch.put(key, field(b"\x0a", key[1:]) + dice.randbytes(2))
        else:
            batch.delete(key)
    return batch


def reader(engine, kind, start, end):
    if kind == "values":
        values = engine.values(start, end)
        return chain.from_iterable(iter(lambda: values.next_batch(2, 1000), []))
    return getattr(engine, kind)(start, end)


def test_every_scan_returns_the_rows_as_of_its_start(tmp_path, monkeypatch):
    monkeypatch.setattr(rocks_handles, "MARKERS_MAX", 3)
    monkeypatch.setattr(gaps, "GAPS_MAX", 6)
    seen, resume = Counter(), rocks_handles.CursorHandle.resume

    def counted(handle, last):
        seen["a stop after a write" if handle.twin else "a stop"] += handle.cursor.has_stopped()
        return resume(handle, last)

    monkeypatch.setattr(rocks_handles.CursorHandle, "resume", counted)
    dice, model, scans = random.Random(1), MemoryEngine(), []
    with closing(RocksEngine(tmp_path)) as engine:
        known = engine._handles.gaps
        for turn in range(1500):
            batch = random_batch(dice)
            seen["a put into a gap"] += any(value and known.skip(key) != key for key, value in batch.rows.items())
            engine.write(batch)
            model.write(batch)
            if turn % 400 == 399:
                engine.flush()
            assert not any(model.first(start, end) for start, end in zip(known._starts, known._ends, strict=True))
            seen["all gaps in use"] += len(known) == 6
            kind, bounds = dice.choice(["scan", "scan_keys", "values"]), sorted([row(dice), row(dice)])
            seen["a scan starts in a gap"] += known.skip(bounds[0]) != bounds[0]
            scans.append((reader(engine, kind, *bounds), reader(model, kind, *bounds)))
            for rows, expected in scans[-5:]:
                for _ in range(dice.choice([0, 1, 20])):
                    assert next(rows, None) == next(expected, None)
            del scans[:-5]
    assert len(seen) == 5
    assert min(seen.values()) > 50, seen
