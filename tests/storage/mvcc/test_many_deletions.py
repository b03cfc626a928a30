"""Transactions with many deletions of ranges stay within the limits of storage/mvcc/limits.py."""

from __future__ import annotations

import random
import weakref

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage.mvcc import limits, range_tombstones
from tests.storage.mvcc.entry_costs import apply, write
from tests.support.stores import Store, answer, batch, complete, delete_op

KEYS = [b"%02d" % n for n in range(40)]


def filled(value=b""):
    store = Store()
    for key in KEYS:
        store.put(key, value)
    return store


def deleted(response):
    return [each.response_delete_range.deleted for each in response.responses]


@pytest.mark.parametrize("results", [True, False])
def test_each_range_counts_against_the_limit(monkeypatch, results):
    store = filled()
    monkeypatch.setattr(limits, "EXAMINED_BYTES_MAX", 10 * limits.SCAN_BYTES)
    ops = [delete_op(key, key + b"!") for key in KEYS]
    with pytest.raises(errors.ExaminesTooMuch):
        write(store, pb.TxnRequest(success=ops[:11]), needs_results=results)
    assert store.keys() == KEYS
    assert deleted(write(store, pb.TxnRequest(success=ops[:10]))) == [1] * 10


@pytest.mark.parametrize("seed", range(20))
def test_keys_count_each_time_that_another_range_covers_them(monkeypatch, seed):
    dice, store = random.Random(seed), filled(bytes(10_000))
    bounds = [(dice.randrange(40), dice.randrange(50)) for _ in range(8)]
    ops = [delete_op(KEYS[start], KEYS[end] if end < 40 else b"\0") for start, end in bounds]
    covered = [n for start, end in bounds for n in range(start, min(end, 40))]
    again = len(covered) - len(set(covered))
    for name in ("SCAN_BYTES", "KEY_BYTES"):
        monkeypatch.setattr(limits, name, 0)
    if again > 1:  # the largest value does not count
        monkeypatch.setattr(limits, "EXAMINED_BYTES_MAX", (again - 1) * 10_000)
        with pytest.raises(errors.ExaminesTooMuch):
            write(store, pb.TxnRequest(success=ops))
    monkeypatch.setattr(limits, "EXAMINED_BYTES_MAX", again * 10_600)
    assert sum(deleted(write(store, pb.TxnRequest(success=ops)))) == len(set(covered))


@pytest.mark.parametrize("prev_kv", [False, True])
def test_unfinished_response_holds_no_cursor_for_each_short_range(monkeypatch, prev_kv):
    """An open cursor of RocksDB keeps a block of each level in memory, with values of any size."""
    store, cursors = filled(), weakref.WeakSet()
    engine = store.keyspace.engine

    def tracked(scan):
        def opened(*args, **options):
            cursor = (row for row in scan(*args, **options))
            cursors.add(cursor)
            return cursor

        return opened

    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 1)
    for name in ("scan", "scan_keys"):
        monkeypatch.setattr(engine, name, tracked(getattr(engine, name)))
    request = pb.TxnRequest(success=[delete_op(key, key + b"!", prev_kv=prev_kv) for key in KEYS])
    (result,) = apply(store.keyspace, batch(request)).results
    assert len(cursors) <= 2
    assert deleted(answer(request, complete(store.keyspace, result))) == [1] * len(KEYS)
