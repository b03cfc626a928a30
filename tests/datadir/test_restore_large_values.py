"""A restore from an archive into a store with references (storage/engine/references.py)."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from cluster.datadir.restore import from_archive
from cluster.datadir.restore.from_snapshot import Options
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import point
from kvorum._shared.backup.point import Target
from storage.engine.rocks import RocksEngine
from storage.keyspace import Keyspace
from storage.mvcc import range_tombstones
from storage.snapshot import replay
from tests.kvorum._shared.backup.archived import Archived, state_of


@pytest.mark.parametrize("sweep_bytes", [0, replay.SWEEP_BYTES], ids=["swept at once", "swept at the end"])
def test_a_large_lease_ends_and_is_compacted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sweep_bytes: int) -> None:
    monkeypatch.setattr(range_tombstones, "KEYS_MAX", 2)
    monkeypatch.setattr(replay, "SWEEP_BYTES", sweep_bytes)
    original = Archived(tmp_path / "archive")
    original.snapshot()
    for keys in (b"abcd", b"cdef", b"g"):  # the lease's ID is used again, and the last lease stays
        original.write(pb.LeaseGrantRequest(ID=1, TTL=60))
        for key in keys:
            original.put(bytes([key]), bytes([key]) * 4096, lease=1)
        if len(keys) > 1:
            original.write(pb.LeaseRevokeRequest(ID=1))
        original.put(b"b", keys * 4096)
        original.segments()
        original.write(pb.CompactionRequest(revision=original.keyspace.revision))
    original.segments()
    assert len(original.keyspace.tombstones.all) == 2

    store = tmp_path / "store"
    point.read(
        original.archive(),
        Target(),
        lambda reading: from_archive.build(reading, store, tmp_path, Options()),
        pytest.fail,
    )
    with closing(RocksEngine(store)) as engine:
        assert state_of(Keyspace(engine)) == state_of(original.keyspace)
