"""MANIFEST is bounded, and all that reads it is correct across a rollover (storage/engine/rocks.py)."""

from __future__ import annotations

import random
import shutil
import threading
from collections import Counter
from contextlib import closing, nullcontext
from itertools import groupby
from pathlib import Path

import pytest

from storage import formats
from storage.engine import copies, manifest, rocks, rocks_options
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_damaged import DamagedStore
from storage.engine.rocks_errors import StoreDamaged
from storage.salvage.latest import state_of
from storage.snapshot import damage, replacement
from storage.snapshot.replacement import Incoming
from tests.storage.blob_support import upgraded
from tests.support.checkpoints import Owner, applied, receive, stream
from tests.support.memory_engine import MemoryEngine
from tests.system.harness.cluster import eventually

LIMIT = 8 << 10


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(rocks_options, "MANIFEST_BYTES", LIMIT)


@pytest.fixture
def owner(tmp_path, monkeypatch):
    """It rolls MANIFEST over at every change."""
    monkeypatch.setattr(rocks_options, "MANIFEST_BYTES", 1)
    monkeypatch.setattr(RocksEngine, "_fit_manifest", lambda engine: None)
    owner = Owner(tmp_path / "store")
    advance(owner)
    yield owner
    owner.engine.close()


def advance(owner):
    owner.write()
    owner.engine.flush()


def put(engine, key, value=b""):
    batch = Batch()
    batch.put(key, value)
    engine.write(batch)


def manifest_bytes(store):
    """Call it while no rollover can run."""
    return (store / manifest.current(store)).stat().st_size


def without_compactions(store):
    options = rocks_options.store_options()
    options.set_disable_auto_compactions(True)
    return RocksEngine(store, options)


def test_the_directory_does_not_grow_with_flushes_changed_options_or_restarts(tmp_path):
    found = []
    for _ in range(6):
        with closing(RocksEngine(tmp_path)) as engine:
            for number in range(40):
                put(engine, b"w" * 50)
                engine.flush()
                engine.fit_compactions(0 if number % 8 == 0 else 1 << 40)
        assert manifest_bytes(tmp_path) < LIMIT + 1000
        RocksEngine(tmp_path).close()
        found.append(sum(path.suffix != ".sst" for path in tmp_path.iterdir()))
    assert max(found[2:]) <= max(found[:2]), sorted(tmp_path.iterdir())


def test_a_large_manifest_of_an_earlier_release_is_replayed_for_one_start(tmp_path, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(rocks_options, "MANIFEST_BYTES", 1 << 30)
        with closing(RocksEngine(tmp_path)) as engine:
            for number in range(150):
                put(engine, b"w" * 50, b"%d" % number)
                engine.flush()
    assert manifest_bytes(tmp_path) > 4 * LIMIT
    damage.verify(tmp_path)
    with closing(RocksEngine(tmp_path)) as engine:
        assert engine.get(b"w" * 50) == b"149"
    assert manifest_bytes(tmp_path) < LIMIT
    assert len(list(tmp_path.glob("MANIFEST-*"))) == 1


@pytest.mark.parametrize("restarts", [False, True])
def test_a_list_of_files_beyond_the_limit_is_not_rewritten_at_every_change(tmp_path, restarts):
    engine, sizes = without_compactions(tmp_path), {}
    for number in range(100):
        put(engine, b"%0500d" % number)
        engine._db.flush(True)  # like an automatic flush
        if restarts and number == 50:
            engine.close()
            engine = without_compactions(tmp_path)
        elif not restarts or number < 50:
            engine.check()
        sizes[manifest.current(tmp_path)] = manifest_bytes(tmp_path)
    assert len(list(engine.scan_keys(b"0", b"1"))) == len(engine.tables()) == 100
    engine.close()
    assert max(sizes.values()) > 10 * LIMIT
    assert len(sizes) < 8
    assert sum(sizes.values()) < 3 * max(sizes.values())


def test_the_size_of_the_list_is_estimated_from_above(tmp_path):
    with closing(upgraded(tmp_path)) as engine:
        engine.fit_compactions(0)
        for number in range(20):
            put(engine, b"%d" % number, bytes(2000))
            engine.flush()
        estimate = engine._compactions.list_bytes()
        engine._reopen()
        assert estimate / 2 < manifest_bytes(tmp_path) < estimate + 300


def test_a_full_disk_postpones_the_reopening(tmp_path, monkeypatch):
    with closing(without_compactions(tmp_path)) as engine:
        first = engine._db
        with monkeypatch.context() as full:
            full.setattr(rocks, "free_bytes", lambda path: 1 << 20)
            for number in range(4):
                put(engine, b"%05000d" % number)
                engine.flush()
        assert engine._db is first
        engine.check()
        assert engine._db is not first


def may_compact(store):
    return "disable_auto_compactions=false" in max(store.glob("OPTIONS-*")).read_text()


def test_a_store_that_was_opened_without_compactions_is_reopened_without_them(tmp_path):
    """That is how a damaged store is opened: a compaction that reads the damage would stop all writes."""
    with closing(without_compactions(tmp_path)) as engine:
        engine._reopen()
        assert not may_compact(tmp_path)


@pytest.mark.parametrize("spare_bytes", [-1, 0, 1 << 40], ids=["suspended", "small", "normal"])
def test_a_reopening_keeps_the_compactions_that_fit_the_free_space(tmp_path, spare_bytes):
    with closing(RocksEngine(tmp_path)) as engine:
        put(engine, b"w")
        engine.fit_compactions(engine.disk.reserve_bytes + spare_bytes)
        assert engine._compactions._is_short == (spare_bytes <= 0)
        engine._reopen()
        assert may_compact(tmp_path) == (spare_bytes >= 0)
        engine.fit_compactions(1 << 40)
        engine._reopen()
        assert may_compact(tmp_path)


def test_reopenings_are_invisible(tmp_path):
    """Each step lowers the limit, so that the engine reopens whenever it may."""
    dice, model, scans, seen = random.Random(1), MemoryEngine(), [], Counter()
    with closing(upgraded(tmp_path)) as engine:
        for step in range(1, 100):
            batch, key = Batch(), b"x%02d" % dice.randrange(30)
            batch.put(key, dice.randbytes(dice.choice([5, 2000]))) if dice.random() < 0.7 else batch.delete(key)
            engine.write(batch)
            model.write(batch)
            action = dice.choice(["scan", "flush", "defragment", "finish", "finish", "nothing"])
            if action == "scan":
                scans.append((engine.scan(b"x", b"y"), list(model.scan(b"x", b"y"))))
            elif action == "flush":
                engine.begin_flush(step)
            elif action == "defragment" and engine.defragmented():
                engine.begin_defragment()
            elif action == "finish":
                assert all(list(scan) == expected for scan, expected in scans)
                scans.clear()
                eventually(lambda: engine.defragmented() and engine._flusher.idle)
            engine._manifest_limit, engine._manifest_checked, before = 1, "", engine._db
            assert engine.check() == 0
            seen["reopened" if engine._db is not before else f"postponed by {action}"] += 1
            assert list(engine.scan(b"x", b"y")) == list(model.scan(b"x", b"y"))
        engine.flush()
        blobs = set(tmp_path.glob("*.blob"))
        put(engine, b"x", bytes(2000))
        engine.flush()
        assert set(tmp_path.glob("*.blob")) - blobs, "the changed options are kept"
    assert min(seen[kind] for kind in ("reopened", "postponed by scan", "postponed by defragment")) > 3, seen


@pytest.mark.parametrize("moment", ["before", "after"])
def test_a_copy_is_complete_if_manifest_is_rolled_over_around_its_copying(owner, tmp_path, monkeypatch, moment):
    copy, first, copyfile = tmp_path / "copy", owner.path / manifest.current(owner.path), shutil.copyfile

    def roll_over(now):
        if now == moment and owner.index == 1:
            advance(owner)
            eventually(lambda: not first.exists())

    def interrupted(source: Path, target: Path):
        roll_over("before")
        copyfile(source, target)
        roll_over("after")

    monkeypatch.setattr(shutil, "copyfile", interrupted)
    copy.mkdir()
    small = copies.assemble(owner.path, copy)
    assert {path.name for path in copy.iterdir() if path.suffix != ".sst"} == set(small)
    assert applied(copy) == (2 if moment == "before" else 1)


def test_a_copy_of_a_store_without_its_manifest_fails(owner, tmp_path):
    (owner.path / manifest.current(owner.path)).unlink()
    (tmp_path / "copy").mkdir()
    with pytest.raises(FileNotFoundError, match="MANIFEST"):
        copies.assemble(owner.path, tmp_path / "copy")


@pytest.mark.integration
@pytest.mark.parametrize("has_blobs", [False, True])
def test_views_and_snapshots_have_all_that_was_flushed_during_rollovers(owner, tmp_path, has_blobs):
    if has_blobs:
        owner.engine.share_values(formats.STORE_DESCRIBED)
        put(owner.engine, b"x", bytes(2000))
        advance(owner)
    receiver, flushed, names, stop = tmp_path / "other" / "store", [owner.index], set(), threading.Event()
    receiver.mkdir(parents=True)

    def work():
        while not stop.wait(0.002):
            advance(owner)
            flushed.append(owner.index)

    writer = threading.Thread(target=work)
    writer.start()
    try:
        while len(names) < 6:
            mark = flushed[-1]
            names.add(manifest.current(owner.path))
            with closing(RocksEngine.view(owner.path)) as view:
                (value,) = {value[:8] for _, value in view.scan(b"k", b"l")}
                assert int.from_bytes(value, "big") >= mark
            incoming = Incoming(receiver)
            contents = receive(incoming, stream(owner, incoming, mark))
            replacement.install(receiver)
            assert applied(receiver) == contents.index >= mark
            assert len(list(receiver.glob("MANIFEST-*"))) == 1
            assert writer.is_alive()
    finally:
        stop.set()
        writer.join()


def salvaged_index(store, scratch):
    with closing(DamagedStore(store, scratch)) as source:
        return state_of(source).applied


def prefixes(content):
    """Cuts at the start and in the middle of each record."""
    records = manifest.intact_records(content)
    return [content[: len(manifest.encode(records[:count])) + more] for count in range(len(records)) for more in (0, 9)]


def test_a_truncated_new_manifest_is_found_and_its_list_is_salvaged(owner, tmp_path):
    advance(owner)
    owner.engine.close()
    damage.write_note(owner.path, damage.Note(2, 0))
    file, found = owner.path / manifest.current(owner.path), []
    for content in prefixes(file.read_bytes()):
        file.write_bytes(content)
        try:
            found.append(salvaged_index(owner.path, tmp_path))
        except StoreDamaged:
            found.append(None)
        with nullcontext() if found[-1] == 2 else pytest.raises(StoreDamaged, match=file.name):
            damage.verify(owner.path)
    assert [index for index, _ in groupby(found)] == [None, 1, 2]


def test_a_crash_in_a_rollover_leaves_a_store_that_opens_and_that_is_salvaged_without_current(owner, tmp_path):
    before = shutil.copytree(owner.path, tmp_path / "before")
    advance(owner)
    name, found = manifest.current(owner.path), []
    for content in prefixes((owner.path / name).read_bytes()):
        crashed = shutil.copytree(before, tmp_path / f"crashed{len(content)}")
        for table in copies.data_files(owner.path):
            shutil.copy(table, crashed)
        (crashed / name).write_bytes(content)
        assert applied(crashed) == salvaged_index(crashed, tmp_path) == 1
        (crashed / "CURRENT").rename(tmp_path / "CURRENT")
        found.append(salvaged_index(crashed, tmp_path))
        (tmp_path / "CURRENT").rename(crashed / "CURRENT")
        RocksEngine(crashed).close()
        assert applied(crashed) == 1
        assert len(list(crashed.glob("MANIFEST-*"))) == 1
    assert [index for index, _ in groupby(found)] == [1, 2]
