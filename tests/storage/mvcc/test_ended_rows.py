"""Scans that seek over remembered runs of ended rows, against a plain filter."""

from __future__ import annotations

import random
from itertools import islice

from kvorum import etcd_pb2 as pb
from storage.engine.base import Batch
from storage.mvcc import ended_rows
from storage.mvcc.ended_rows import EndedRows
from storage.mvcc.range_tombstones import is_ended
from tests.support.memory_engine import MemoryEngine


def test_scans_return_exactly_the_rows_that_are_not_ended(monkeypatch):
    monkeypatch.setattr(ended_rows, "GAP_BYTES", 1000)
    gaps = 0
    for seed in range(100):
        dice, engine, batch = random.Random(seed), MemoryEngine(), Batch()
        rows = sorted({b"k" + bytes(dice.choices(b"\0ab", k=dice.randint(1, 4))) for _ in range(40)})
        for row in rows:
            kv = pb.KeyValue(key=row[1:], mod_revision=2, lease=dice.choice([0, 1, 1, 1, 2]))
            batch.put(row, kv.SerializeToString())
        engine.write(batch)
        scans, ending = EndedRows(engine), {1: 3}
        for number in range(30):
            if number == 15:
                ending = {1: 3, 2: 4}
            start, end = sorted(dice.sample([b"k", *rows, b"l"], 2))
            most = dice.choice([1, 3, 100])
            expected = [pair for pair in engine.scan(start, end) if not is_ended(ending, pair[1])]
            assert list(islice(scans.live_rows(ending, start, end), most)) == expected[:most]
        gaps += len(scans._starts)
    assert gaps > 300
