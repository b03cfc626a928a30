"""The archives that earlier releases wrote stay readable (record_archive.py)."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest

from kvorum import etcd_pb2 as pb
from kvorum._bbolt import Database
from kvorum.backup import encryption, layout
from kvorum.backup.archive import Archive
from kvorum.backup.snapshot_scan import SnapshotScan
from kvorum.backup.store import open_store

RECORDED = Path(__file__).parent / "recorded"


@pytest.mark.parametrize("kind", ["plain", "encrypted"])
@pytest.mark.parametrize("format", range(1, layout.FORMAT + 1))
def test_a_recorded_archive_has_the_clusters_state(format: int, kind: str) -> None:
    folder = RECORDED / str(format)
    expected = json.loads((folder / "expected.json").read_text())
    archive = Archive(open_store(str(folder / kind)), encryption.load_identities([folder / "identity.txt"]))
    catalogue, file = archive.catalogue(), io.BytesIO()
    (chain,) = catalogue.chains
    assert (catalogue.damage, chain.end.revision) == ([], expected["revision"])
    assert archive.hashes(chain)
    archive.copy_snapshot(chain.snapshot, file)
    kvs = [pb.KeyValue.FromString(value) for _, value in Database.from_bytes(file.getvalue()).entries(b"key")]
    changes = list(archive.changes(chain))
    kvs += [pb.Event.FromString(event).kv for change in changes for event in change.events]
    newest = {kv.key.decode(): kv for kv in kvs}
    assert {key: kv.value.decode() for key, kv in newest.items() if kv.version} == expected["keys"]
    kinds = {change.WhichOneof("kind") for change in changes}
    assert kinds == {None, "time_ms", "lease", "lease_ended", "compacted", "auth"}


@pytest.mark.parametrize("chunk_bytes", [1000, 4096, 5000, 1 << 20])
def test_a_snapshots_position_is_found_in_chunks_of_any_size(chunk_bytes: int) -> None:
    archive = Archive(open_store(str(RECORDED / "1" / "plain")))
    (snapshot,) = archive.index().snapshots
    data, scan = archive.store.read(snapshot.name), SnapshotScan()
    for at in range(0, len(data), chunk_bytes):
        scan.feed(data[at : at + chunk_bytes])
    index = dict(Database.from_bytes(data).entries(b"meta"))[b"consistent_index"]
    assert scan.position() == (4, 0, int.from_bytes(index, "big"))
