"""Copies of a running store, and their way into the place of another one: nothing torn, wrong or old gets there."""

from __future__ import annotations

import itertools
import random
import resource
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from storage import failpoint, row_keys, store_state
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.snapshot import replacement
from storage.snapshot.checkpoint import Checkpoint, inspect, remove_copies
from storage.snapshot.replacement import Incoming, Rejected
from storage.state import membership
from storage.state.membership import Contents
from tests.system.harness.cluster import eventually

KEYS = 200
TABLES = 2
"""A test may add one more. With a fourth, RocksDB would begin to merge them."""


class Owner:
    """A store whose batch `index` sets all keys to `index`."""

    def __init__(self, path: Path) -> None:
        self.path, self.engine, self.index = path, RocksEngine(path), 0

    def write(self, count: int = 1) -> None:
        for _ in range(count):
            self.index += 1
            batch = Batch()
            batch.put(row_keys.STATE, store_state.pack_state(store_state.State(applied=self.index, term=3)))
            batch.put(membership.ROW, b"row")
            for key in range(KEYS):
                batch.put(b"k%04d" % key, self.index.to_bytes(8, "big") + random.Random(self.index).randbytes(500))
            self.engine.write(batch)

    def flush(self) -> None:
        self.write()
        self.engine.begin_flush(self.index)
        eventually(lambda: self.engine.flushed() == self.index)


@pytest.fixture
def owner(tmp_path: Path) -> Iterator[Owner]:
    (tmp_path / "source").mkdir()
    owner = Owner(tmp_path / "source" / "store")
    for _ in range(TABLES):
        owner.flush()
    yield owner
    owner.engine.close()


@pytest.fixture
def store(tmp_path: Path) -> Path:
    """An old store of the receiver, closed."""
    (tmp_path / "receiver").mkdir()
    old = Owner(tmp_path / "receiver" / "store")
    old.flush()
    old.engine.close()
    return old.path


def stream(owner: Owner, incoming: Incoming, mark: int = 0) -> bytes:
    with closing(Checkpoint.create(owner.path, mark)) as checkpoint:
        size, pieces = checkpoint.stream(incoming.have)
        content = b"".join(pieces)
    assert len(content) == size + 32
    return content


def reader(content: bytes) -> Callable[[int], bytes]:
    """Returns at most 10 kB at a time; ConnectionError at the end."""
    at = 0

    def read(most: int) -> bytes:
        nonlocal at
        piece = content[at : at + min(most, 10_000)]
        at += len(piece)
        if not piece:
            raise ConnectionError("broken off")
        return piece

    return read


def receive(incoming: Incoming, content: bytes) -> Contents:
    return incoming.receive(reader(content), lambda done, total: None)


def applied(store: Path) -> int:
    """The last entry in a store, all of whose keys must be of that entry."""
    with closing(RocksEngine.view(store)) as view:
        values = {value[:8] for _, value in view.scan(b"k", b"l")}
        assert len(list(view.scan_keys(b"k", b"l"))) == KEYS
    contents, _ = inspect(store)
    assert values == {contents.index.to_bytes(8, "big")}
    return contents.index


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
    monkeypatch.setattr(replacement, "TRANSFER_FREE_BYTES", 1 << 60)
    incoming = Incoming(store)
    with pytest.raises(OSError, match="too little space"):
        receive(incoming, stream(owner, incoming))


class Crash(BaseException):
    """The process ends here."""


POINTS = ("file", "complete", "ready", "install", "removed", "installed")


def crash_at(monkeypatch: pytest.MonkeyPatch, point: str, nth: int = 1) -> None:
    hits = itertools.count(1)

    def hit(name: str) -> None:
        if name == f"replacement.{point}" and next(hits) == nth:
            raise Crash

    monkeypatch.setattr(replacement, "hit", hit)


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
