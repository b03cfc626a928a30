"""The apply process's side of export processes, with real ones."""

from __future__ import annotations

import json
import os
import select
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.apply.snapshots.exporter import Exporter
from cluster.apply.snapshots.sender import HAVE_MAX, SIZE_BYTES, ExportOptions
from cluster.ipc.transport import Sockets, Ticker
from native.poller import SOURCES_MAX
from storage.snapshot.checkpoint import LENGTH, File
from tests.storage.blob_support import BlobStore
from tests.support.checkpoints import Owner


def test_descriptors_that_no_longer_wake_the_process_free_their_slots() -> None:
    """The pipe of each export gets another number if the number of open files has changed since the last one."""
    sockets, (reader, writer) = Sockets(Ticker(60.0)), os.pipe()
    os.write(writer, b"x")
    copies = [os.dup(reader) for _ in range(3 * SOURCES_MAX)]
    for fd in copies:
        sockets.wake_on(fd, True)
        sockets.wake_on(fd, True)
        sockets.wait(idle=True)
        assert sockets.woken_by(fd)
        sockets.wake_on(fd, False)
        assert not sockets.woken_by(fd)
        os.close(fd)
    sockets.wake_on(writer, True)  # never readable
    sockets.wait(idle=False)
    assert not sockets.woken_by(writer)
    assert sockets.add(reader) == 1
    os.close(reader)
    os.close(writer)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Path]:
    owner = Owner(tmp_path / "store")
    with closing(owner.engine):
        owner.flush()
        yield owner.path


def tables_of_export(store: Path, have: list[str]) -> list[File]:
    awaited: list[int] = []
    exporter = Exporter(str(store), lambda fd, wanted: awaited.append(fd))
    export, stream = exporter.start(ExportOptions(1, member=2, have=tuple(have))), b""
    while (data := export.read(1 << 20)) != b"":
        if data is None:
            assert select.select(awaited[-1:], [], [], 120)[0]
        else:
            stream += data
    export.close()
    exporter.children[0].wait()
    (length,) = LENGTH.unpack_from(stream, SIZE_BYTES)
    files = [File(*line) for line in json.loads(stream[SIZE_BYTES + LENGTH.size :][:length])]
    return [file for file in files if file.tag]


def test_an_export_omits_the_blob_files_that_the_member_has(tmp_path: Path) -> None:
    with closing(BlobStore(tmp_path / "store")) as store:
        store.put(range(3))
        labels = [file.label for file in tables_of_export(store.path, [])]
        assert any(".blob." in label for label in labels)
        assert [file.follows for file in tables_of_export(store.path, labels)] == [False] * len(labels)


def test_no_list_of_tables_keeps_an_export_from_starting(store: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """The list is passed as arguments of the process, which have a limited size and cannot contain NUL."""
    (table,) = tables_of_export(store, ["\0", "x" * 200_000])
    assert table.follows
    others = [f"{number:06d}.sst.{number:016x}" for number in range(5 * HAVE_MAX)]
    assert tables_of_export(store, [table.label, *others]) == [table._replace(follows=False)]
    assert f"member 2 reports {5 * HAVE_MAX + 1} existing files" in capfd.readouterr().err
