"""The sweep in key order (storage/mvcc/dense_sweep.py) against the model, and against the sweep by `c` rows."""

from __future__ import annotations

from collections import Counter

import pytest

from kvorum import etcd_pb2 as pb
from storage import proposal_format, row_keys
from storage.keyspace import Keyspace
from storage.mvcc import compaction, dense_sweep, range_tombstones
from tests.storage.trial import Trial, swept
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import batch, contents


class DenseTrial(Trial):
    def __init__(self, seed, monkeypatch):
        super().__init__(MemoryEngine(), seed, monkeypatch)
        monkeypatch.setattr(dense_sweep, "LOOKUPS_MIN", self.chance.choice([1, 1, 8]))
        monkeypatch.setattr(dense_sweep, "ROWS_PER_CHANGE", self.chance.choice([2, 4, 100]))
        monkeypatch.setattr(range_tombstones, "KEYS_MAX", self.chance.choice([2, 4, 5000]))
        self.reached = Counter()

    def _check(self, keyspace):
        sweep = keyspace._sweep
        self.reached.update(
            {
                "during the pass": sweep.key_cursor not in (b"", row_keys.HISTORY_END),
                "while a key takes several steps": bool(sweep.key_cursor and sweep.older),
                "after the pass": sweep.key_cursor == row_keys.HISTORY_END,
                "with a later range tombstone": bool(sweep.key_cursor and keyspace.tombstones.all),
                "with a later compaction": bool(sweep.key_cursor) and keyspace.compacted > sweep.target,
            }
        )
        super()._check(keyspace)

    def _reopened(self, keyspace):
        self.reached["restart"] += bool(keyspace._sweep.key_cursor)
        return super()._reopened(keyspace)


@pytest.mark.integration
@pytest.mark.parametrize("all_seeds", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_the_store_answers_as_the_model_does(all_seeds, monkeypatch):
    reached = Counter()
    for seed in range(2000, 2040):
        trial = DenseTrial(seed, monkeypatch)
        trial.run()
        reached.update(trial.reached)
        if not all_seeds and seed >= 2002 and len(+reached) == 6:
            break
    assert len(+reached) == 6, reached


def churned():
    """A compacted store, not yet swept, with keys of 1 to 9 changes, some of them deletions."""
    keyspace = swept(Keyspace(MemoryEngine()))
    requests = [
        pb.DeleteRangeRequest(key=b"%d" % key) if (key + round) % 4 == 3 else pb.PutRequest(key=b"%d" % key, value=b"v")
        for round in range(9)
        for key in range(round, 9)
    ]
    for index, request in enumerate([*requests, pb.CompactionRequest(revision=40)], 1):
        txn = keyspace.begin()
        txn.apply(index, 1, proposal_format.pack_proposal(1, 1, index, b"", batch(request)))
        keyspace.commit(txn)
    assert keyspace.compacted == 40
    return keyspace


@pytest.mark.parametrize("step_changes", [1, 3, 500])
def test_the_other_sweep_finishes_a_pass_from_any_step_with_the_same_rows(step_changes, monkeypatch):
    monkeypatch.setattr(compaction, "STEP_CHANGES", step_changes)
    expected = contents(swept(churned()).engine)
    steps, in_pass, more = 0, 0, True
    while more:
        steps += 1
        keyspace = churned()
        with monkeypatch.context() as patch:
            patch.setattr(dense_sweep, "LOOKUPS_MIN", 1)
            for _ in range(steps):
                more = keyspace.sweep()
        in_pass += bool(keyspace._sweep.key_cursor)
        assert contents(swept(Keyspace(keyspace.engine)).engine) == expected
    assert in_pass == steps - 2  # all but the last, and the one that finds nothing left
