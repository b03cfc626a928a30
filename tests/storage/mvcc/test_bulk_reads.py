"""HashKV, previous values in the history, and the sweeps, on RocksDB with probes that stop."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import closing
from zlib import crc32

import google_crc32c
import pytest

from kvorum import etcd_pb2 as pb
from storage import formats, protobuf, row_keys
from storage.engine import rocks_handles
from storage.engine.base import Batch
from storage.engine.cursors import RowProbe
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.mvcc import compaction, dense_sweep, history, kept_changes
from storage.mvcc.history import HistoricalState
from storage.mvcc.history_cursor import HistoryCursor
from storage.mvcc.reads import SLICE_BYTES
from storage.mvcc.selected_history import Selected, SelectedHistory
from tests.storage.state.hashing import hash_kv
from tests.storage.trial import Trial, swept, told
from tests.support.stores import Store, singles


def fetched_hash(keyspace: Keyspace) -> int:
    """HashKV as the releases up to 0.5.0 define it, with each value fetched on its own."""
    crc, floor = 0, max(keyspace.compacted, 0)
    past = HistoricalState(keyspace.engine, keyspace.tombstones, floor)
    for entry in past.entries(b"", None):
        if entry is not None:
            crc = crc32(protobuf.field(b"\x0a", past.load_one(entry[1], False)), crc)
    for row, event in keyspace.engine.scan(row_keys.revision_key(floor + 1, 0), row_keys.REVISIONS_END):
        crc = crc32(protobuf.field(b"\x0a", row) + protobuf.field(b"\x12", event), crc)
    return crc


def summed_hash(keyspace: Keyspace) -> int:
    """The sum, whatever the sweep has done."""
    floor = max(keyspace.compacted, 0)
    past = HistoricalState(keyspace.engine, keyspace.tombstones, floor)
    alive = {entry[1] for entry in past.entries(b"", None) if entry is not None}
    total = 0
    for row, event in keyspace.engine.scan(row_keys.REVISIONS, row_keys.REVISIONS_END):
        main = row_keys.revision_position(row)[0]
        if main > floor:
            total += google_crc32c.value(row + event) ** 2
        elif row in alive or (main == floor and not protobuf.is_deletion(event)):
            total += google_crc32c.value(row[:-4] + event) ** 2
    return total % (2**32 - 5)


STATES = (
    "a swept store is summed",
    "an unswept store is summed",
    "the sum's probe stops",
    "the sweep's probe stops",
    "a later creation of a revision needs no lookup",
    "a creation needs a lookup",
    "a lookup steps to its row",
    "a previous value comes from the cursor",
)


class BulkTrial(Trial):
    def __init__(self, rocks, seed, monkeypatch):
        super().__init__(rocks, seed, monkeypatch)
        draw, self.reached = self.chance.choice, Counter()
        monkeypatch.setattr(row_keys, "LARGE_BYTES", draw([16, 100]))
        monkeypatch.setattr(rocks_handles, "MARKERS_MAX", draw([2, 2, 32]))
        monkeypatch.setattr(dense_sweep, "LOOKUPS_MIN", draw([1, 1000, 1000]))
        monkeypatch.setattr(dense_sweep, "SAMPLES", 3)
        monkeypatch.setattr(kept_changes, "CURSOR_REVISIONS_MAX", draw([1, 4]))
        if seed % 4:
            rocks.share_values(formats.STORES[seed % 4])
        self._count(monkeypatch)

    def _count(self, monkeypatch):
        def spy(owner, name, note):
            original = getattr(owner, name)

            def counted(*arguments, **options):
                result = original(*arguments, **options)
                self.reached.update(note(result, *arguments))
                return result

            monkeypatch.setattr(owner, name, counted)

        def of_probe(row, probe):
            return {
                "the sum's probe stops": probe.has_stopped
                and probe._handle.end[:1] == row_keys.REVISIONS
                and probe._handle.end != row_keys.REVISIONS_END
            }

        def of_event(may_have, event):
            creates = not protobuf.is_deletion(event) and protobuf.creates_key(event)
            is_later = creates and events[0] == protobuf.parse_event(event).kv.mod_revision
            events[0] = protobuf.parse_event(event).kv.mod_revision
            return {STATES[4]: is_later and not may_have, "a creation needs a lookup": creates and may_have}

        events = [0]  # the revision of the last event
        spy(kept_changes, "of_swept_store", lambda *_: [STATES[0]])
        spy(kept_changes, "of_any_store", lambda *_: [STATES[1]])
        spy(history, "_may_have_prev", of_event)
        spy(RowProbe, "next_row", of_probe)
        spy(HistoryCursor, "_step_to", lambda row, *arguments: {"a lookup steps to its row": row is not None})
        spy(HistoryCursor, "event", lambda _, cursor, key: {STATES[-1]: cursor._is_at_event})
        spy(compaction, "_free", lambda _, cursor, *more: {"the sweep's probe stops": cursor._probe.has_stopped})

    def _state_agrees(self, keyspace):
        super()._state_agrees(keyspace)
        assert hash_kv(keyspace, ordered=True).hash == fetched_hash(keyspace)
        assert hash_kv(keyspace).hash == summed_hash(keyspace)
        self._selected_history_agrees(keyspace)

    def _selected_history_agrees(self, keyspace):
        """Such a read does not see the deletions that precede a put."""
        first, key = max(keyspace.compacted, 1) + 1, self.dice.key()
        selection = [Selected(key, b"", puts=True, deletions=False, prev=True)]
        read, changes = SelectedHistory(keyspace.engine, keyspace.tombstones, selection, first, keyspace.revision), []
        while read.covered < read.last:
            changes += read.step(100)
        expected = [one for one in self.model.history(first) if one.type == pb.Event.PUT and one.kv.key >= key]
        assert told(singles(keyspace, changes)) == expected


@pytest.mark.integration
@pytest.mark.parametrize("all_seeds", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_the_store_answers_as_the_model_does_and_keeps_its_hash(all_seeds, tmp_path):
    reached = Counter()
    for seed in range(3000, 3030):
        with closing(RocksEngine(tmp_path / str(seed))) as rocks, pytest.MonkeyPatch.context() as patch:
            trial = BulkTrial(rocks, seed, patch)
            trial.run()
        reached.update(trial.reached)
        if not all_seeds and all(reached[state] for state in STATES):
            break
    assert [state for state in STATES if not reached[state]] == []


def test_a_history_cursor_finds_what_a_scan_finds_among_deleted_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(rocks_handles, "MARKERS_MAX", 3)
    dice, keys, seen = random.Random(0), [b"h%03d" % number for number in range(200)], Counter()
    with closing(RocksEngine(tmp_path)) as engine:
        batch = Batch()
        for key in keys:
            batch.put(key, key) if dice.random() < 0.25 else batch.delete(key)
        engine.write(batch)
        cursor = HistoryCursor(engine)
        for at in dice.choices(range(190), k=300):
            start, end = keys[at], keys[at + dice.randrange(10)]
            expected = list(engine.scan(start, end))
            assert cursor.first(start, end) == next(iter(expected), None)
            seen["a stop before the first row"] += bool(expected and cursor._probe.has_stopped)
            assert cursor.first(end, b"i") == engine.first(end, b"i")
            assert list(cursor.scan(start, end)) == expected
            seen["a stop between rows"] += len(expected) > 1 and cursor._probe.has_stopped
    assert len(+seen) == 2


def put_all(store: Store, numbers: range, size: int = 10) -> None:
    """In transactions of 20."""
    for at in range(0, len(numbers), 20):
        puts = [pb.PutRequest(key=b"%04d" % number, value=bytes([at % 256]) * size) for number in numbers[at : at + 20]]
        store.txn(success=[pb.RequestOp(request_put=put) for put in puts])


def test_large_values_are_hashed_in_slices_of_the_usual_size(monkeypatch):
    store, loaded = Store(), []
    put_all(store, range(40), SLICE_BYTES // 4)
    store.compact(store.keyspace.revision)
    get_many = store.engine.get_many
    monkeypatch.setattr(store.engine, "get_many", lambda keys: loaded.append(len(keys)) or get_many(keys))
    assert hash_kv(store.keyspace, ordered=True).hash == fetched_hash(store.keyspace)
    assert sum(loaded) == 40
    assert max(loaded) <= 5


def test_the_sum_crosses_a_bump_of_the_revision_and_many_markers_in_few_steps(tmp_path):
    live = [row_keys.revision_key(main, 0) for main in (2, 10**9 + 500, 2 * 10**9)]
    with closing(RocksEngine(tmp_path)) as engine:
        batch = Batch()
        for main in range(10**9, 10**9 + 1000):
            batch.delete(row_keys.revision_key(main, 0))
        engine.write(batch)
        batch = Batch()
        for row in live:
            batch.put(row, b"event")
        engine.write(batch)
        steps = list(kept_changes.of_swept_store(engine, 3 * 10**9))
    assert [step[0] for step in steps if step] == live
    assert len(steps) < 200


def test_a_read_of_the_history_opens_two_cursors_for_all_previous_values(tmp_path, monkeypatch):
    with closing(RocksEngine(tmp_path)) as engine:
        store, opened = Store(engine), []
        put_all(store, range(100))
        put_all(store, range(100))
        cursor = engine._handles.cursor
        monkeypatch.setattr(engine._handles, "cursor", lambda *args, **more: opened.append(1) or cursor(*args, **more))
        changes = store.keyspace.history(1, store.keyspace.revision, 1 << 20)
    assert [bool(change.prev) for change in changes] == [False] * 100 + [True] * 100
    assert len(opened) == 3


@pytest.mark.parametrize(("overwritten", "later", "is_dense"), [(200, 0, True), (20, 0, False), (200, 5, False)])
def test_the_sweep_is_chosen_by_the_changes_in_transactions(overwritten, later, is_dense, monkeypatch):
    monkeypatch.setattr(dense_sweep, "LOOKUPS_MIN", 20)
    store = Store()
    put_all(store, range(600))
    store.compact(store.keyspace.revision)
    swept(store.keyspace)
    put_all(store, range(overwritten))
    target = store.keyspace.revision
    for _ in range(later):
        put_all(store, range(600))
    store.compact(target)
    store.keyspace.sweep()
    assert bool(store.keyspace._sweep.key_cursor) == is_dense
