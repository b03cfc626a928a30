"""The prediction of what a compaction frees, against what the sweep then frees."""

from __future__ import annotations

import random

import pytest

from kvorum import etcd_pb2 as pb
from storage import protobuf, row_keys
from storage.keyspace import Keyspace
from storage.mvcc import range_tombstones
from storage.mvcc.obsolete import obsolete
from tests.support.memory_engine import MemoryEngine
from tests.support.requests_at_random import mixed
from tests.support.stores import entry, singles


def apply(keyspace: Keyspace, request: object) -> None:
    txn, index = keyspace.begin(), keyspace.applied[0] + 1
    txn.apply(index, 1, entry(index, request))  # type: ignore[arg-type]
    keyspace.commit(txn)


def deletion_bytes(keyspace: Keyspace, revision: int) -> int:
    """The most that the deletions of a revision leave behind while it is the compaction revision."""
    stored = keyspace.history(revision, revision, 1 << 30)
    deleted = sum(protobuf.is_deletion(change.event) for change in singles(keyspace, stored))
    return row_keys.CHANGE_BYTES * (deleted + sum(protobuf.is_range_tombstone(change.event) for change in stored))


@pytest.mark.soak(except_every=3)
@pytest.mark.parametrize("seed", range(20))
def test_the_prediction_is_what_the_sweep_frees(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    draw, dice, keyspace = random.Random(seed), mixed(seed), Keyspace(MemoryEngine())
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", draw.choice((1, 3, 1000)))
    left = 0
    for _ in range(10):
        for _ in range(30):
            dice.revision = keyspace.revision
            if not isinstance(request := dice.write(), pb.CompactionRequest | pb.AlarmRequest):
                apply(keyspace, request)
        first = max(keyspace.compacted, 1) + 1
        if first > keyspace.revision:
            continue
        target, before = draw.randint(first, keyspace.revision), keyspace.size_bytes
        sizes = list(obsolete(keyspace.engine, keyspace.tombstones, first, target))
        assert sizes == sorted(sizes, key=lambda item: item[0])
        stays = deletion_bytes(keyspace, target)
        apply(keyspace, pb.CompactionRequest(revision=target))
        while keyspace.sweep():
            pass
        assert -stays <= before - keyspace.size_bytes - sum(size for _, size in sizes) <= left
        left = stays
