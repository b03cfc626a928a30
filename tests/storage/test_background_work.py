"""No reader and no later write can tell how far the cleaning and the sweep have come."""

from __future__ import annotations

import pytest

import storage.mvcc.compaction
import storage.mvcc.range_tombstones
import storage.mvcc.reads
import storage.state.cleaning
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from storage import row_keys, store_state
from storage.engine.base import Batch
from storage.keyspace import Keyspace, Scan
from storage.state.leases import key_of_lease
from tests.storage.trial import cursor, restored, swept
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import Store, contents, finished

KEYS = [b"k%d" % number for number in range(6)]
STEP = 4


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage.mvcc.range_tombstones, "KEYS_MAX", 3)
    monkeypatch.setattr(storage.state.cleaning, "STEP_ROWS", 2)
    monkeypatch.setattr(storage.mvcc.compaction, "STEP_CHANGES", STEP)


def end_a_large_lease(store: Store) -> None:
    store.grant(7)
    for key in KEYS:
        store.put(key, b"leased", lease=7)
    store.revoke(7)


def compact_overwritten_keys_of_a_lease(store: Store, versions: int = 1) -> int:
    """Returns the compaction point, which is past the end of the lease."""
    for key in KEYS * versions:
        store.put(key, b"old")
    end_a_large_lease(store)
    store.sweep()
    point: int = store.put(b"a").header.revision
    store.put(b"a")
    store.compact(point)
    return point


def observed(keyspace: Keyspace, revision: int) -> tuple[list[bytes], bytes, list[bytes]]:
    """The keys at a past revision, HashKV, and the keys that a backup restores."""
    store = Store(keyspace.engine)
    store.keyspace = keyspace
    backup = Store(swept(restored(keyspace)).engine)
    return store.keys(revision=revision), finished(keyspace.read(Method.HASH_KV, b"")).body, backup.keys()


def write(store: Store, rows: dict[bytes, bytes | None]) -> None:
    """Change rows behind the keyspace's back, and open the store again."""
    batch = Batch()
    batch.rows.update(rows)
    store.engine.write(batch)
    store.keyspace = Keyspace(store.engine)


@pytest.mark.parametrize("versions", [1, 3 * STEP])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_sweep_never_shows_what_the_keys_of_a_lease_replaced(versions: int, restarts: bool) -> None:
    store = Store()
    point = compact_overwritten_keys_of_a_lease(store, versions)
    before = observed(store.keyspace, point)
    assert before[0] == before[2] == [b"a"]
    while store.keyspace.sweep():
        assert observed(store.keyspace, point) == before
        if restarts:
            store.keyspace = Keyspace(store.engine)


def test_a_key_with_a_long_history_is_swept_in_bounded_steps(store: Store) -> None:
    compact_overwritten_keys_of_a_lease(store, 5 * STEP)
    rows = len(store.contents())
    while store.keyspace.sweep() and store.keyspace.tombstones.all:
        before, rows = rows, len(store.contents())
        assert before - rows <= 4 * STEP  # two rows for each change, of one scan in each direction
    assert {row_keys.history_user_key(row) for row in store.contents() if row[:1] == b"h"} == {b"a"}


@pytest.mark.parametrize("restarts", [False, True])
def test_a_sweep_that_an_earlier_version_has_begun_shows_nothing_deleted(restarts: bool) -> None:
    store, other = Store(), Store()
    for each in (store, other):
        point = compact_overwritten_keys_of_a_lease(each)
    expected = observed(other.keyspace, point)
    # That version's sweep deletes what the lease has ended and the span, and leaves older changes for later.
    (span,) = store.keyspace.tombstones.all
    rows: dict[bytes, bytes | None] = {span.row()[0]: None, row_keys.revision_key(span.main, span.sub): None}
    state = store.keyspace.state
    state.size -= row_keys.CHANGE_BYTES
    for change, head in store.engine.scan(span.low, span.high):
        if span.ended(change, head):
            rows[change] = rows[row_keys.revision_key(*row_keys.history_position(change))] = None
            state.size -= row_keys.size_in_history(head)
    write(
        store,
        {
            **rows,
            row_keys.STATE: store_state.pack_state(state),
            row_keys.SWEEP: store_state.pack_sweep(store_state.Sweep(0, point)),
        },
    )
    assert cursor(store.keyspace).target == point
    assert observed(store.keyspace, point) == expected
    while store.keyspace.sweep():
        if restarts:
            store.keyspace = Keyspace(store.engine)
        assert observed(store.keyspace, point) == expected
    other.sweep()
    assert store.contents() == other.contents()
    assert not store.keyspace.tombstones.uncovered


def test_opening_in_the_middle_of_a_sweep_reads_no_history() -> None:
    class Watched(MemoryEngine):
        def get_many(self, keys: object) -> list[bytes | None]:
            raise AssertionError("the history was read")

    store = Store()
    compact_overwritten_keys_of_a_lease(store)
    store.keyspace.sweep()
    engine, batch = Watched(), Batch()
    batch.rows.update(store.engine.scan(b"", b"\xff\xff"))
    engine.write(batch)
    assert Keyspace(engine).sweeping


@pytest.mark.parametrize("steps", range(4))
@pytest.mark.parametrize("keys", [0, 1, 5])
def test_a_reused_lease_id_revives_no_keys(steps: int, keys: int) -> None:
    stores = Store(), Store()
    for store, cleaned in zip(stores, (steps, 100), strict=True):
        end_a_large_lease(store)
        for _ in range(cleaned):
            store.keyspace.sweep()
        store.grant(7)
        for number in range(keys):
            store.put(b"again%d" % number, lease=7)
        assert len(store.keyspace.attached(7)) == keys
        store.revoke(7)
        store.sweep()
        assert store.keys() == []
    assert stores[0].contents() == stores[1].contents()


def test_cleaning_finds_keys_whose_index_entries_an_earlier_version_has_deleted() -> None:
    store, other = Store(), Store()
    for each in (store, other):
        end_a_large_lease(each)
        each.grant(7)
        each.put(KEYS[0], lease=7)
    write(store, {key_of_lease(7, key): None for key in KEYS[1:]})
    while store.keyspace.sweep():
        assert store.keys() == KEYS[:1]
    assert contents(store.engine) == contents(swept(other.keyspace).engine)


def test_the_keys_of_a_lease_are_listed_as_of_the_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage.mvcc.reads, "SLICE_BYTES", 1)
    store = Store()
    end_a_large_lease(store)
    store.grant(7)
    store.put(KEYS[3], lease=7)
    listing = store.keyspace.keys_of_lease(7, b"")
    assert isinstance(listing, Scan)
    store.delete(KEYS[3])
    store.put(KEYS[4], lease=7)
    assert pb.LeaseTimeToLiveResponse.FromString(finished(listing).body).keys == [KEYS[3]]
