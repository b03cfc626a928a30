"""The Engine contract, on every engine."""

from __future__ import annotations

import os
import random
import time
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from rocksdict import Options, Rdict

from storage import formats
from storage.engine.base import Batch, Engine
from storage.engine.rocks import NotOurStore, RocksEngine
from storage.engine.rocks_errors import StoreDamaged, StoreInUse
from storage.sizes.memory import SIZES
from tests.support.memory_engine import LossyEngine
from tests.timing import eventually


def written(engine: Engine, *pairs: tuple[bytes, bytes | None]) -> None:
    batch = Batch()
    for key, value in pairs:
        if value is None:
            batch.delete(key)
        else:
            batch.put(key, value)
    engine.write(batch)


def all_of(engine: Engine) -> list[tuple[bytes, bytes]]:
    return list(engine.scan(b"", b"\xff" * 9))


def test_keys_and_values_are_any_bytes(engine: Engine) -> None:
    """storage.engine.base: keys compared bytewise, values may be empty."""
    pairs = [(bytes([a]) * n, bytes([b]) * m) for a in (0, 1, 255) for n in (1, 3) for b in (0, 255) for m in (0, 2)]
    written(engine, *pairs)
    assert all_of(engine) == sorted(dict(pairs).items())
    assert engine.get(b"\0") == b"\xff\xff"
    assert engine.get(b"\0\0") is None
    assert engine.get_many([b"\xff", b"none", b"\1\1\1"]) == [b"\xff\xff", None, b"\xff\xff"]
    assert engine.get_many([]) == []


def test_later_changes_of_a_key_win_within_a_batch(engine: Engine) -> None:
    written(engine, (b"a", b"1"), (b"a", b"2"), (b"b", b"1"), (b"b", None), (b"c", None), (b"c", b"3"))
    assert all_of(engine) == [(b"a", b"2"), (b"c", b"3")]


def test_scans_keep_their_bounds(engine: Engine) -> None:
    written(engine, *((bytes([n]), b"v%d" % n) for n in range(10)))
    assert [key for key, _ in engine.scan(b"\3", b"\6")] == [b"\3", b"\4", b"\5"]
    assert [key for key, _ in engine.scan(b"\3", b"\6", reverse=True)] == [b"\5", b"\4", b"\3"]
    assert list(engine.scan(b"\3\0", b"\4")) == []
    assert list(engine.scan(b"\6", b"\3")) == []
    assert list(engine.scan(b"\6", b"\3", reverse=True)) == []
    assert list(engine.scan_keys(b"\10", b"\20")) == [b"\10", b"\11"]
    assert engine.first(b"\3\0", b"\377") == (b"\4", b"v4")
    assert engine.first(b"\3\0", b"\4") is None


@pytest.mark.parametrize("reverse", [False, True])
def test_a_scan_sees_the_store_as_it_was_when_asked_for(engine: Engine, reverse: bool) -> None:
    """storage.engine.base: whatever is written while it is read, and before its first item is taken."""
    before = [(b"k%03d" % n, b"old") for n in range(500)]
    written(engine, *before)
    scan, keys = engine.scan(b"k", b"l", reverse=reverse), engine.scan_keys(b"k", b"l")
    written(engine, *((key, b"new") for key, _ in before[::2]), *((key, None) for key, _ in before[1::2]), (b"kx", b""))
    got = []
    for item in scan:
        got.append(item)
        written(engine, (item[0], b"newer"))
    assert got == before[:: -1 if reverse else 1]
    assert list(keys) == [key for key, _ in before]


def test_many_scans_at_once_do_not_disturb_each_other(engine: Engine) -> None:
    """rocksdict does not keep an iterator's bounds alive: with them freed, scans ended wherever the memory said."""
    written(engine, *((b"k%05d" % n, b"v") for n in range(2000)))
    dice = random.Random(7)
    for _ in range(50):
        low, high = sorted(dice.sample(range(2000), 2))
        outer = engine.scan(b"k%05d" % low, b"k%05d" % high)
        seen = 0
        for _ in outer:
            seen += 1
            if seen % 10 == 0:
                engine.first(b"a%05d" % dice.randrange(2000), b"k%05d" % dice.randrange(2000))
                junk = [bytes(6) for _ in range(5)]
                del junk
        assert seen == high - low


@pytest.mark.parametrize("once", [False, True])
def test_values_come_in_portions_as_of_the_time_of_the_call(engine: Engine, once: bool) -> None:
    written(engine, *((b"k%d" % n, b"%d" % n * 10) for n in range(9)))
    values, none = engine.values(b"k1", b"k8", once=once), engine.values(b"k8", b"k1", once=once)
    written(engine, (b"k5", None), (b"k6", b"later"))
    assert values.next_batch(2, 1000) == [b"1" * 10, b"2" * 10]
    assert values.next_batch(100, 15) == [b"3" * 10, b"4" * 10], "the one that reaches the limit is the last"
    assert values.next_batch(100, 1000) == [b"5" * 10, b"6" * 10, b"7" * 10]
    assert [values.next_batch(1, 1), values.next_batch(1, 1), none.next_batch(1, 1)] == [[], [], []]


def test_size_grows_with_what_is_written(engine: Engine) -> None:
    before = engine.size_bytes()
    written(engine, *((b"%05d" % n, random.Random(n).randbytes(1000)) for n in range(500)))
    assert engine.size_bytes() >= before + 400_000


def test_a_defragmentation_gives_space_back_and_changes_nothing(engine: Engine) -> None:
    for n in range(40):
        written(engine, (b"one", random.Random(n).randbytes(100_000)), (b"%02d" % n, bytes(10)))
    kept, before = all_of(engine), engine.size_bytes()
    assert engine.defragmented()
    engine.begin_defragment()
    deadline = time.monotonic() + 30
    while not engine.defragmented():
        assert time.monotonic() < deadline
        time.sleep(0.01)
    assert all_of(engine) == kept
    assert engine.size_bytes() < 200_000
    assert before > 4_000_000 or not isinstance(engine, RocksEngine)


def await_flush(engine: Engine, mark: int) -> None:
    step = engine.finish_flush if isinstance(engine, LossyEngine) else None
    eventually(lambda: engine.flushed() >= mark, step=step, tolerated=())


def test_marks_of_flushes_arrive_in_order(engine: Engine) -> None:
    """storage.engine.base: only the newest waiting mark is kept, and marks never fall."""
    assert engine.flushed() == 0
    for mark in range(1, 20):
        written(engine, (b"k", b"%d" % mark))
        engine.begin_flush(mark)
        assert engine.flushed() <= mark
    await_flush(engine, 19)
    assert engine.flushed() == 19


# ---- RocksDB alone


def test_what_was_flushed_is_there_after_reopening(tmp_path: Path) -> None:
    engine = RocksEngine(tmp_path / "s")
    written(engine, (b"a", b"1"))
    engine.begin_flush(1)
    await_flush(engine, 1)
    engine.close()
    engine = RocksEngine(tmp_path / "s")
    assert all_of(engine) == [(b"a", b"1")]
    engine.close()
    engine.close()


def test_rocksdb_writes_no_log_of_its_own(tmp_path: Path) -> None:
    """docs/internals/store.md: the Raft log makes writes durable; a second one would cost as much as the
    write."""
    engine = RocksEngine(tmp_path / "s")
    written(engine, *((b"%d" % n, bytes(1000)) for n in range(100)))
    logs = list((tmp_path / "s").glob("*.log"))
    assert logs
    assert sum(log.stat().st_size for log in logs) == 0
    engine.close()


def test_a_store_in_use_is_refused(tmp_path: Path) -> None:
    """A paused process that wakes up must not write beside its successor (docs/internals/traps.md, T9)."""
    engine = RocksEngine(tmp_path / "s")
    with pytest.raises(StoreInUse):
        RocksEngine(tmp_path / "s")
    engine.close()
    RocksEngine(tmp_path / "s").close()


READERS = {
    "scan": lambda engine: engine.scan(b"a", b"z").__next__,
    "reverse scan": lambda engine: engine.scan(b"a", b"z", reverse=True).__next__,
    "keys": lambda engine: engine.scan_keys(b"a", b"z").__next__,
    "values": lambda engine: partial(engine.values(b"a", b"z").next_batch, 1, 100),
}


@pytest.mark.parametrize("opened", [RocksEngine, RocksEngine.for_import], ids=["store", "import"])
@pytest.mark.parametrize("reader", READERS)
def test_an_unfinished_scan_does_not_outlive_the_store(tmp_path: Path, opened, reader: str) -> None:
    """RocksDB would end with the scan, and delete the tables of the store that has replaced its own."""
    batch = Batch()
    for key in (b"k1", b"k2", b"k3"):
        batch.put(key, b"v")
    with closing(RocksEngine(tmp_path / "next")) as other:
        other.write(batch)
    engine = opened(tmp_path / "store")
    engine.share_values(formats.STORE_DESCRIBED)  # a scan then has a snapshot too
    for _ in range(5):
        engine.write(batch)
        engine.flush()
    engine.begin_defragment()
    while not engine.defragmented():
        time.sleep(0.001)
    read = READERS[reader](engine)
    read()
    engine.close()
    (tmp_path / "store").rename(tmp_path / "old")
    (tmp_path / "next").rename(tmp_path / "store")
    files = sorted(os.listdir(tmp_path / "store"))
    try:
        read()
        outcome = "it continues"
    except OSError as error:
        outcome = str(error)
    del read
    assert (sorted(os.listdir(tmp_path / "store")), outcome) == (files, "the store is closed")


@pytest.mark.parametrize("reader", READERS)
def test_the_error_of_a_scan_does_not_keep_the_store_open(tmp_path: Path, reader: str) -> None:
    """A damaged store is closed and moved while the exception, with its traceback, is being handled."""
    batch = Batch()
    batch.put(b"k", b"the value")
    with closing(RocksEngine(tmp_path)) as engine:
        engine.write(batch)
    (table,) = tmp_path.glob("*.sst")
    table.write_bytes(table.read_bytes().replace(b"the value", b"the valve"))
    with closing(RocksEngine(tmp_path)) as engine, pytest.raises(StoreDamaged) as held:
        READERS[reader](engine)()
    RocksEngine(tmp_path).close()
    assert held.traceback


def test_a_store_with_more_column_families_is_refused(tmp_path: Path) -> None:
    """Each column family is flushed at its own time, so after a crash they would be of different moments
    (docs/internals/traps.md, T1)."""
    db = Rdict(str(tmp_path / "s"), Options(raw_mode=True))
    db.create_column_family("other", Options(raw_mode=True))
    db.close()
    with pytest.raises(NotOurStore, match="other"):
        RocksEngine(tmp_path / "s")


def test_tables_are_synced_a_part_at_a_time(tmp_path: Path) -> None:
    """A table that is written at once holds up the log's syncs. RocksDB says which options it runs with."""
    RocksEngine(tmp_path / "s").close()
    (options,) = (tmp_path / "s").glob("OPTIONS-*")
    assert {"bytes_per_sync=1048576", "strict_bytes_per_sync=true"} <= set(options.read_text().split())


def test_a_store_takes_on_the_options_of_the_version_that_opens_it(tmp_path: Path) -> None:
    with closing(RocksEngine.for_import(tmp_path / "store")) as engine:
        written(engine, (b"a", b"1"))
        engine.flush()
    with closing(RocksEngine(tmp_path / "store")) as engine:
        newest = max((tmp_path / "store").glob("OPTIONS-*"), key=lambda file: int(file.name[8:]))
        assert f"write_buffer_size={SIZES.memtable}\n" in newest.read_text()
        assert "memtable_factory=SkipListFactory" in newest.read_text()
        assert engine.get(b"a") == b"1"


def test_what_is_no_store_is_refused_in_words(tmp_path: Path) -> None:
    (tmp_path / "s").write_text("a file, not a directory")
    with pytest.raises(OSError, match="s"):
        RocksEngine(tmp_path / "s")


def test_a_failed_flush_is_final(tmp_path: Path) -> None:
    """docs/internals/formats.md, fsyncgate: after a failure nothing is known about the disk; a later success proves
    nothing."""
    engine = RocksEngine(tmp_path / "s")
    written(engine, (b"a", b"1"))
    engine._flusher._db = Broken()  # type: ignore[assignment]
    engine.begin_flush(1)
    with pytest.raises(OSError, match="no space"):
        await_flush(engine, 1)
    engine._flusher._db = engine._db
    engine.begin_flush(2)
    with pytest.raises(OSError, match="no space"):
        engine.flushed()
    engine.close()


class Broken:
    def flush(self, wait: bool) -> None:
        raise Exception("IO error: no space left")


# ---- the lossy one alone


def test_a_crash_keeps_an_exact_prefix() -> None:
    for keep in range(6):
        engine = LossyEngine()
        for n in range(5):
            written(engine, (b"n", b"%d" % n), (b"%d" % n, b""))
        engine.begin_flush(5)
        written(engine, (b"n", b"last"))
        assert engine.unflushed == 6
        engine.crash(keep)
        assert engine.unflushed == 0
        assert engine.flushed() == 0
        assert engine.get(b"n") == (b"%d" % (keep - 1) if keep else None)
        assert len(all_of(engine)) == (keep + 1 if keep else 0)


def test_a_finished_flush_covers_what_was_written_before_it_began() -> None:
    engine = LossyEngine()
    written(engine, (b"a", b""))
    engine.begin_flush(1)
    written(engine, (b"b", b""))
    engine.begin_flush(2)
    written(engine, (b"c", b""))
    engine.begin_flush(3)
    engine.finish_flush()
    assert (engine.flushed(), engine.unflushed, engine.flushing) == (1, 2, True)
    engine.finish_flush()
    assert (engine.flushed(), engine.unflushed, engine.flushing) == (3, 0, False)
    written(engine, (b"d", b""))
    engine.crash(0)
    assert [key for key, _ in all_of(engine)] == [b"a", b"b", b"c"]


def test_a_lossy_flush_can_fail() -> None:
    engine = LossyEngine()
    engine.begin_flush(1)
    engine.fail_flush()
    with pytest.raises(OSError, match="failed"):
        engine.flushed()
