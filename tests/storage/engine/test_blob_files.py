"""Views, snapshots and the detection of damage, for a store with blob files."""

from __future__ import annotations

import os
import resource
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from storage.engine import blob_files, copies
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.engine.rocks_options import store_options
from storage.sizes.disk import DiskSizes
from storage.snapshot import checkpoint, damage, replacement
from storage.snapshot.checkpoint import Checkpoint
from storage.snapshot.replacement import Incoming
from tests.storage.blob_support import BlobStore, values_in
from tests.storage.blob_transfers import FILE_BYTES, receiver_in, stream, transfer, values_at
from tests.storage.harms import HARMS, flip
from tests.support.checkpoints import Crash, crash_at, receive
from tests.system.harness.cluster import eventually
from tests.system.harness.disk import fill, small_disk


@pytest.fixture
def owner(tmp_path: Path) -> Iterator[BlobStore]:
    with closing(BlobStore(tmp_path / "store")) as store:
        for file in range(3):
            store.put(range(10 * file, 10 * file + 10))
        yield store


@pytest.fixture
def receiver(tmp_path: Path) -> Path:
    return receiver_in(tmp_path / "receiver")


def second_file(owner: BlobStore) -> Path:
    return owner.path / sorted(owner.blob_files())[1]


# ---- views


@pytest.mark.parametrize("has_proc", [True, False])
def test_a_view_reads_blob_files_that_the_owner_has_deleted(
    owner: BlobStore, monkeypatch: pytest.MonkeyPatch, has_proc: bool
) -> None:
    if not has_proc:
        monkeypatch.setattr(copies, "_DESCRIPTORS", owner.path / "no proc")
    before, files = dict(owner.model), owner.blob_files()
    with closing(RocksEngine.view(owner.path)) as view:
        owner.put(range(30))
        owner.compact()
        owner.defragment()
        eventually(lambda: not any((owner.path / name).exists() for name in files))
        assert values_in(view) == before
    assert not [path for path in owner.path.iterdir() if path.is_dir()]
    held = [os.path.realpath(path) for path in Path("/proc/self/fd").iterdir()]
    assert not [path for path in held if path.startswith(str(owner.path)) and path.endswith(".blob (deleted)")]


@pytest.mark.integration
def test_views_and_snapshots_are_complete_while_the_owner_replaces_its_files(owner: BlobStore, receiver: Path) -> None:
    stop = threading.Event()

    def work() -> None:
        while not stop.wait(0.02):
            owner.put(owner.dice.sample(range(30), 10))
            owner.compact()
            owner.defragment()

    thread = threading.Thread(target=work)
    thread.start()
    try:
        for _ in range(8):
            assert len(values_at(owner.path)) == 30
            transfer(owner.path, receiver)
            assert len(values_at(receiver)) == 30
    finally:
        stop.set()
        thread.join()


def test_the_view_of_a_killed_process_is_removed(owner: BlobStore) -> None:
    left = owner.path / "view.123.0"
    left.mkdir()
    (left / "000009.blob").symlink_to(second_file(owner))
    checkpoint.remove_copies(owner.path, "12")
    assert left.exists()
    replacement.recover(owner.path)
    assert not left.exists()
    assert values_at(owner.path) == owner.model


# ---- snapshots


@pytest.mark.parametrize("anchored", [False, True])
def test_a_second_snapshot_has_only_the_new_blob_files(owner: BlobStore, receiver: Path, anchored: bool) -> None:
    if anchored:
        receiver.symlink_to(receiver.rename(receiver.with_name("elsewhere")))
    assert transfer(owner.path, receiver) == 3
    owner.put(range(30, 40))
    assert transfer(owner.path, receiver) == 1
    assert transfer(owner.path, receiver) == 0
    assert values_at(receiver) == owner.model


def test_a_copy_of_a_copy_has_the_tags_of_the_original(owner: BlobStore, receiver: Path, tmp_path: Path) -> None:
    third = receiver_in(tmp_path / "third")
    assert [transfer(owner.path, receiver), transfer(receiver, third), transfer(owner.path, third)] == [3, 3, 0]


@pytest.mark.parametrize("record", [b"", b"7", b'{"a": 1}', b"\xff"])
def test_without_valid_origins_blob_files_are_sent_again(owner: BlobStore, receiver: Path, record: bytes) -> None:
    transfer(owner.path, receiver)
    (receiver / "ORIGINS").write_bytes(record)
    assert transfer(owner.path, receiver) == 3


def test_a_blob_file_with_the_same_name_size_and_ends_is_not_reused(owner: BlobStore, receiver: Path) -> None:
    transfer(owner.path, receiver)
    twin = receiver / second_file(owner).name
    other = Path(shutil.copy2(twin, receiver / "other"))
    flip(other, FILE_BYTES // 2)
    shutil.copystat(twin, other)
    other.rename(twin)
    assert transfer(owner.path, receiver) == 1
    assert values_at(receiver) == owner.model


def test_a_broken_off_transfer_keeps_its_blob_files(owner: BlobStore, receiver: Path) -> None:
    incoming = Incoming(receiver)
    with pytest.raises(ConnectionError):
        receive(incoming, stream(owner.path, incoming)[: -FILE_BYTES // 2])
    assert transfer(owner.path, receiver) == 1
    assert values_at(receiver) == owner.model


def test_a_crash_in_the_last_step_loses_no_blob_file(owner: BlobStore, receiver: Path) -> None:
    with pytest.MonkeyPatch.context() as patch, pytest.raises(Crash):  # noqa: PT012
        crash_at(patch, "complete")
        transfer(owner.path, receiver)
    assert transfer(owner.path, receiver) == 0
    assert values_at(receiver) == owner.model


@pytest.mark.integration
def test_the_files_of_another_source_make_room(owner: BlobStore, tmp_path: Path) -> None:
    with small_disk(tmp_path / "disk", 256) as disk:
        receiver = receiver_in(disk)
        Incoming(receiver)
        (disk / "store.next" / "000009.blob.0123456789abcdef").write_bytes(bytes(1 << 20))
        fill(disk, but=DiskSizes(256 << 20).transfer_free_bytes)
        assert transfer(owner.path, receiver) == 3


def test_a_checkpoint_without_a_blob_file_is_not_made(owner: BlobStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpoint, "TRIES", 2)
    path = second_file(owner)
    path.unlink()
    with pytest.raises(StoreDamaged, match=path.name):
        Checkpoint.create(owner.path, 0)


def test_a_snapshot_without_a_blob_file_is_not_accepted(owner: BlobStore, receiver: Path) -> None:
    missing = second_file(owner).name
    names = ["CURRENT", (owner.path / "CURRENT").read_text().strip(), *set(owner.engine.data_files()) - {missing}]
    with closing(Checkpoint(owner.path, names, owner.path)) as copy, pytest.raises(StoreDamaged, match=missing):
        receive(Incoming(receiver), b"".join(copy.stream([])[1]))
    assert replacement.ready(receiver) is None


# ---- damage


@pytest.mark.parametrize("harm", HARMS)
def test_a_damaged_blob_file_is_found_at_the_start_and_by_a_read(owner: BlobStore, harm: str) -> None:
    path = second_file(owner)
    owner.close()
    HARMS[harm](path)
    files = sorted(copies.data_files(owner.path))
    with pytest.raises(StoreDamaged, match=path.name):
        damage.verify(owner.path)
    options = store_options()
    options.set_disable_auto_compactions(True)  # the end of a scan's snapshot can start one, which renames a table
    with closing(RocksEngine(owner.path, options)) as engine, pytest.raises(StoreDamaged) as found:
        values_in(engine)
    assert path.name in str(blob_files.located(owner.path, found.value))
    assert sorted(copies.data_files(owner.path)) == files


READS: dict[str, Callable[[RocksEngine], object]] = {
    "get": lambda engine: engine.get(b"k000010"),
    "get_many": lambda engine: engine.get_many([b"k000000", b"k000010"]),
    "scan": values_in,
    "reverse": lambda engine: list(engine.scan(b"r", b"s", reverse=True)),
    "values": lambda engine: engine.values(b"r", b"s", once=True).next_batch(1000, 1 << 30),
}


@pytest.mark.parametrize("at", [1, 5, 9, 31, 39, 55, 59, 63, 500])
def test_a_flipped_bit_is_found_by_every_read_and_located(owner: BlobStore, at: int) -> None:
    """The offsets are those of the fields of a file that has only its header and one record."""
    path = second_file(owner)
    first_row = list(owner.engine.scan_keys(b"r", b"s"))[10]
    owner.close()
    record = 0 if at < 30 else path.read_bytes().index(first_row) - 32
    flip(path, at if at < 30 else record + at - 30)
    with closing(RocksEngine(owner.path)) as engine:
        for read in READS.values():
            with pytest.raises(StoreDamaged) as found:
                read(engine)
            assert f"{path}, offset {record}" in str(blob_files.located(owner.path, found.value))
    assert "*.blob" in str(blob_files.located(owner.path, found.value, seconds=0))


def test_other_damage_is_not_blamed_on_a_blob_file(owner: BlobStore) -> None:
    found = StoreDamaged("Corruption: block checksum mismatch in /a blob file/000008.sst")
    assert blob_files.located(owner.path, found) is found


def test_the_engine_does_not_create_a_store_over_blob_files(owner: BlobStore) -> None:
    owner.close()
    for path in [owner.path / "CURRENT", *owner.path.glob("*.sst")]:
        path.unlink()
    with pytest.raises(StoreDamaged, match="CURRENT is missing"):
        RocksEngine(owner.path)
    assert len(copies.data_files(owner.path)) == 3


# ---- space


def test_blob_files_count_in_the_sizes(owner: BlobStore) -> None:
    on_disk = sum(path.stat().st_size for path in owner.path.glob("*.blob"))
    assert owner.engine.blob_bytes() == (on_disk, on_disk)
    assert on_disk < owner.engine.size_bytes() < 1.2 * on_disk
    assert owner.engine.rewriting_bytes() < FILE_BYTES
    (owner.path / "999999.blob").write_bytes(os.urandom(1 << 20))
    assert 1 << 20 <= owner.engine.rewriting_bytes() < 2 << 20


@pytest.mark.soak
def test_a_snapshot_and_a_view_need_one_descriptor_for_each_file(tmp_path: Path, receiver: Path) -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with closing(BlobStore(tmp_path / "store")) as owner:
        for number in range(1500):
            owner.put([number], 1100)
        resource.setrlimit(resource.RLIMIT_NOFILE, (4096, limits[1]))
        try:
            with closing(RocksEngine.view(owner.path)) as view:
                assert values_in(view) == owner.model
                transfer(owner.path, receiver)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert len(Incoming(receiver).have) > 1500
        assert values_at(receiver) == owner.model


def test_a_listing_in_an_unknown_form_is_refused() -> None:
    with pytest.raises(OSError, match="unknown form"):
        blob_files.listing("blob_file_number: 10 bytes: 7\n")
