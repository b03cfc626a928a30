"""The garbage in blob files is bounded, a defragmentation removes it, and values are not rewritten without need."""

from __future__ import annotations

import errno
import random
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.apply.space.reported_sizes import ReportedSizes
from storage import formats
from storage.engine import blob_garbage, rocks_compactions
from storage.engine.blob_garbage import BlobFile
from storage.engine.rocks_errors import StoreDamaged
from storage.sizes.disk import DiskSizes
from tests.storage.blob_support import ALLOWANCE, VALUE_BYTES, BlobStore, scale_down, values_in
from tests.system.harness.cluster import eventually
from tests.system.harness.disk import fill, small_disk

MIB = 1 << 20


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BlobStore]:
    scale_down(monkeypatch)
    with closing(BlobStore(tmp_path / "store")) as store:
        yield store


def half_dead(store: BlobStore, files: int = 10, size: int = VALUE_BYTES, every: int = 2) -> None:
    """Leave one live value in `every` in each file."""
    for file in range(files):
        store.put(range(40 * file, 40 * file + 40), size)
    store.delete(number for number in range(40 * files) if number % every)
    store.compact()


@pytest.mark.parametrize(("disk_mib", "small_file"), [(0, MIB), (5000, MIB), (256, MIB // 4)])
def test_the_choice_of_files_agrees_with_a_model(disk_mib: int, small_file: int) -> None:
    dice = random.Random(1)
    disk = DiskSizes(disk_mib * MIB)
    for _ in range(300):
        sizes = [dice.choice([2000, MIB // 2, MIB, 16 * MIB]) for _ in range(dice.randint(1, 60))]
        files = [BlobFile(3 * at + 1, 1, size, dice.choice([0, dice.randrange(size)])) for at, size in enumerate(sizes)]
        wastes = [file.garbage + max(0, small_file - file.size) for file in files]
        assert blob_garbage.waste(len(files), sum(sizes), sum(file.garbage for file in files), disk) <= sum(wastes)
        tolerated, spare = dice.randint(0, 2 * sum(wastes)), dice.randint(-MIB, 200 * MIB)
        count = next(count for count in range(len(files) + 1) if sum(wastes[count:]) <= tolerated)
        last = blob_garbage.last_to_collect(files, tolerated, disk)
        assert last == (files[count - 1].number if count else 0)
        if count:
            fit = [n for n in range(1, count + 1) if sum(f.size - f.garbage for f in files[:n]) <= spare // 2]
            assert blob_garbage.last_of_step(files, last, spare) == files[max(fit, default=1) - 1].number


@pytest.mark.parametrize(
    ("live", "free", "allowed"),
    [(1, 9000, 256), (800, 9000, 800), (800, 1200, 300), (800, 0, 100), (1, 0, 16)],
)
def test_the_allowance_shrinks_with_the_free_space(live: int, free: int, allowed: int) -> None:
    assert blob_garbage.allowance(live * MIB, free * MIB) == allowed * MIB


def test_scattered_long_lived_values_do_not_keep_their_files(store: BlobStore) -> None:
    for round in range(40):
        store.put([*range(39), 1000 + round])
        store.compact()
        store.collect()
        assert store.engine.blob_bytes().total <= store.keyspace.size_bytes + 1.5 * ALLOWANCE
    assert sum(store.seen.values()) < 1.2 * 40 * 40 * VALUE_BYTES
    assert values_in(store.engine) == store.model


@pytest.mark.parametrize("ratio", [1, 12])
def test_compressed_garbage_is_bounded_on_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ratio: int) -> None:
    scale_down(monkeypatch)
    with closing(BlobStore(tmp_path / "store", formats.STORE_COMPRESSED)) as store:
        for round in range(12):
            store.put([*range(39), 1000 + round], VALUE_BYTES * ratio, ratio)
            store.compact()
            store.measure()
            store.collect()
            assert store.engine.blob_bytes().total <= store.keyspace.size_bytes / ratio + 1.5 * ALLOWANCE
        assert values_in(store.engine) == store.model


def test_a_fill_rewrites_nothing(store: BlobStore) -> None:
    for file in range(20):
        store.put(range(40 * file, 40 * file + 40))
        store.collect()
    assert store.blob_files() == store.seen
    assert len(store.seen) == 20


def test_a_defragmentation_does_not_rewrite_the_store_for_a_little_garbage(store: BlobStore) -> None:
    for file in range(3):
        store.put(range(100 * file, 100 * file + 100))
    store.delete([299])
    store.compact()
    files = set(sorted(store.blob_files())[:3])
    store.defragment()
    assert files <= set(store.blob_files())


def test_random_overwrites_rewrite_few_values(store: BlobStore) -> None:
    for _ in range(50):
        store.put(store.dice.sample(range(100), 30))
        store.compact()
        store.collect()
    assert sum(store.seen.values()) < 1.3 * 50 * 30 * VALUE_BYTES
    assert values_in(store.engine) == store.model


def test_the_number_of_small_files_is_bounded(store: BlobStore) -> None:
    for number in range(50):
        store.put([number], 1100)
        store.collect()
        assert len(store.blob_files()) <= ALLOWANCE // blob_garbage.SMALL_FILE_BYTES + 1
    assert values_in(store.engine) == store.model


def test_an_idle_store_returns_the_space_of_deleted_values(store: BlobStore) -> None:
    """Too few tables are written for an automatic compaction to count the garbage."""
    half_dead(store, files=3, size=40_000, every=10)
    store.collect()
    eventually(lambda: sum(path.stat().st_size for path in store.path.glob("*.blob")) < 0.5 * MIB + ALLOWANCE)
    assert values_in(store.engine) == store.model


def test_large_rows_that_are_not_data_cause_one_compaction(store: BlobStore) -> None:
    store.put(range(200))
    assert store.engine.collect_garbage(0)
    eventually(lambda: not store.engine.collect_garbage(0))
    assert store.blob_files() == store.seen


def test_db_size_shows_what_a_defragmentation_returns(store: BlobStore) -> None:
    half_dead(store)
    size, in_use = ReportedSizes(store.keyspace, 0).measure()
    assert 1.9 * in_use < size < 2.2 * in_use
    store.defragment()
    assert in_use <= ReportedSizes(store.keyspace, 0).measure().total < 1.1 * in_use
    eventually(lambda: sum(path.stat().st_size for path in store.path.glob("*.blob")) < 1.05 * in_use)
    assert values_in(store.engine) == store.model
    files = set(store.blob_files())
    for _ in range(8):  # the eighth table starts an automatic compaction
        store.put([0])
    eventually(lambda: len(store.engine.tables()) < 8)
    assert min(files) in store.blob_files(), "the collection is still switched on"


@pytest.mark.integration
def test_a_defragmentation_needs_less_free_space_than_the_live_values(tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 200) as disk, closing(BlobStore(disk / "store")) as store:
        half_dead(store, size=50_000)
        ballast = fill(disk, but=200_000)
        with pytest.raises(OSError, match="No space left") as failure:
            store.defragment()
        assert failure.value.errno == errno.ENOSPC
        assert values_in(store.engine) == store.model
        ballast.unlink()
        store.close()
        with closing(BlobStore(disk / "store")) as reopened:
            fill(disk, but=4 * MIB)
            reopened.defragment()
            assert 9 * MIB < reopened.engine.blob_bytes().total < 10.5 * MIB
            assert values_in(reopened.engine) == store.model


@pytest.mark.integration
def test_a_compaction_that_ran_out_of_space_does_not_fail_the_next_defragmentation(tmp_path: Path) -> None:
    """Until it is reopened, RocksDB would refuse it, because its input exceeds the free space."""
    with small_disk(tmp_path / "disk", 200) as disk, closing(BlobStore(disk / "store")) as store:
        store.engine.fit_compactions(0)  # no automatic compaction may free the space
        store.put(range(40_000), 500)
        store.delete(range(1000, 40_000))
        store.compact()
        store.engine.flush()
        ballast = fill(disk, but=100_000)
        with pytest.raises(OSError, match="No space left"):
            store.defragment()
        ballast.unlink()
        fill(disk, but=8 * MIB)
        assert store.engine.size_bytes() > 16 * MIB
        store.defragment()
        assert store.engine.size_bytes() < 2 * MIB
        assert values_in(store.engine) == store.model


@pytest.mark.parametrize("interruption", ["defragment", "close"])
def test_a_collection_gives_way(store: BlobStore, monkeypatch: pytest.MonkeyPatch, interruption: str) -> None:
    half_dead(store, files=20, every=3)
    reached, resume = threading.Event(), threading.Timer(0.05, lambda: None)

    def pause(name: str) -> None:
        if not reached.is_set():
            resume.start()
            reached.set()
            resume.join()

    monkeypatch.setattr(rocks_compactions, "hit", pause)
    eventually(lambda: store.engine.collect_garbage(store.keyspace.size_bytes) and reached.wait(0.02))
    if interruption == "defragment":
        store.defragment()
        assert store.engine.blob_bytes().total < 1.05 * store.keyspace.size_bytes
    store.close()
    with closing(BlobStore(store.path)) as reopened:
        assert reopened.model == store.model


def test_a_collection_that_meets_damage_raises_it(store: BlobStore) -> None:
    half_dead(store, every=5)
    path = store.path / min(store.blob_files())
    with open(path, "r+b") as file:
        file.seek(path.read_bytes().index(store.model[b"000000"]))
        file.write(b"damage")
    with pytest.raises(StoreDamaged):
        store.collect()
    with pytest.raises(StoreDamaged):
        store.close()
    assert path.exists()
