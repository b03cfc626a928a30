"""A large value is stored once (storage/engine/references.py), and no reader can tell."""

from __future__ import annotations

from collections import Counter
from contextlib import closing

import pytest

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Database
from kvorum.wire import Method
from storage import formats, proposal_format, row_keys
from storage.engine import references, rocks_handles
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.engine.value_cache import ValueCache
from storage.engine.write_buffer import WriteBuffer
from storage.keyspace import Keyspace, Scan
from storage.mvcc import dense_sweep, limits
from storage.snapshot import export, restore
from tests.storage.stored_references import VALUE, apply, stored_references
from tests.storage.trial import TURNS, Trial, everything, swept
from tests.support.memory_engine import MemoryEngine
from tests.support.stores import contents, finished

TIMED = limits.MARK + proposal_format.time_record(1_800_000_000_000)
"""How an entry begins once all members run 0.2.0."""
LEVEL_4 = limits.MARK + proposal_format.time_record(1_800_000_000_000, 4)


def puts(count, value=VALUE):
    return [pb.PutRequest(key=b"%04d" % number, value=value) for number in range(count)]


def format_of(keyspace):
    return keyspace.engine.get(row_keys.STATE)[0]


def file_bytes(path, pattern):
    return sum(file.stat().st_size for file in path.glob(pattern))


@pytest.fixture
def engine(tmp_path):
    with closing(RocksEngine(tmp_path / "store")) as opened:
        yield opened


class SharingTrial(Trial):
    """The first store begins to share values at a random turn, and to describe them at a later one. Its scans stop at
    a few deletion markers. The second one, in memory, does none of that."""

    def __init__(self, rocks, seed, monkeypatch):
        super().__init__(WriteBuffer(rocks, rows_max=32) if seed % 2 else rocks, seed, monkeypatch)
        monkeypatch.setattr(row_keys, "LARGE_BYTES", self.chance.choice([16, 20, 100]))
        monkeypatch.setattr(references, "STEP_ROWS", self.chance.choice([1, 3]))
        monkeypatch.setattr(dense_sweep, "LOOKUPS_MIN", self.chance.choice([1, 1000]))
        monkeypatch.setattr(rocks_handles, "MARKERS_MAX", self.chance.choice([2, 4]))
        self.rocks, self.reached = rocks, Counter()
        self._turns_left = self.chance.randrange(TURNS // 3)
        self._turns_shared = self.chance.randrange(1, TURNS // 3)

    def _write(self):
        if self._turns_left in (0, -self._turns_shared):
            self.first.engine.share_values(formats.STORE_DESCRIBED if self._turns_left else formats.STORE_SHARED)
        self._turns_left -= 1
        super()._write()

    def _check(self, keyspace):
        super()._check(keyspace)
        if keyspace is not self.first:
            return
        keyspace.engine.first(b"", b"\1")  # drains the write buffer
        found = stored_references(self.rocks)
        assert None not in self.rocks.get_many([value[: references.SIZE] for value in found.values()])
        converting = self.rocks.get(references.cursor_row(self.rocks._describes))
        self.reached.update(
            {
                "references": bool(found),
                "with and without descriptions": len({len(value) > references.SIZE for value in found.values()}) == 2,
                "gaps": bool(self.rocks._handles.gaps),
                "cached": bool(self.rocks._values.size),
                "during the conversion": bool(found and converting),
                "during a sweep": bool(found and keyspace.sweeping),
                "of an ended lease": any(self._is_ended(row) for row in found),
            }
        )

    def _is_ended(self, row):
        return row[1:] not in self.model.states[self.model.revision]


@pytest.mark.integration
@pytest.mark.parametrize("all_seeds", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_a_store_with_references_answers_as_the_model_does_and_hashes_like_one_without(
    all_seeds, tmp_path, monkeypatch
):
    reached = Counter()
    for seed in range(1008, 1038):
        with closing(RocksEngine(tmp_path / str(seed), value_cache_bytes=[0, 1000, 1 << 20][seed % 3])) as rocks:
            trial = SharingTrial(rocks, seed, monkeypatch)
            trial.run()
            reached.update(trial.reached)
        if not all_seeds and seed >= 1010 and len(+reached) == 7:
            break
    assert len(+reached) == 7, reached


def test_the_format_changes_with_the_first_large_value_after_all_members_are_upgraded(engine, tmp_path):
    keyspace = Keyspace(engine)
    apply(keyspace, (b"", *puts(3)), (limits.MARK, *puts(3)), (TIMED, *puts(1, b"small")))
    swept(keyspace)
    engine.flush()
    assert (format_of(keyspace), stored_references(engine)) == (formats.STORE, {})
    assert not file_bytes(tmp_path / "store", "*.blob")
    apply(keyspace, (TIMED, pb.PutRequest(key=b"large", value=VALUE)))
    apply(keyspace, (b"", *puts(1, b"small")))
    assert format_of(keyspace) == formats.STORE_SHARED
    swept(keyspace)
    assert list(stored_references(engine)) == [b"k0001", b"k0002", b"klarge"]


def test_references_get_descriptions_after_the_first_entry_of_level_4_also_across_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(references, "STEP_ROWS", 2)
    expected = Keyspace(MemoryEngine())

    def described():
        return [len(value) > references.SIZE for value in stored_references(engine).values()]

    with closing(RocksEngine(tmp_path)) as engine:
        for keyspace in (expected, Keyspace(engine)):
            apply(keyspace, (TIMED, *puts(5)))
            swept(keyspace)
        assert (format_of(keyspace), described()) == (formats.STORE_SHARED, [False] * 5)
        for each in (expected, keyspace):
            apply(each, (LEVEL_4, *puts(1)))
        keyspace.sweep()
        assert (format_of(keyspace), described()) == (formats.STORE_DESCRIBED, [True] * 2 + [False] * 3)
        engine.flush()
    with closing(RocksEngine(tmp_path)) as engine:
        keyspace = swept(Keyspace(engine))
        assert (described(), contents(engine)) == ([True] * 5, contents(expected.engine))
        assert finished(keyspace.read(Method.HASH, b"")) == finished(expected.read(Method.HASH, b""))


def test_the_new_format_is_durable_before_the_first_reference(engine, tmp_path):
    apply(Keyspace(WriteBuffer(engine)), (TIMED, *puts(1)))
    with closing(RocksEngine.view(tmp_path / "store")) as view:
        assert (format_of(Keyspace(view)), stored_references(view)) == (formats.STORE_SHARED, {})


def test_values_are_on_disk_once_also_after_a_restart(tmp_path):
    with closing(RocksEngine(tmp_path)) as first:
        apply(Keyspace(first), (TIMED, *puts(1)))
    with closing(RocksEngine(tmp_path)) as second:
        apply(Keyspace(second), (TIMED, *puts(500)))
        second.flush()
    assert 500 * len(VALUE) < file_bytes(tmp_path, "*.blob") < 520 * len(VALUE)
    assert file_bytes(tmp_path, "*.sst") < 25 * len(VALUE)
    with closing(RocksEngine.view(tmp_path)) as view:
        assert {pb.KeyValue.FromString(kv).value for _, kv in view.scan(b"k", b"l", reverse=True)} == {VALUE}


def test_all_hashes_are_those_of_a_store_without_references(engine):
    stores = Keyspace(engine), Keyspace(MemoryEngine())
    for keyspace in stores:
        apply(keyspace, (TIMED, *puts(20)))
        apply(keyspace, (TIMED, *puts(10), pb.CompactionRequest(revision=25)))
        swept(keyspace)
    assert len(stored_references(engine)) == 20
    for method in (Method.HASH, Method.HASH_KV):
        assert finished(stores[0].read(method, b"")) == finished(stores[1].read(method, b""))


def test_a_long_read_returns_values_that_are_swept_meanwhile(engine):
    keyspace = Keyspace(engine)
    apply(keyspace, (TIMED, *puts(1)))
    apply(keyspace, (TIMED, *puts(600)))
    scan = keyspace.read(Method.RANGE, everything().SerializeToString())
    assert isinstance(scan, Scan)
    apply(keyspace, (TIMED, *puts(600, b"new")))
    apply(keyspace, (TIMED, pb.CompactionRequest(revision=keyspace.revision)))
    swept(keyspace)
    engine.flush()
    engine._db.compact_range(None, None)
    assert [kv.value for kv in pb.RangeResponse.FromString(finished(scan).body).kvs] == [VALUE] * 600


@pytest.mark.parametrize(("options", "returned"), [({"count_only": True}, 0), ({"limit": 3}, 3), ({"limit": 50}, 50)])
def test_a_count_reads_no_values_before_the_keys_are_recounted(engine, options, returned):
    keyspace = Keyspace(engine)
    apply(keyspace, (TIMED, *puts(1)))
    apply(keyspace, (TIMED, *puts(50)))
    keyspace.key_counts.reset()
    engine._values = ValueCache(1 << 20)
    request = pb.RangeRequest(key=b"0", range_end=b"1", **options)
    response = pb.RangeResponse.FromString(finished(keyspace.read(Method.RANGE, request.SerializeToString())).body)
    assert (response.count, len(response.kvs), response.more) == (50, returned, returned == 3)
    assert len(engine._values._kvs) == returned


def test_a_restore_stores_large_values_once(tmp_path):
    original = Keyspace(MemoryEngine())
    apply(original, (b"", *puts(50)))
    data = b"".join(export.snapshot(original)[1])
    with closing(RocksEngine.for_import(tmp_path)) as target:
        restore.restore(Database(lambda at, size: data[at : at + size], len(data)), target)
        target.flush()
    with closing(RocksEngine(tmp_path)) as restored:
        assert (format_of(Keyspace(restored)), len(stored_references(restored))) == (formats.STORE_COMPRESSED, 50)
        assert list(restored.scan(b"k", b"l")) == list(original.engine.scan(b"k", b"l"))


def test_a_row_that_differs_from_its_event_is_kept_for_the_corruption_check_to_find(engine):
    keyspace = Keyspace(engine)
    apply(keyspace, (TIMED, *puts(2)))
    wrong = Batch()
    wrong.put(b"k0000", engine.get(b"k0000")[:-1] + b"?")
    wrong.put(row_keys.revision_key(2, 0), engine.get(row_keys.revision_key(2, 0)))
    engine.write(wrong)
    before = contents(swept(keyspace).engine)
    assert (before[b"k0000"], list(stored_references(engine))) == (wrong.rows[b"k0000"], [b"k0001"])


def test_a_reference_without_its_target_is_damage(engine):
    keyspace = Keyspace(engine)
    apply(keyspace, (TIMED, *puts(1)))
    swept(keyspace)
    lost = Batch()
    lost.delete(row_keys.revision_key(2, 0))
    engine.write(lost)
    for read in (
        lambda: engine.get(b"k0000"),
        lambda: engine.get_many([b"k0000"]),
        lambda: engine.first(b"k", b"l"),
        lambda: engine.values(b"k", b"l").next_batch(1, 1),
    ):
        with pytest.raises(StoreDamaged, match="revision 2"):
            read()
