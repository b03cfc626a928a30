"""A range of keys from a snapshot file. test_points.py reads them from archives."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from kvorum._shared.backup import past, point
from storage.snapshot import export
from tests.storage.trial import scale_down
from tests.support.filled_stores import random_writes
from tests.support.stores import Store


@pytest.fixture
def saved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[Store, Path]:
    scale_down(random.Random(1), monkeypatch)
    monkeypatch.setattr(past, "_PAGE_KEYS", 3)
    store = Store()
    random_writes(store, 1)
    store.revoke(77)
    store.compact(100)
    store.sweep()
    (tmp_path / "file").write_bytes(b"".join(export.snapshot(store.keyspace)[1]))
    return store, tmp_path / "file"


@pytest.mark.parametrize("revision", [100, 180, None])
def test_a_range_is_read_as_of_a_revision(saved: tuple[Store, Path], revision: int | None) -> None:
    store, path = saved
    expected = list(store.range(b"a\0", b"key2", revision=revision or 0).kvs)
    with past.from_snapshot(path, b"a\0", b"key2", revision=revision) as state:
        assert (state.revision, state.count) == (revision or store.keyspace.revision, len(expected))
        assert list(state.kvs()) == expected
        assert list(state.kvs(expected[4].key)) == expected[4:]
        assert (state.get(expected[1].key), state.get(b"absent")) == (expected[1], None)
        assert (state.lease_ttl(-77), state.lease_ttl(77)) == (123, None)


@pytest.mark.parametrize("revision", [99, 10_000])
def test_another_revision_gets_the_range(saved: tuple[Store, Path], revision: int) -> None:
    store, path = saved
    with pytest.raises(point.Unavailable, match=f"only revisions 100 to {store.keyspace.revision}"):
        past.from_snapshot(path, b"", None, revision=revision).__enter__()


def test_only_a_file_without_a_checksum_is_read_unchecked(saved: tuple[Store, Path]) -> None:
    store, path = saved
    data = path.read_bytes()
    for damaged in (b"", data[:-1], data[:-4128], data[:-1] + bytes([data[-1] ^ 1])):
        path.write_bytes(damaged)
        with pytest.raises(point.Unavailable, match="is damaged"):
            past.from_snapshot(path, b"", None).__enter__()
    path.write_bytes(data[:-32])
    with past.from_snapshot(path, b"", None) as state:
        assert state.count == len(store.keys())
