"""The contract of kvorum._shared.backup.store, for every kind of store, and what is special about directories."""

from __future__ import annotations

import errno
import os
import random
import stat
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

import pytest

from kvorum._shared.backup import s3
from kvorum._shared.backup.directory import PARTIAL_PREFIX
from kvorum._shared.backup.objects import ObjectExists, ObjectMissing, Store, StoreError, StoreUnavailable
from kvorum._shared.backup.store import open_store
from kvorum._shared.backup.streams import CHUNK_BYTES
from tests.kvorum._shared.backup.s3 import fake_s3, seaweed  # noqa: F401
from tests.support.children import Child

ATOMIC = ["directory", "s3", pytest.param("seaweed", marks=pytest.mark.soak)]
LESSER = ["directory without links", "s3 ignore", "s3 reject"]
every_store = pytest.mark.parametrize("store", ATOMIC + LESSER, indirect=True)


def failing(number: int):
    def fail(*_: object) -> None:
        raise OSError(number, os.strerror(number))

    return fail


@pytest.fixture
def store(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    kind, _, variant = getattr(request, "param", "directory").partition(" ")
    monkeypatch.setattr(s3, "PAGE_OBJECTS", 3)
    if kind == "directory":
        location = str(tmp_path / "new/archive")
        if variant:
            monkeypatch.setattr(os, "link", failing(errno.EPERM))
    elif kind == "s3":
        server = request.getfixturevalue("fake_s3")
        server.conditions, location = variant or "honour", server.location
        monkeypatch.setattr(s3, "PART_BYTES", 1000)
    else:
        location = request.getfixturevalue("seaweed").location
    with open_store(location, create=True) as opened:
        yield opened


def names(store: Store, prefix: str = "", after: str = "") -> list[str]:
    return [each.name for each in store.list(prefix, after=after)]


@every_store
def test_an_object_of_any_size_is_created_once(store: Store) -> None:
    for size in (0, s3.PART_BYTES - 1, s3.PART_BYTES, 2 * s3.PART_BYTES + 1):
        name, data = f"a/b/{size}", random.Random(size).randbytes(size)
        assert store.put(name, iter([data[:7], b"", data[7:]])) == size
        with pytest.raises(ObjectExists, match=name):
            store.put(name, bytes(size + 1))
        chunks = list(store.get(name))
        assert b"".join(chunks) == data
        assert all(0 < len(chunk) <= CHUNK_BYTES for chunk in chunks)
        listed = next(store.list(name))
        assert listed[:2] == (name, size)
        assert abs(listed.modified - time.time()) < 600


@every_store
def test_replace_and_delete(store: Store) -> None:
    store.put("a/b", b"old", replace=True)
    store.put("a/b", b"new", replace=True)
    assert store.read("a/b") == b"new"
    store.delete("a/b")
    store.delete("a/b")
    store.delete("never/there")
    with pytest.raises(ObjectMissing, match="a/b does not exist"):
        store.read("a/b")
    assert names(store) == []
    store.put("a/b", b"again")
    assert names(store) == ["a/b"]


@every_store
def test_an_unfinished_object_is_invisible_and_survives_a_clean_up(store: Store) -> None:
    def source(fails: bool) -> Iterator[bytes]:
        yield bytes(s3.PART_BYTES + 1)
        assert names(store) == []
        assert store.clean_up() == 0
        if fails:
            raise OSError(errno.ENOSPC, "of the source")

    with pytest.raises(OSError, match="of the source"):
        store.put("a", source(fails=True))
    assert names(store) == []
    assert store.put("a", source(fails=False)) == len(store.read("a"))


@pytest.mark.parametrize("store", ATOMIC, indirect=True)
def test_listings_match_a_sorted_list(store: Store) -> None:
    stored = ["0", "a/1", "a/10", "a/2", "a/b/c/1", "a/b/c/2", "a/c+d=e", "a0", "ab/1", "b/A", "b/_", "b/a.age"]
    for name in reversed(stored):
        store.put(name, b"")
    for prefix in ("", "a", "a/", "a/1", "a/b/c/", "c"):
        for after in ("", "a", "a/", "a/10", "a/b", "a/b/c/1", "a/b0", "z"):
            expected = [name for name in stored if name.startswith(prefix) and name > after]
            assert names(store, prefix, after) == expected, (prefix, after)


@pytest.mark.parametrize("store", ATOMIC, indirect=True)
def test_one_of_several_simultaneous_writers_wins(store: Store) -> None:
    barrier = Barrier(4)

    def write(content: bytes) -> bytes | None:
        def source() -> Iterator[bytes]:
            barrier.wait(120)
            yield content

        try:
            store.put("a/b", source())
        except ObjectExists:
            return None
        return content

    with ThreadPoolExecutor(4) as pool:
        assert list(filter(None, pool.map(write, [b"1", b"2", b"3", b"4"]))) == [store.read("a/b")]


@pytest.mark.parametrize("store", ["directory", "s3"], indirect=True)
def test_a_name_cannot_leave_the_archive(store: Store) -> None:
    for name in ("", "/a", "a/", "a//b", "../a", "a/../b", ".a", "a b", "a\n", "x" * 256):
        for use in (store.read, store.delete, lambda name: store.put(name, b"")):
            with pytest.raises(ValueError, match="not a valid object name"):
                use(name)


# ---- directories


def test_bad_locations(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("file").touch()
    for location in ("", "gs://bucket", "s3:/bucket", "https://127.0.0.1/bucket"):
        with pytest.raises(StoreError, match="a directory or s3://"):
            open_store(location, create=True)
    with pytest.raises(StoreError, match="missing does not exist"):
        open_store("missing")
    for location in ("file", "file/below"):
        with pytest.raises(StoreError, match=r"[Nn]ot a directory"):
            open_store(location, create=True)
    assert os.listdir() == ["file"]


def test_files_are_private_and_folders_go_with_their_last_file(store: Store) -> None:
    root = Path(store.location)
    store.put("a/b/c", b"")
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (root.parent, root, *sorted(root.rglob("*")))]
    assert modes == [0o700] * 4 + [0o600]
    store.delete("a/b/c")
    assert os.listdir(root) == []


def test_folders_sort_by_their_slash_and_foreign_files_are_omitted(store: Store) -> None:
    for name in ("a/b", "a.b", "a-b/c", "a0"):
        store.put(name, b"")
    Path(store.location, "a copy").touch()
    assert names(store) == ["a-b/c", "a.b", "a/b", "a0"]


def test_content_is_synced_before_its_name_and_then_every_folder(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    root, synced = Path(store.location).resolve(), []

    def fsync(descriptor: int) -> None:
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        synced.append((str(path.relative_to(root))[: len(PARTIAL_PREFIX)], (root / "a/b/c").exists()))

    monkeypatch.setattr(os, "fsync", fsync)
    store.put("a/b/c", b"data")
    assert synced == [(PARTIAL_PREFIX, False), ("a/b", True), ("a", True), (".", True)]


@pytest.mark.parametrize("call", ["write", "fsync", "link"])
def test_a_full_disk_is_reported_and_leaves_nothing(store: Store, monkeypatch: pytest.MonkeyPatch, call: str) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, call, failing(errno.ENOSPC))
        with pytest.raises(StoreUnavailable, match=r"cannot write .*archive/a: No space left"):
            store.put("a", b"data")
    assert os.listdir(store.location) == []


def test_a_vanished_directory_is_not_an_empty_archive(store: Store) -> None:
    os.rmdir(store.location)
    for use in (store.read, store.delete, lambda name: names(store), lambda name: store.put(name, b"")):
        with pytest.raises(StoreError) as caught:
            use("a/b")
        assert caught.type is StoreError
    assert not os.path.exists(store.location)


def test_only_the_partial_file_of_a_dead_writer_is_cleaned_up(store: Store) -> None:
    program = "import sys; from kvorum._shared.backup.store import open_store\n"
    program += "open_store(sys.argv[1]).put('a', iter(lambda: input('writing'), None))"
    command = [sys.executable, "-c", program, store.location]
    with Child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        try:
            assert writer.stdout.read(7) == b"writing"
            (partial,) = Path(store.location).iterdir()
            os.utime(partial, (0, 0))
            assert store.clean_up() == 0
        finally:
            writer.kill()
    assert names(store) == []
    assert store.clean_up() == 1
    assert os.listdir(store.location) == []
