"""Counts of ranges without a visit to each key: always what a plain count says."""

from __future__ import annotations

import random

import pytest
from google.protobuf.message import Message

from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Keyspace
from storage.mvcc.key_counts import KeyCounts
from tests.support.memory_engine import LossyEngine
from tests.support.stores import entry


class Store:
    """A keyspace whose leaves are small, so that few keys make many of them."""

    def __init__(self) -> None:
        self.engine = LossyEngine()
        self.restart()

    def restart(self) -> None:
        self.keyspace = Keyspace(self.engine)
        self.keyspace.key_counts = KeyCounts(self.engine, leaf_max=32, step_keys=20)
        self.keyspace.key_counts.restore(self.keyspace.state)
        self.index = self.keyspace.applied[0]

    def apply(self, *requests: Message) -> None:
        """One turn."""
        turn = self.keyspace.begin()
        for request in requests:
            self.index += 1
            turn.apply(self.index, 1, entry(self.index, request))
        self.keyspace.commit(turn)

    def expect_right(self, dice: random.Random) -> None:
        keys = sorted(row[1:] for row, _ in self.engine.scan(b"k", b"l"))
        bounds: list[bytes | None] = [None, b"", *dice.choices([*keys, b"key5", b"zz"], k=8)]
        for start in (b"", b"\0", *dice.choices([*keys, b"a", b"key33x"], k=6)):
            for end in bounds:
                found = self.keyspace.key_counts.count(start, end)
                wanted = sum(1 for key in keys if start <= key and (end is None or key < end))
                assert found in (None, wanted), (start, end)
                assert found is not None or not self.keyspace.key_counts.complete


@pytest.mark.soak(except_every=5)
@pytest.mark.parametrize("seed", range(20))
def test_counts_are_right_after_every_turn(seed: int) -> None:
    """Also in transactions, when leases end, and after compactions and crashes."""
    dice, store = random.Random(seed), Store()
    size = dice.choice((30, 300))

    def key() -> bytes:
        return b"key%d" % dice.randrange(size)

    def change() -> Message:
        match dice.randrange(14):
            case 0:
                return pb.DeleteRangeRequest(key=key())
            case 1:
                return pb.DeleteRangeRequest(key=key(), range_end=key())
            case 2:
                put = pb.RequestOp(request_put=pb.PutRequest(key=b"other%d" % dice.randrange(size)))
                delete = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"key", range_end=b"key2"))
                return pb.TxnRequest(success=dice.sample([put, delete], 2))
            case 3:
                return dice.choice([pb.LeaseGrantRequest(ID=1, TTL=60), pb.LeaseRevokeRequest(ID=1)])
            case 4 | 5:
                return pb.PutRequest(key=key(), lease=1)
            case 6:
                return pb.CompactionRequest(revision=dice.randint(1, store.keyspace.revision))
        return pb.PutRequest(key=key())

    for _ in range(60):
        store.apply(*[change() for _ in range(dice.randrange(1, 30))])
        store.expect_right(dice)
        if dice.random() < 0.3:
            store.keyspace.save_counts()
        if dice.random() < 0.2:
            store.engine.begin_flush(store.index)
            store.engine.finish_flush()
        elif dice.random() < 0.3:
            store.engine.crash(dice.randint(0, store.engine.unflushed))
            store.restart()
        for _ in range(dice.randrange(6)):
            store.keyspace.sweep()
        store.expect_right(dice)
    while store.keyspace.sweep():
        pass
    assert store.keyspace.key_counts.complete
    store.expect_right(dice)


def test_a_deletion_of_very_many_keys_is_counted_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.mvcc.range_tombstones.KEYS_MAX", 50)
    store, dice = Store(), random.Random(1)
    store.apply(*[pb.PutRequest(key=b"key%d" % n) for n in range(200)])
    while store.keyspace.sweep():
        pass
    store.apply(pb.DeleteRangeRequest(key=b"key1", range_end=b"key3"), pb.PutRequest(key=b"key2"))
    store.expect_right(dice)
    while store.keyspace.sweep():
        pass
    assert store.keyspace.key_counts.count(b"", None) == 200 - 111 - 11 + 1
    store.expect_right(dice)


@pytest.mark.parametrize(
    ("since", "known"),
    [
        ([], True),
        ([pb.PutRequest(key=b"key1/%d" % (n % 70)) for n in range(90)], True),
        ([pb.DeleteRangeRequest(key=b"key2", range_end=b"key5"), pb.PutRequest(key=b"key3")], True),
        ([pb.PutRequest(key=b"a"), pb.CompactionRequest(revision=201)], True),
        ([pb.DeleteRangeRequest(key=b"key7"), pb.PutRequest(key=b"a"), pb.CompactionRequest(revision=203)], False),
        ([pb.DeleteRangeRequest(key=b"key1", range_end=b"key3")], False),
        ([pb.PutRequest(key=b"a")] * 101, False),
    ],
    ids=["nothing", "puts", "deletions", "compacted before", "compacted behind", "very many keys", "very long"],
)
def test_counts_are_known_at_once_after_a_restart(
    since: list[Message], known: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unless the history since the checkpoint can't be used."""
    monkeypatch.setattr("storage.mvcc.range_tombstones.KEYS_MAX", 50)
    monkeypatch.setattr("storage.mvcc.key_counts.REPLAY_MAX", 100)
    store = Store()
    store.keyspace.sweep()
    store.apply(*[pb.PutRequest(key=b"key%d" % n) for n in range(200)])
    store.keyspace.save_counts()
    store.apply(*since)
    while store.keyspace.sweep():
        pass
    store.restart()
    assert store.keyspace.key_counts.complete == known
    store.expect_right(random.Random(1))


def test_a_page_and_a_count_of_the_newest_state_say_the_same_as_without_counts() -> None:
    store = Store()
    store.apply(*[pb.PutRequest(key=b"key%03d" % n) for n in range(500)])

    def answers() -> list[bytes]:
        requests = [
            pb.RangeRequest(key=b"key1", range_end=b"key3", count_only=True),
            pb.RangeRequest(key=b"key1", range_end=b"key3", limit=10),
            pb.RangeRequest(key=b"key1", range_end=b"key101", limit=10),
            pb.RangeRequest(key=b"\0", range_end=b"\0", limit=500),
            pb.RangeRequest(key=b"x", range_end=b"\0", count_only=True),
        ]
        found = []
        for request in requests:
            result = store.keyspace.read(Method.RANGE, request.SerializeToString())
            while not hasattr(result, "body"):
                result = result.step() or result  # type: ignore[union-attr]
            found.append(result.body)
        return found

    before = answers()
    while store.keyspace.sweep():
        pass
    assert answers() == before


def test_a_range_of_many_leaves_is_large() -> None:
    store = Store()
    store.apply(*[pb.PutRequest(key=b"key%03d" % n) for n in range(500)])
    counts = store.keyspace.key_counts
    assert not counts.is_large(b"", None), "nothing is known yet"
    while not counts.complete:
        counts.extend()
    assert counts.is_large(b"", None)
    assert counts.is_large(b"key050", b"key450")
    assert not counts.is_large(b"key050", b"key055")
    assert not counts.is_large(b"key450", b"key050")
