"""A snapshot verifies the files that it sends, and reads no others."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from storage.engine import copies, rocks_tables
from storage.engine.rocks_errors import StoreDamaged
from storage.snapshot.checkpoint import Checkpoint
from storage.snapshot.replacement import Incoming
from tests.storage.blob_support import BlobStore, scale_down
from tests.storage.blob_transfers import receiver_in, transfer, values_at
from tests.storage.harms import flip
from tests.support.checkpoints import receive
from tests.system.harness.cluster import eventually


@pytest.fixture
def owner(tmp_path: Path) -> Iterator[BlobStore]:
    with closing(BlobStore(tmp_path / "store")) as store:
        store.put(range(300), 2000)
        yield store


def largest(store: Path, suffix: str) -> Path:
    return max(store.glob(f"*{suffix}"), key=lambda path: path.stat().st_size)


def bytes_read() -> int:
    """By this thread's system calls, so also by RocksDB."""
    return int(re.findall(r"rchar: (\d+)", Path("/proc/thread-self/io").read_text())[0])


def test_a_second_snapshot_reads_no_old_blob_file_even_if_a_new_table_refers_to_it(
    owner: BlobStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def cost() -> tuple[int, int]:
        have, before = Incoming(receiver).have, bytes_read()
        with closing(Checkpoint.create(owner.path, 0)) as copy:
            sent = sum(map(len, copy.stream(have)[1]))
        return sent, bytes_read() - before

    scale_down(monkeypatch)  # so that the defragmentation rewrites only tables
    receiver = receiver_in(tmp_path / "receiver")
    owner.put(range(300, 400), 100_000)
    sent, read = cost()
    assert read > 2 * 10_000_000 > sent > 10_000_000
    transfer(owner.path, receiver)
    tables = set(owner.engine.tables())
    owner.put([0, 400])
    owner.defragment()
    assert not tables & set(owner.engine.tables())
    sent, read = cost()
    assert sent < 200_000
    assert read < 1_000_000
    transfer(owner.path, receiver)
    assert values_at(receiver) == owner.model


@pytest.mark.parametrize("suffix", [".sst", ".blob"])
@pytest.mark.parametrize("share", [0.0, 0.2, 0.5])
def test_the_receiver_does_not_keep_a_damaged_file(owner: BlobStore, tmp_path: Path, suffix: str, share: float) -> None:
    """Otherwise its next request would list the file, and the source would not check it again."""
    path, receiver = largest(owner.path, suffix), receiver_in(tmp_path / "receiver")
    incoming, content = Incoming(receiver), bytearray()
    with closing(Checkpoint.create(owner.path, 0)) as copy:
        flip(path, int(share * path.stat().st_size))
        with pytest.raises(StoreDamaged, match=re.escape(str(path))):  # noqa: PT012
            for piece in copy.stream([])[1]:
                content += piece
    with pytest.raises(ConnectionError):
        receive(incoming, bytes(content))
    assert not [label for label in Incoming(receiver).have if label.startswith(path.name)]
    assert not list(owner.path.glob("view.*"))


@pytest.mark.parametrize("has_proc", [True, False])
def test_files_are_verified_after_the_owner_has_deleted_them(
    owner: BlobStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_proc: bool
) -> None:
    if not has_proc:
        monkeypatch.setattr(copies, "_DESCRIPTORS", owner.path / "no proc")
    before, files = dict(owner.model), copies.data_files(owner.path)
    with closing(Checkpoint.create(owner.path, 0)) as copy:
        owner.put(range(300), 2000)
        owner.compact()
        owner.defragment()
        eventually(lambda: not any(path.exists() for path in files))
        receive(Incoming(receiver_in(tmp_path / "receiver")), b"".join(copy.stream([])[1]))
    assert values_at(tmp_path / "receiver" / "store.ready") == before


def test_a_table_without_a_result_is_neither_accepted_nor_called_damaged(
    owner: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    class SilentRepair:
        @staticmethod
        def repair(directory: str, options: object) -> None:
            Path(directory, "LOG").touch()

    monkeypatch.setattr(rocks_tables, "Rdict", SilentRepair)
    path = largest(owner.path, ".sst")
    with open(path, "rb") as file, pytest.raises(OSError, match="no result") as found:
        rocks_tables.verify(path, file.fileno())
    assert not isinstance(found.value, StoreDamaged)
