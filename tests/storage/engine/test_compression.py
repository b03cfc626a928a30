"""Compressed blob files, alone and beside uncompressed ones: their sizes, their collection and their damage."""

import errno
import random
from contextlib import closing
from unittest.mock import Mock

import pytest

from cluster.apply.space.reported_sizes import ReportedSizes
from kvorum import etcd_pb2 as pb
from kvorum._shared import filesystem
from storage import formats, row_keys, store_state
from storage.engine import blob_files, blob_garbage
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from tests.support.stores import Store
from tests.system.harness.cluster import eventually

KEYS = 200


def value(dice):
    """Of any size and compressibility."""
    size = dice.choice([1100, 5000, 70_000])
    noise = dice.choice([0, size // 4, size // 4, size])
    return dice.randbytes(noise) + bytes(size - noise)


def store_of(engine, format):
    batch = Batch()
    batch.put(row_keys.STATE, store_state.pack_state(store_state.State(format=format)))
    engine.write(batch)
    engine.share_values(format)
    return Store(engine)


def fill(store, engine, seed, keys=KEYS):
    dice = random.Random(seed)
    values = {b"%d" % number: value(dice) for number in range(keys)}
    store.outcome(*(pb.PutRequest(key=key, value=content) for key, content in values.items()))
    assert stored(store).items() >= values.items()  # a scan also writes the buffered rows
    engine.flush()
    return values


def stored(store):
    rows = store.keyspace.engine.scan(row_keys.LATEST, row_keys.LATEST_END)
    return {row[1:]: pb.KeyValue.FromString(kv).value for row, kv in rows}


def settle(store, engine):
    def is_idle():
        return not engine.collect_garbage(store.keyspace.size_bytes) and engine._compactions.idle

    eventually(is_idle)


def defragment(engine):
    engine.begin_defragment()
    eventually(engine.defragmented)


def verify(path):
    with path.open("rb") as file:
        blob_files.verify(path, file.fileno())


def test_the_uncompressed_size_is_that_of_the_same_data_in_the_earlier_format(tmp_path):
    with closing(RocksEngine(tmp_path / "6")) as plain, closing(RocksEngine(tmp_path / "7")) as compressed:
        fill(store_of(plain, formats.STORE_DESCRIBED), plain, 1)
        store = store_of(compressed, formats.STORE_COMPRESSED)
        fill(store, compressed, 1)
        settle(store, compressed)
        assert compressed.blob_bytes().total < 0.6 * plain.blob_bytes().total
        assert compressed.uncompressed_blob_bytes() == plain.blob_bytes()
    assert all(map(blob_files.is_uncompressed, tmp_path.glob("6/*.blob")))


def test_a_failed_measurement_is_repeated(tmp_path, monkeypatch):
    with closing(RocksEngine(tmp_path)) as engine:
        fill(store_of(engine, formats.STORE_COMPRESSED), engine, 1, 20)
    with monkeypatch.context() as patch:
        patch.setattr(blob_files, "saved_bytes", Mock(side_effect=OSError(errno.EMFILE, "too many open files")))
        engine = RocksEngine(tmp_path)
        defragment(engine)
    with closing(engine):
        assert engine.uncompressed_blob_bytes() == engine.blob_bytes()
        defragment(engine)
        assert engine.uncompressed_blob_bytes().total > engine.blob_bytes().total


@pytest.mark.parametrize(("spare_files", "compresses"), [(1, False), (3, True)])
def test_a_defragmentation_compresses_if_a_step_fits_on_the_disk(tmp_path, monkeypatch, spare_files, compresses):
    with closing(RocksEngine(tmp_path)) as engine:
        fill(store_of(engine, formats.STORE_DESCRIBED), engine, 1)
        engine.share_values(formats.STORE_COMPRESSED)
        free = engine._compactions._reserve_bytes + spare_files * engine.blob_bytes().total
        monkeypatch.setattr(filesystem, "free_bytes", lambda path: free)
        defragment(engine)
        [file] = engine._compactions.listing().files
        assert blob_files.is_uncompressed(tmp_path / file.name) != compresses


def test_a_reopened_store_keeps_compressing(tmp_path):
    with closing(RocksEngine(tmp_path)) as engine:
        fill(store_of(engine, formats.STORE_COMPRESSED), engine, 1)
    with closing(RocksEngine(tmp_path)) as engine:
        fill(Store(engine), engine, 2)
    assert [blob_files.is_uncompressed(path) for path in tmp_path.glob("*.blob")] == [False, False]


def test_a_defragmentation_compresses_the_older_files_and_reclaims_what_the_sizes_show(tmp_path):
    with closing(RocksEngine(tmp_path)) as engine:
        store = store_of(engine, formats.STORE_DESCRIBED)
        values = fill(store, engine, 1)
        engine.share_values(formats.STORE_COMPRESSED)
        for seed in (2, 3):
            values |= fill(store, engine, seed, KEYS // 2)
        assert {blob_files.is_uncompressed(path) for path in tmp_path.glob("*.blob")} == {True, False}
        settle(store, engine)
        size, in_use = ReportedSizes(store.keyspace, 0).measure()
        assert size == pytest.approx(in_use, rel=0.1)
        store.compact(store.keyspace.revision)
        store.sweep()
        engine.flush()
        settle(store, engine)
        size, in_use = ReportedSizes(store.keyspace, 0).measure()
        assert size > 1.2 * in_use

        defragment(engine)
        size, in_use = ReportedSizes(store.keyspace, 0).measure()
        assert size == pytest.approx(in_use, rel=0.1)
        assert engine.size_bytes() < 0.6 * in_use
        assert stored(store) == values
        for file in engine._compactions.listing().files:
            assert not blob_files.is_uncompressed(tmp_path / file.name)
            verify(tmp_path / file.name)


def test_garbage_is_collected_although_the_files_are_smaller_than_the_data(tmp_path, monkeypatch):
    for name in ("GARBAGE_BYTES", "GARBAGE_BYTES_MIN", "SMALL_FILE_BYTES"):
        monkeypatch.setattr(blob_garbage, name, 1)
    with closing(RocksEngine(tmp_path)) as engine:
        store = store_of(engine, formats.STORE_COMPRESSED)
        for seed in range(4):
            content = random.Random(seed).randbytes(4000) + bytes(36_000)
            store.outcome(*(pb.PutRequest(key=b"%d" % number, value=content) for number in range(KEYS)))
            stored(store)
            engine.flush()
        store.compact(store.keyspace.revision)
        store.sweep()
        before = engine.blob_bytes().total
        assert before < store.keyspace.size_bytes
        settle(store, engine)
        eventually(lambda: not engine.collect_garbage(store.keyspace.size_bytes) and engine.size_bytes() < before / 2)


@pytest.mark.parametrize("offset", [13, 30, 45, 80, -40])
def test_damage_in_a_compressed_file_is_found_and_does_not_stop_the_measurement(tmp_path, offset):
    with closing(RocksEngine(tmp_path)) as engine:
        fill(store_of(engine, formats.STORE_COMPRESSED), engine, 1, 20)
    (path,) = tmp_path.glob("*.blob")
    content = bytearray(path.read_bytes())
    content[offset] ^= 0x55
    path.write_bytes(content)
    with pytest.raises(StoreDamaged):
        verify(path)
    assert blob_files.saved_bytes(path) >= 0


@pytest.mark.parametrize("format", [formats.STORE_DESCRIBED, formats.STORE_COMPRESSED])
def test_a_flipped_compression_byte_is_found_and_located(tmp_path, format):
    with closing(RocksEngine(tmp_path)) as engine:
        fill(store_of(engine, format), engine, 1, 20)
    (path,) = tmp_path.glob("*.blob")
    verify(path)
    content = bytearray(path.read_bytes())
    content[13] ^= 4  # the other valid header
    path.write_bytes(content)
    with pytest.raises(StoreDamaged, match="offset 0"):
        verify(path)
    with pytest.raises(StoreDamaged) as raised, closing(RocksEngine(tmp_path)) as engine:
        stored(Store(engine))
    texts = ["Compression type mismatch when reading a blob", "Unable to uncompress blob"]
    for damage in (raised.value, *map(StoreDamaged, texts)):
        assert f"{path}, offset 0" in str(blob_files.located(tmp_path, damage))
