"""Lists at a recent revision, whose keys were written in key order, equal the lists that were read at that revision."""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from storage import row_keys
from storage.engine.rocks import RocksEngine
from storage.mvcc.recent import Successors
from tests.support.stores import Store, delete_op, put_op, txn_op

KEYS = [b"k%02d" % number for number in range(12)]


def change(store: Store, dice: random.Random) -> list[list]:
    """Write a run of keys in some way, and return all KeyValues after each new revision."""
    first = dice.choice([0, dice.randrange(len(KEYS))])
    keys = [key for key in KEYS[first:] if dice.random() < 0.9] or list(KEYS)
    if dice.random() < 0.1:
        dice.shuffle(keys)
    sizes = dice.choices([3, 2 * row_keys.LARGE_BYTES], [20, 1], k=len(keys))
    puts = [put_op(key, dice.randbytes(size)) for key, size in zip(keys, sizes, strict=True)]
    key = dice.choice(keys)
    at = dice.randrange(len(puts))
    ways = [
        [puts],
        [[put] for put in puts],
        [puts[:at], puts[at:]],
        [[*puts[:at], put_op(b"outside"), *puts[at:]]],
        [[*puts[:at], delete_op(key, b"\0"), *puts[at:]]],  # an unbounded deletion may overlap puts
        [[txn_op(success=puts), txn_op(success=[delete_op(key)])]],
        [[delete_op(key)]],
    ]
    states = []
    for ops in dice.choices(ways, [6, 2, 2, 1, 1, 1, 1])[0]:
        before = store.keyspace.revision
        store.txn(success=ops)
        if store.keyspace.revision > before:
            states.append(list(store.range(b"k", b"l").kvs))
    return states


@pytest.mark.parametrize("seed", [0, 1, *[pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 100)]])
def test_a_past_list_equals_the_list_at_that_time(tmp_path, monkeypatch, seed):
    guessed = []
    find = Successors.find
    monkeypatch.setattr(Successors, "find", lambda *arguments: guessed.append(find(*arguments)) or guessed[-1])
    dice = random.Random(seed)
    with closing(RocksEngine(tmp_path)) as engine:
        store = Store(engine if seed % 2 else None)
        model = [[], []]  # by revision
        for _ in range(80):
            model += change(store, dice)
            latest = store.keyspace.revision
            if dice.random() < 0.05 and latest - 3 > store.keyspace.compacted:
                store.compact(latest - 3)
                store.sweep()
            for back in 1, 2, dice.randrange(30):
                revision = max(latest - back, store.keyspace.compacted, 1)
                assert list(store.range(b"k", b"l", revision=revision).kvs) == model[revision]
                start = dice.choice(KEYS)
                expected = [kv for kv in model[revision] if kv.key >= start]
                page = store.range(start, b"l", revision=revision, limit=5)
                assert (list(page.kvs), page.count) == (expected[:5], len(expected))
    assert sum(kv is not None for kv in guessed) > 100


def test_a_version_from_before_a_deletion_is_not_taken_for_the_previous_one():
    store = Store()
    store.txn(success=[put_op(key, b"first") for key in KEYS])
    store.delete(KEYS[5])
    revision = store.put(KEYS[5], b"created again").header.revision
    expected = list(store.range(b"k", b"l").kvs)
    store.txn(success=[put_op(key, b"second") for key in KEYS])
    assert list(store.range(b"k", b"l", revision=revision).kvs) == expected
