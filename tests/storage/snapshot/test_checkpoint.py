"""Copies of a running store, and their way into the place of another one: nothing torn, wrong or old gets there."""

from __future__ import annotations

import random
import resource
import shutil
import threading
from contextlib import closing
from pathlib import Path

import pytest

from storage import failpoint
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.snapshot import replacement
from storage.snapshot.checkpoint import Checkpoint, remove_copies
from storage.snapshot.replacement import Incoming, Rejected
from tests.support.checkpoints import (
    TABLES,
    Crash,
    Owner,
    applied,
    crash_at,
    owner,
    receive,
    store,
    stream,
)

__all__ = ["owner", "store"]  # fixtures


def test_a_table_whose_last_write_is_short_does_not_count_as_received(owner: Owner, store: Path) -> None:
    incoming, before = Incoming(store), resource.getrlimit(resource.RLIMIT_FSIZE)
    content, had = stream(owner, incoming), incoming.have
    smallest = min(table.stat().st_size for table in owner.path.glob("*.sst"))
    resource.setrlimit(resource.RLIMIT_FSIZE, (smallest - 1, before[1]))
    try:
        with pytest.raises(OSError, match="File too large"):
            receive(incoming, content)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert Incoming(store).have == had


def test_a_store_takes_the_place_of_another(owner: Owner, store: Path) -> None:
    incoming = Incoming(store)
    assert receive(incoming, stream(owner, incoming, mark=owner.index)) == (owner.index, 3, b"row")
    assert replacement.ready(store) == (owner.index, 3, b"row")
    assert applied(store) == 1
    replacement.install(store)
    assert applied(store) == owner.index
    assert [path.name for path in store.parent.iterdir()] == ["store"]
    assert replacement.ready(store) is None
    with closing(RocksEngine(store)) as engine:  # and it can be written
        batch = Batch()
        batch.put(b"k", b"v")
        engine.write(batch)


@pytest.mark.integration
def test_a_copy_is_of_one_moment_and_leaves_nothing_while_its_owner_writes(owner: Owner, store: Path) -> None:
    stop = threading.Event()

    def work() -> None:
        while not stop.is_set():
            owner.flush()

    thread = threading.Thread(target=work)
    thread.start()
    try:
        for _ in range(10):
            mark = owner.engine.flushed()
            incoming = Incoming(store)
            place = receive(incoming, stream(owner, incoming, mark=mark))
            assert place.index >= mark
            assert applied(store.with_name("store.ready")) == place.index
            assert [path.name for path in owner.path.parent.iterdir()] == ["store"]
    finally:
        stop.set()
        thread.join()


def test_a_copy_before_the_mark_is_refused(owner: Owner, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.snapshot.checkpoint.PAUSE_SECONDS", 0)
    owner.write()  # in memory only
    with pytest.raises(OSError, match="before entry"):
        Checkpoint.create(owner.path, owner.index)
    assert [path.name for path in owner.path.parent.iterdir()] == ["store"]


def test_a_broken_off_transfer_goes_on_with_the_files_that_are_missing(owner: Owner, store: Path) -> None:
    incoming = Incoming(store)
    content = stream(owner, incoming)
    with pytest.raises(ConnectionError):
        receive(incoming, content[: len(content) * 2 // 3])
    owner.flush()
    again = Incoming(store)
    rest = stream(owner, again)
    assert len(rest) < len(content) * 5 // 4  # two of three tables, and before one of two was complete
    assert receive(again, rest).index == owner.index
    assert applied(store.with_name("store.ready")) == owner.index


def test_tables_that_both_stores_have_are_not_sent(owner: Owner, store: Path) -> None:
    incoming = Incoming(store)
    first = stream(owner, incoming)
    receive(incoming, first)
    replacement.install(store)
    owner.flush()
    again = Incoming(store)
    second = stream(owner, again)
    assert len(second) < len(first) * 2 // 3
    receive(again, second)
    replacement.install(store)
    assert applied(store) == owner.index


def test_no_file_of_a_damaged_store_is_reused(store: Path) -> None:
    assert Incoming(store).have
    assert not Incoming(store, is_damaged=True).have


def test_the_files_of_an_outdated_snapshot_begin_the_next_transfer(owner: Owner, store: Path) -> None:
    incoming = Incoming(store, is_damaged=True)
    receive(incoming, stream(owner, incoming))
    replacement.discard(store, reuse=True)
    replacement.remove_old(store)
    incoming = Incoming(store, is_damaged=True)
    assert {Path(label).stem for label in incoming.have} == {path.name for path in owner.path.glob("*.sst")}
    assert receive(incoming, stream(owner, incoming)).index == owner.index


def test_tables_of_two_stores_with_the_same_writes_are_not_taken_for_each_other(owner: Owner, store: Path) -> None:
    """They have the same names, and the same sizes."""
    shutil.rmtree(store)
    twin = Owner(store)
    for _ in range(TABLES):
        twin.flush()
    twin.engine.close()
    tables = {path.name: path.stat().st_size for path in store.glob("*.sst")}
    assert tables == {path.name: path.stat().st_size for path in owner.path.glob("*.sst")}
    incoming = Incoming(store)
    with closing(Checkpoint.create(owner.path, 0)) as checkpoint:
        assert checkpoint.stream(incoming.have)[0] > sum(tables.values())


def test_a_wrong_byte_anywhere_is_noticed(owner: Owner, store: Path) -> None:
    incoming = Incoming(store)
    content = stream(owner, incoming)
    rng = random.Random(1)
    for at in [4, 50, len(content) - 1, len(content) - 40, *(rng.randrange(4, len(content)) for _ in range(20))]:
        wrong = bytearray(content)
        wrong[at] ^= 1 << rng.randrange(8)
        shutil.rmtree(store.with_name("store.next"))
        with pytest.raises((Rejected, ConnectionError)):
            receive(Incoming(store), bytes(wrong))
        assert replacement.ready(store) is None, at


@pytest.mark.parametrize(
    "plan",
    [
        b"{",
        b"7",
        b'[["a"]]',
        b'[["../a", 1, "", true]]',
        b'[["a.sst", 1, "", true]]',
        b'[["a.sst", -1, "00", true]]',
        b'[["a.sst", 1, "../x", true]]',
        b'[["a.sst", 1, "00", false]]',
    ],
)
def test_a_wrong_plan_is_rejected(store: Path, plan: bytes) -> None:
    with pytest.raises(Rejected):
        receive(Incoming(store), len(plan).to_bytes(4, "little") + plan + bytes(100))


def test_a_full_disk_is_noticed_before_the_transfer(owner: Owner, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replacement, "free_bytes", lambda path: 1 << 20)
    incoming = Incoming(store)
    with pytest.raises(OSError, match="too little space"):
        receive(incoming, stream(owner, incoming))


POINTS = ("file", "complete", "ready", "install", "removed", "installed")


@pytest.mark.parametrize("point", POINTS)
def test_a_crash_at_any_step_leaves_the_old_store_or_the_new_one(
    owner: Owner, store: Path, monkeypatch: pytest.MonkeyPatch, point: str
) -> None:
    crash_at(monkeypatch, point, nth=2 if point == "file" else 1)

    def replace() -> None:
        incoming = Incoming(store)
        receive(incoming, stream(owner, incoming))
        replacement.install(store)

    with pytest.raises(Crash):
        replace()
    monkeypatch.setattr(replacement, "hit", failpoint.hit)
    replacement.recover(store)
    new = point in ("removed", "installed")
    assert applied(store) == (owner.index if new else 1)
    if new:
        assert replacement.ready(store) is None
        return
    if replacement.ready(store) is None:
        again = Incoming(store)
        assert any("000" in label for label in again.have)
        receive(again, stream(owner, again))
    replacement.install(store)
    assert applied(store) == owner.index
    assert [path.name for path in store.parent.iterdir()] == ["store"]


def test_links_of_a_killed_process_are_removed(owner: Owner) -> None:
    left = owner.path.with_name("store.copy.123")
    left.mkdir()
    (left / "a.sst").touch()
    remove_copies(owner.path, "12")
    assert left.exists()
    remove_copies(owner.path, "123")
    assert not left.exists()
