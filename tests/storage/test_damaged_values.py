"""A write that needs only the metadata of a damaged value has the same effect as on an intact member."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from kvorum import etcd_pb2 as pb
from storage import row_keys
from storage.engine.rocks_errors import StoreDamaged
from storage.keyspace import Keyspace
from storage.mvcc import range_tombstones
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store, contents, delete_op, entry, put_op

KEYS = [b"a", b"b", b"c", b"d"]


class Rotten(MemoryEngine):
    """A lookup of the rows in `bad` fails."""

    bad: frozenset[bytes] = frozenset()

    def get(self, key):
        if key in self.bad:
            raise StoreDamaged("Corruption: Blob CRC mismatch")
        return super().get(key)

    def get_many(self, keys, *, brief=False):
        return [self.get(key) for key in keys]


def history(store: Store, dice: random.Random) -> None:
    for _ in range(dice.randrange(1, 25)):
        if 1 not in store.keyspace.leases.granted:
            store.grant(1)
        puts = [
            put_op(key, dice.randbytes(dice.randrange(300)), lease=dice.randrange(2)) for key in dice.sample(KEYS, 3)
        ]
        store.outcome(
            dice.choice(
                [pb.TxnRequest(success=puts)] * 4
                + [pb.DeleteRangeRequest(key=dice.choice(KEYS)), pb.DeleteRangeRequest(key=b"a", range_end=b"d")]
                + [pb.LeaseRevokeRequest(ID=1), pb.CompactionRequest(revision=store.keyspace.revision)]
            )
        )
        if dice.random() < 0.3:
            store.sweep()


@pytest.mark.integration
def test_a_put_or_deletion_of_a_damaged_value_writes_the_same_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 1)
    seen = Counter()
    for seed in range(120):
        dice, intact, rotten = random.Random(seed), Store(), Rotten()
        history(intact, dice)
        history(Store(rotten), random.Random(seed))
        key = dice.choice(KEYS)
        kvs = intact.range(key).kvs
        mod = kvs[0].mod_revision if kvs else 0
        rotten.bad = frozenset([b"k" + key, *(row_keys.revision_key(mod, sub) for sub in range(3))])
        kind, request = dice.choice(
            [
                ("put", pb.PutRequest(key=key, value=b"new")),
                ("put", pb.TxnRequest(success=[put_op(key, b"new")])),
                ("delete", pb.DeleteRangeRequest(key=key)),
                ("delete", pb.TxnRequest(success=[delete_op(key)])),
            ]
        )
        keyspace = Keyspace(rotten)
        txn = keyspace.begin(prev=False)
        data = entry(txn.index + 1, request)
        if kind == "put" and 0 < mod <= keyspace.compacted:
            with pytest.raises(StoreDamaged):
                txn.apply(txn.index + 1, 1, data)
            seen["refused"] += 1
            continue
        assert txn.apply(txn.index + 1, 1, data).results == intact.outcome(request)[0].results
        assert keyspace.commit(txn).damage is not None
        assert contents(rotten) == intact.contents(), seed
        seen[kind, min(kvs[0].version, 2) if kvs else 0] += 1
    assert len(seen) == 7, seen
