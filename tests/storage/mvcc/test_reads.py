"""Reads in slices: bounded work at a time, one state from beginning to end."""

from __future__ import annotations

import random

import pytest

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage.keyspace import Keyspace, Result, Scan
from storage.mvcc import key_counts
from storage.mvcc.reads import Page
from storage.row_keys import exclusive_end
from tests.support.memory_engine import MemoryEngine, MemoryValues
from tests.support.stores import Store, answer, exists, finished, put_op, range_op

KEYS = 7000
Range = pb.RangeRequest


def filled(store: Store, value: bytes = b"v") -> Store:
    for at in range(0, KEYS, 1000):
        store.outcome(*(pb.PutRequest(key=b"k%05d" % n, value=value) for n in range(at, at + 1000)))
    return store


def steps(read: Result | Scan) -> tuple[int, Result]:
    count = 0
    while isinstance(read, Scan):
        count += 1
        read = read.step() or read
    return count, read


EVERYTHING = [
    Range(key=b"\0", range_end=b"\0"),
    Range(key=b"\0", range_end=b"\0", count_only=True),
    Range(key=b"\0", range_end=b"\0", limit=10),
    Range(key=b"\0", range_end=b"\0", sort_target=Range.VALUE, sort_order=Range.DESCEND),
    Range(key=b"\0", range_end=b"\0", min_mod_revision=KEYS),
]


@pytest.mark.soak(except_every=9)
@pytest.mark.parametrize("number", range(len(EVERYTHING)))
@pytest.mark.parametrize("past", [False, True])
def test_a_big_read_sees_one_moment(store: Store, number: int, past: bool) -> None:
    """Writes, deletions and compactions between its slices don't change the answer or its header
    (docs/reference/guarantees.md, K7)."""
    filled(store)
    request = Range.FromString(EVERYTHING[number].SerializeToString())
    if past:
        store.delete(b"k00000")
        request.revision = KEYS + 1
    want = answer(request, finished(store.keyspace.read(Method.RANGE, request.SerializeToString())))
    assert want.count == KEYS
    read = store.keyspace.read(Method.RANGE, request.SerializeToString())
    while isinstance(read, Scan):
        store.delete(b"k00010", b"k06000")
        store.put(b"k03333", b"new")
        if not past:
            if store.keyspace.compacted < store.keyspace.revision:
                store.compact(store.keyspace.revision)
            store.sweep()
        read = read.step() or read
    assert answer(request, read) == want


@pytest.mark.parametrize("number", range(len(EVERYTHING)))
def test_a_slice_is_at_most_two_thousand_keys(number: int) -> None:
    store = filled(Store())
    count, _ = steps(store.keyspace.read(Method.RANGE, EVERYTHING[number].SerializeToString()))
    assert count >= KEYS // 2000


@pytest.mark.parametrize("keys_only", [False, True])
def test_a_slice_is_about_a_megabyte_at_most(keys_only: bool) -> None:
    """Of what is read, also when the values aren't in the answer."""
    store = Store()
    for n in range(12):
        store.put(b"k%d" % n, bytes(1 << 20))
    request = Range(key=b"\0", range_end=b"\0", keys_only=keys_only)
    count, result = steps(store.keyspace.read(Method.RANGE, request.SerializeToString()))
    assert count >= 12
    assert (len(result.body) > 12 << 20) != keys_only
    page = Page()
    count, _ = steps(store.keyspace.read_page(request, page, 100, 100 << 20))
    assert (count >= 12, page.count, page.more) == (True, 12, False)


def test_work_that_finds_nothing_is_sliced_too() -> None:
    """A past read walks over keys that did not exist yet."""
    store = Store()
    for first in range(0, 30_000, 3000):
        store.outcome(*(pb.PutRequest(key=b"k%05d" % number) for number in range(first, first + 3000)))
    request = Range(key=b"a", range_end=b"z", revision=2)
    count, result = steps(store.keyspace.read(Method.RANGE, request.SerializeToString()))
    assert count >= 3
    assert answer(request, result).kvs[0].version == 1


def test_many_small_ranges_in_one_transaction_are_sliced_like_a_large_one() -> None:
    store = filled(Store())
    ops = [range_op(b"k%05d" % (n * 50), b"k%05d" % (n * 50 + 500)) for n in range(100)]
    request = pb.TxnRequest(
        compare=[pb.Compare(target=pb.Compare.VERSION, result=pb.Compare.LESS, key=b"\0", range_end=b"\0", version=2)],
        success=ops,
    )
    read = store.keyspace.read(Method.TXN, request.SerializeToString())
    count = 0
    while isinstance(read, Scan):
        store.put(b"k%05d" % (count * 100), b"new")  # would break the comparison, too, if it were seen
        count += 1
        read = read.step() or read
    assert count >= 50_000 // 2000
    response = answer(request, read)
    assert response.succeeded
    assert {kv.value for op in response.responses for kv in op.response_range.kvs} == {b"v"}
    assert {op.response_range.count for op in response.responses} == {500}


def test_a_past_read_overtaken_by_a_compaction_is_refused(store: Store) -> None:
    """What it would need may be swept away. It is told what it would be told if it asked now."""
    filled(store)
    store.put(b"k00000")
    request = Range(key=b"\0", range_end=b"\0", revision=5)
    read = store.keyspace.read(Method.RANGE, Range(key=b"\0", range_end=b"\0", revision=KEYS).SerializeToString())
    assert isinstance(read, Scan)
    store.compact(KEYS)
    store.sweep()
    assert read.step() is None, "exactly the compact revision can still be read"
    store.compact(KEYS + 1)
    store.sweep()
    result = finished(read)
    with pytest.raises(errors.Compacted):
        answer(request, result)


def test_small_reads_are_answered_at_once(store: Store) -> None:
    store.put(b"k", b"v")
    for payload in (b"\x0a\x01k", Range(key=b"k", range_end=b"l").SerializeToString()):
        assert isinstance(store.keyspace.read(Method.RANGE, payload), Result)
    txn = pb.TxnRequest(compare=[exists(b"k")], success=[range_op(b"k")])
    assert isinstance(store.keyspace.read(Method.TXN, txn.SerializeToString()), Result)


def test_what_is_no_read_is_refused(store: Store) -> None:
    """As a result: only the engine raises."""
    asked = [
        (Method.PUT, b"\x0a\x01k"),
        (Method.TXN, pb.TxnRequest(success=[put_op(b"k")]).SerializeToString()),
        (Method.RANGE, b"\xff"),
        (Method.RANGE, b""),
        (Method.RANGE, Range(key=b"k", revision=2).SerializeToString()),
    ]
    results = [store.keyspace.read(method, payload) for method, payload in asked]
    assert [result.status for result in results if isinstance(result, Result)] == [12, 12, 13, 3, 11]


@pytest.mark.parametrize("past", [False, True])
def test_pages_tell_how_many_are_left_without_counting_again(past: bool) -> None:
    """Each page says the count of all that is left; what lies beyond the page is visited for the first one alone."""

    def counted(rows):
        for row in rows:
            Counting.visited += 1
            yield row

    class Counting(MemoryEngine):
        """Counts the rows that are taken from any kind of cursor."""

        visited = 0

        def scan(self, start, end, *, reverse=False):
            return counted(super().scan(start, end, reverse=reverse))

        def scan_keys(self, start, end):
            return counted(super().scan_keys(start, end))

        def values(self, start, end, *, once=False):
            return MemoryValues(value for _, value in self.scan(start, end))

    store = filled(Store(Counting()))
    revision = store.keyspace.revision if past else 0
    if past:
        store.delete(b"\0", b"\0")
    key, left, pages = b"\0", KEYS, 0
    while True:
        before = Counting.visited
        page = store.range(key, b"\0", limit=500, revision=revision)
        assert page.count == left
        if pages:
            assert Counting.visited - before <= 501 * (1 + past), "of the past, the deletions that came later, too"
        pages, left = pages + 1, left - 500
        key = page.kvs[-1].key + b"\0"
        if not page.more:
            break
    assert pages == KEYS // 500
    assert not store.range(key, b"\0", limit=500, revision=revision).count
    store.put(b"k99999")
    page = store.range(b"k00500\0", b"\0", limit=500, revision=revision)
    assert page.count == (KEYS - 501 if past else KEYS - 500), "another revision counts anew"


def test_reading_needs_nothing_that_is_not_in_the_engine(store: Store) -> None:
    filled(store)
    store.compact(1000)
    again = Keyspace(store.engine)
    request = Range(key=b"\0", range_end=b"\0", revision=2000)
    one, two = (finished(space.read(Method.RANGE, request.SerializeToString())) for space in (store.keyspace, again))
    assert one == two
    assert answer(request, one).count == 1999


def test_the_last_keys_are_those_of_a_sort_of_the_whole_range(monkeypatch) -> None:
    monkeypatch.setattr(key_counts, "LEAF_MAX", 16)
    store, dice, narrowed = Store(), random.Random(1), 0
    store.sweep()
    store.outcome(*(pb.PutRequest(key=b"%03d" % dice.randrange(300)) for _ in range(200)))
    store.delete(b"100", b"140")
    for _ in range(300):
        start, end = sorted(b"%03d" % dice.randrange(310) for _ in range(2))
        end, limit = dice.choice([end, b"\0"]), dice.choice([1, 2, 20])
        keys, found = store.keys(start, end), store.range(start, end, limit=limit, sort_order="DESCEND")
        assert ([kv.key for kv in found.kvs], found.count, found.more) == (
            keys[::-1][:limit],
            len(keys),
            len(keys) > limit,
        )
        narrowed += store.keyspace.key_counts.tail_start(start, exclusive_end(start, end), limit) != start
    assert 50 < narrowed < 290
