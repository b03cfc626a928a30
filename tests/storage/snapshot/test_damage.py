"""A damaged store raises StoreDamaged with the file wherever the damage is met, and keeps its files."""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import pytest

from storage import row_keys, store_state
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged, translated
from storage.snapshot import damage, replacement
from storage.snapshot.damage import Note
from tests.storage.harms import HARMS, flip
from tests.system.harness.disk import fill, small_disk
from tests.timing import eventually

KEYS = [b"k%03d" % number for number in range(200)]


def write(engine: RocksEngine, applied: int, keys: list[bytes] = KEYS, size: int = 500) -> None:
    """Flush a table that covers the keys, as entry `applied`."""
    batch, dice = Batch(), random.Random(applied)
    for key in keys:
        batch.put(key, b"<%s>" % key + dice.randbytes(size))
    batch.put(row_keys.STATE, store_state.pack_state(store_state.State(applied, 1, 1, -1, 0)))
    engine.write(batch)
    engine.flush()


@pytest.fixture
def store(tmp_path: Path) -> Path:
    with closing(RocksEngine(tmp_path / "store")) as engine:
        write(engine, 1)
        write(engine, 2, [KEYS[0], KEYS[-1]])
    damage.write_note(tmp_path / "store", Note(2, 1))
    return tmp_path / "store"


def table(store: Path) -> Path:
    return min(store.glob("*.sst"))


def manifest(store: Path) -> Path:
    return store / (store / "CURRENT").read_text().strip()


def current(store: Path) -> Path:
    return store / "CURRENT"


def flip_a_row(store: Path) -> Path:
    path = table(store)
    flip(path, path.read_bytes().index(b"<k100>") + 10)
    return path


def defragment(engine: RocksEngine) -> None:
    engine.begin_defragment()
    eventually(engine.defragmented, tolerated=())


def compact_automatically(engine: RocksEngine) -> None:
    for applied in range(3, 9):  # the eighth table starts a compaction
        write(engine, applied, [KEYS[0], KEYS[-1]])
    eventually(engine.check, tolerated=())


READS: dict[str, Callable[[RocksEngine], object]] = {
    "get": lambda engine: engine.get(KEYS[100]),
    "get_many": lambda engine: engine.get_many(KEYS),
    "scan": lambda engine: list(engine.scan(b"k", b"l")),
    "reverse": lambda engine: list(engine.scan(b"k", b"l", reverse=True)),
    "scan_keys": lambda engine: list(engine.scan_keys(b"k", b"l")),
    "values": lambda engine: engine.values(b"k", b"l", once=True).next_batch(1000, 1 << 30),
    "first": lambda engine: engine.first(KEYS[100], b"l"),
    "defragment": defragment,
    "compaction": compact_automatically,
}


@pytest.mark.parametrize("name", READS)
def test_a_flipped_bit_is_reported_with_its_table(store: Path, name: str) -> None:
    path = flip_a_row(store)
    engine = RocksEngine(store)
    with pytest.raises(StoreDamaged, match=path.name):
        READS[name](engine)
    with suppress(StoreDamaged):  # damage that a compaction has met stops the store
        engine.close()
    assert path.exists()


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("file", [table, manifest, current])
def test_damage_is_found_before_opening_and_no_table_is_deleted(
    store: Path, file: Callable[[Path], Path], harm: str
) -> None:
    path = file(store)
    HARMS[harm](path)
    tables = sorted(store.glob("*.sst"))
    with pytest.raises(StoreDamaged, match=path.name):
        damage.verify(store)
    assert sorted(store.glob("*.sst")) == tables


def test_a_manifest_of_any_length_is_refused_or_has_all_flushed_data(store: Path) -> None:
    path = manifest(store)
    content, refused = path.read_bytes(), 0
    for length in range(len(content), 0, -13):
        path.write_bytes(content[:length])
        try:
            damage.verify(store)
        except StoreDamaged as found:
            refused += "is truncated" in str(found)
        else:
            with closing(RocksEngine.view(store)) as view:
                assert len(view.tables()) == 2
    assert refused


def test_the_engine_does_not_create_a_store_over_tables(store: Path) -> None:
    current(store).unlink()
    with pytest.raises(StoreDamaged, match="CURRENT is missing"):
        RocksEngine(store)
    assert len(list(store.glob("*.sst"))) == 2


@pytest.mark.parametrize("note", [None, b"", b"\0\0", b"[1, 0]", b"[2, 0]"])
def test_a_sound_store_passes_with_an_old_torn_or_missing_note(store: Path, note: bytes | None) -> None:
    (store / "NOTE").unlink()
    if note is not None:
        (store / "NOTE").write_bytes(note)
    damage.verify(store)
    with closing(RocksEngine(store)) as engine:
        assert len(list(engine.scan(b"k", b"l"))) == len(KEYS)


@pytest.mark.parametrize(
    "text",
    [
        "IO error: While pread offset 0 len 10: /s/000008.sst: Input/output error",
        "Corruption: IO error: While open a file for random read: /s/000008.sst: Too many open files",
        "IO error: No such file or directory: While open a file for appending: /s/LOG",
    ],
)
def test_a_failure_of_the_system_is_not_damage(text: str) -> None:
    assert type(translated(Exception(text))) is OSError


def test_a_report_stays_until_the_file_is_intact_again(store: Path) -> None:
    path = table(store)
    intact = path.read_bytes()
    path.write_bytes(intact[:100] + bytes(8) + intact[108:])
    damage.report(store, StoreDamaged(f"checksum mismatch in {path}"))
    assert not damage.withdraw_if_intact(store)
    assert path.name in damage.reported(store)
    path.write_bytes(intact)
    assert damage.withdraw_if_intact(store)
    assert not damage.reported(store)


@pytest.mark.parametrize("successor", ["none", "empty", "with data"])
def test_a_store_that_release_0_2_has_set_aside_is_put_back_only_over_an_empty_one(store: Path, successor: str) -> None:
    store.rename(damage.aside(store))
    if successor != "none":
        with closing(RocksEngine(store)) as engine:
            write(engine, int(successor == "with data"), [])
    assert not damage.is_replayed(store)
    is_back = successor != "with data"
    assert damage.put_back(store) == bool(damage.reported(store)) == (not damage.aside(store).exists()) == is_back
    assert damage.read_note(store) == (Note(2, 1) if is_back else None)


def test_the_first_damaged_store_is_kept_until_it_is_removed(store: Path) -> None:
    (store.with_name("store.old") / "discarded").mkdir(parents=True)
    damage.set_aside(store)
    replacement.recover(store)
    assert not store.exists()
    RocksEngine(store).close()
    damage.set_aside(store)
    assert [path.name for path in store.parent.iterdir()] == ["store.damaged"]
    assert damage.read_note(damage.aside(store)) == Note(2, 1)
    damage.remove_aside(store)
    assert not list(store.parent.iterdir())


def test_a_table_that_is_not_in_the_store_counts_as_being_rewritten(store: Path) -> None:
    with closing(RocksEngine(store)) as engine:
        before = engine.rewriting_bytes()
        (store / "999999.sst").write_bytes(os.urandom(1 << 20))
        assert before < 1 << 16
        assert 1 << 20 <= engine.rewriting_bytes() - before < 2 << 20


@pytest.mark.integration
def test_automatic_compactions_wait_for_space(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 200) as disk, closing(RocksEngine(disk / "store")) as engine:
        ballast = fill(disk)
        engine.fit_compactions(0)
        ballast.unlink()
        for applied in range(1, 41):  # more than would stop the writes
            write(engine, applied, [KEYS[0], KEYS[-1]])
        assert len(engine.tables()) == 40
        engine.fit_compactions(100 << 20)
        eventually(lambda: len(engine.tables()) < 8, tolerated=())


@pytest.mark.integration
def test_a_defragmentation_without_space_fails_and_succeeds_after_a_deletion_and_reopening(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 200) as disk:
        with closing(RocksEngine(disk / "store")) as engine:
            for applied in (1, 2):
                write(engine, applied, size=40_000)
            fill(disk, but=2 << 20)
            with pytest.raises(OSError, match="No space left") as failure:
                defragment(engine)
            assert failure.value.errno == errno.ENOSPC
            assert engine.check() > 0
        with closing(RocksEngine(disk / "store")) as engine:
            batch = Batch()
            batch.delete_range(b"k", b"l")
            engine.write(batch)
            defragment(engine)
            assert engine.size_bytes() < 4 << 20
