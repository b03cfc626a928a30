"""A real store that is copied and sent to a receiver, and crashes on the way."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from storage import row_keys, store_state
from storage.engine.base import Batch
from storage.engine.rocks import RocksEngine
from storage.snapshot import replacement
from storage.snapshot.checkpoint import Checkpoint, inspect
from storage.snapshot.replacement import Incoming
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


class Crash(BaseException):
    """The process ends here."""


def crash_at(monkeypatch: pytest.MonkeyPatch, point: str, nth: int = 1) -> None:
    hits = itertools.count(1)

    def hit(name: str) -> None:
        if name == f"replacement.{point}" and next(hits) == nth:
            raise Crash

    monkeypatch.setattr(replacement, "hit", hit)
