"""Small values stay compressed, and a nearly full disk is rewritten in small steps."""

from contextlib import closing
from pathlib import Path

import pytest

from storage import formats
from storage.engine import rocks
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_compactions import largest_compaction
from storage.engine.rocks_options import compaction_options
from storage.sizes.disk import DISK_BYTES_MIN, LARGE_DISK_BYTES, DiskSizes
from tests.storage.blob_support import BlobStore


@pytest.fixture
def store(tmp_path):
    with closing(BlobStore(tmp_path / "store", formats.STORE_COMPRESSED)) as store:
        yield store


def test_deleting_half_of_the_small_values_halves_the_files(store):
    store.put(range(2000), 800, ratio=4)
    store.put(range(1), 800, ratio=4)
    store.defragment()
    before = store.engine.size_bytes()
    assert before < store.keyspace.size_bytes
    assert before + store.engine.saved_table_bytes() == pytest.approx(2 * store.keyspace.size_bytes, rel=0.1)
    store.delete(range(0, 2000, 2))
    store.compact()
    store.defragment()
    assert store.engine.size_bytes() < 0.6 * before


@pytest.mark.parametrize("is_short", [False, True])
def test_a_flush_is_compressed(store, is_short):
    store.engine.fit_compactions(0)
    store.engine.fit_compactions(0 if is_short else 1 << 40)
    store.put(range(500), 800, ratio=4)
    assert store.engine.size_bytes() < store.keyspace.size_bytes


@pytest.mark.parametrize("is_defragmented", [False, True])
def test_space_is_short_once_level_zero_does_not_fit_uncompressed(store, is_defragmented):
    reserve = store.engine.disk.reserve_bytes
    store.put(range(2000), 800, ratio=20)
    if is_defragmented:
        store.defragment()
    compressed, saved = store.engine.size_bytes(), store.engine.saved_table_bytes()
    for spare, is_short in (compressed + 2 * saved, False), (compressed + saved // 2, not is_defragmented):
        store.engine.fit_compactions(reserve + spare)
        assert store.engine._compactions._is_short == is_short


def test_a_large_table_counts_with_all_that_it_overlaps():
    def table(level, keys, size):
        return {"level": level, "start_key": keys[:1], "end_key": keys[1:], "size": size}

    last = [table(6, keys, 64) for keys in (b"ab", b"cd", b"ef", b"gh")]
    assert largest_compaction([table(0, b"az", 10), table(0, b"az", 20), *last], 16) == 30
    assert largest_compaction([table(5, b"be", 60), table(5, b"gg", 5), *last], 16) == 60 + 3 * 64 - 16


def test_compression_ends_only_when_the_uncompressed_tables_fit(store):
    reserve = store.engine.disk.reserve_bytes
    store.put(range(2000), 800, ratio=20)
    store.defragment()
    store.engine.fit_compactions(0)
    compressed, saved = store.engine.size_bytes(), store.engine.saved_table_bytes()
    for spare, is_short in (compressed + saved // 2, True), (compressed + 2 * saved, False), (2 * compressed, False):
        store.engine.fit_compactions(reserve + spare)
        assert store.engine._compactions._is_short == is_short


def test_garbage_is_collected_as_soon_as_the_compressed_tables_fit(store):
    store.engine.fit_compactions(0)
    store.put(range(2000), 800, ratio=20)
    compactions = store.engine._compactions
    begun = []
    compactions._begin_collection = begun.append
    for spare in 0, compactions.table_bytes() + store.engine.saved_table_bytes() // 2:
        store.engine.fit_compactions(store.engine.disk.reserve_bytes + spare)
        store.engine.collect_garbage(store.keyspace.size_bytes)
        assert compactions._is_short
        assert bool(begun) == bool(spare)


@pytest.mark.parametrize("fits", [False, True])
def test_an_opening_on_a_small_disk_decompresses_nothing_unless_it_fits(tmp_path, monkeypatch, fits):
    """The compaction that an opening starts could write level 0 without compression."""
    with closing(BlobStore(tmp_path / "store", formats.STORE_COMPRESSED)) as store:
        store.engine.fit_compactions(0)
        store.put(range(2000), 800, ratio=20)
        spare = store.engine.size_bytes() + int(store.engine.saved_table_bytes() * (2 if fits else 0.5))
    free = store.engine.disk.reserve_bytes + spare
    monkeypatch.setattr(rocks, "free_bytes", lambda _: free)
    with closing(RocksEngine(tmp_path / "store")) as engine:
        assert "kNoCompression" not in str(stored_options(tmp_path / "store", ["compression_per_level"]))
        engine.fit_compactions(free)
        expected = compaction_options(engine.disk, is_short=not fits)
        assert stored_options(tmp_path / "store", expected) == expected


def stored_options(path: Path, names) -> dict[str, str]:
    newest = max(path.glob("OPTIONS-*")).read_text()
    lines = dict(line.strip().partition("=")[::2] for line in newest.splitlines())
    return {name: lines[name] for name in names}


@pytest.mark.parametrize("total_bytes", [DISK_BYTES_MIN, LARGE_DISK_BYTES])
def test_the_options_after_a_shortage_are_those_of_a_newly_opened_store(tmp_path, monkeypatch, total_bytes):
    disk = DiskSizes(total_bytes)
    monkeypatch.setattr(rocks, "disk_sizes", lambda _: disk)
    usual = compaction_options(disk, is_short=False)
    assert usual.keys() == compaction_options(disk, is_short=True).keys()
    with closing(RocksEngine(tmp_path)):
        assert stored_options(tmp_path, usual) == usual
