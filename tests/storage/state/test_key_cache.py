"""A put that remembers what it needs of the key before writes the very bytes of one that looks it up."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from kvorum import etcd_pb2 as pb
from storage.keyspace import Keyspace
from storage.sizes.memory import SIZES
from tests.storage.random_logs import a_log
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store, contents, delete_op, entry, exists, put_op, range_op


@pytest.mark.soak(except_every=4)
@pytest.mark.parametrize("size", [8, 200, 5000])
@pytest.mark.parametrize("seed", range(4))
def test_remembering_changes_nothing_that_is_written_or_answered(
    seed: int, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Puts, deletions, transactions and compactions of few keys, in turns of any length, with little to remember, some
    of them dropped and done again."""
    log, rng = a_log(seed), random.Random(seed)
    monkeypatch.setattr(SIZES, "key_cache", 8)  # has room for none
    looking = Keyspace(MemoryEngine())
    monkeypatch.setattr(SIZES, "key_cache", size)
    remembering = Keyspace(MemoryEngine())
    at = 0
    while at < len(log):
        until = min(at + rng.choice([1, 1, 3, 20]), len(log))
        if rng.random() < 0.2:
            dropped = remembering.begin(prev=False)
            for index in range(at, until):
                dropped.apply(index + 1, 1, log[index])
        plain, quick = looking.begin(), remembering.begin(prev=rng.random() < 0.2)
        for index in range(at, until):
            assert plain.apply(index + 1, 1, log[index]) == quick.apply(index + 1, 1, log[index])
        told = [(change.revision, change.event) for change in looking.commit(plain).changes]
        assert [(change.revision, change.event) for change in remembering.commit(quick).changes] == told
        at = until
    assert contents(looking.engine) == contents(remembering.engine)


class CountingEngine(MemoryEngine):
    """Counts the lookups of latest values."""

    lookups = 0

    def get(self, key: bytes) -> bytes | None:
        self.lookups += key.startswith(b"k")
        return super().get(key)

    def get_many(self, keys: Sequence[bytes], *, brief: bool = False) -> list[bytes | None]:
        return [self.get(key) for key in keys]


@pytest.mark.parametrize(
    ("compare", "ops", "responds", "lookups"),
    [
        (exists(b"k"), [put_op(b"k", lease=8), range_op(b"k")], True, 0),
        (exists(b"k"), [put_op(b"k", ignore_lease=True)], True, 0),
        (pb.Compare(key=b"k", target="LEASE", lease=7), [delete_op(b"k")], True, 0),
        (exists(b"k"), [range_op(b"k"), put_op(b"k", prev_kv=True)], False, 0),
        (exists(b"k"), [range_op(b"k"), put_op(b"k", prev_kv=True)], True, 1),
        (pb.Compare(key=b"k", target="VALUE", value=b"v"), [put_op(b"k")], False, 1),
    ],
)
def test_the_general_path_reads_a_cached_key_only_for_its_value(
    compare: pb.Compare, ops: list[pb.RequestOp], responds: bool, lookups: int
) -> None:
    engine = CountingEngine()
    store = Store(engine)
    store.grant(7)
    store.grant(8)
    store.put(b"k", b"v", lease=7)
    engine.lookups, txn = 0, store.keyspace.begin(prev=False)
    txn.apply(4, 1, entry(4, pb.TxnRequest(compare=[compare], success=ops)), needs_results=responds)
    assert (engine.lookups, len(txn.changes)) == (lookups, 1)
