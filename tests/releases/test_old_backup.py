"""The backup archives of each release stay readable. tests/releases/test_old_data.py restores them."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvorum._shared.backup import encryption
from kvorum._shared.backup.archive import Archive
from kvorum._shared.backup.store import open_store
from kvorum._shared.bbolt import Database
from kvorum.ctl.backup.agent.snapshot_scan import SnapshotScan
from tests.releases import archives


@pytest.mark.parametrize("kind", ["plain", "encrypted"])
@pytest.mark.parametrize("release", archives.WITH_SESSIONS)
def test_archive_is_complete_and_has_every_kind_of_change(tmp_path: Path, release: str, kind: str) -> None:
    archives.unpack(release, "backup", tmp_path)
    archive = Archive(open_store(str(tmp_path / kind)), encryption.load_identities([tmp_path / "key" / "identity.txt"]))
    catalogue = archive.catalogue()
    (chain,) = catalogue.chains
    assert (catalogue.damage, chain.end.revision) == ([], archives.expected(release, "backup")["data"]["revision"])
    assert archive.hashes(chain)
    kinds = {change.WhichOneof("kind") for change in archive.changes(chain)}
    assert kinds == {None, "time_ms", "lease", "lease_ended", "compacted", "auth"}


@pytest.mark.parametrize("chunk_bytes", [1000, 4096, 5000, 1 << 20])
def test_a_snapshots_position_is_found_in_chunks_of_any_size(tmp_path: Path, chunk_bytes: int) -> None:
    archives.unpack("c5716aa", "backup", tmp_path)
    revision = archives.expected("c5716aa", "backup")["snapshot revision"]
    archive = Archive(open_store(str(tmp_path / "plain")))
    (snapshot,) = archive.index().snapshots
    data, scan = archive.store.read(snapshot.name), SnapshotScan()
    for at in range(0, len(data), chunk_bytes):
        scan.feed(data[at : at + chunk_bytes])
    index = dict(Database.from_bytes(data).entries(b"meta"))[b"consistent_index"]
    assert scan.position() == (revision, 0, int.from_bytes(index, "big"))
