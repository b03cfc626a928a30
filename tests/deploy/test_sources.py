"""What AT names in real archives and snapshots."""

import gzip
import hashlib
import shutil
from dataclasses import replace

import pytest

from cluster.deploy import commands, sources
from cluster.deploy.inventory import Backup
from cluster.deploy.keyring import Recovery
from cluster.deploy.steps import Refusal
from kvorum import etcd_pb2 as pb
from storage.snapshot import export
from tests.kvorum._shared.backup.archived import Archived


def inspect(backup):
    return sources.inspect(backup, backup.location, "/no.key", None, pytest.fail)


@pytest.mark.parametrize("has_changes", [False, True])
def test_a_printed_point_stays_the_same_while_the_archive_grows(tmp_path, has_changes):
    archived, backup = Archived(tmp_path / "archive"), Backup(str(tmp_path / "archive"))
    archived.put(b"a")
    archived.snapshot()
    if has_changes:
        archived.write(pb.LeaseGrantRequest(ID=1, TTL=60))
        archived.put(b"b")
    archived.segments()
    shown, offered = inspect(backup), sources.newest_in(backup, pytest.fail)
    archived.write(pb.LeaseGrantRequest(ID=2, TTL=60))
    archived.snapshot()
    archived.put(b"later")
    archived.segments()
    for printed in (shown, offered):
        later = inspect(replace(backup, moment=commands.moment(printed)))
        assert (later.keys, later.highest) == (shown.keys, shown.highest + 1)
        assert Recovery(source=later).has_data_of(Recovery(source=shown))
    assert not Recovery(source=inspect(backup)).has_data_of(Recovery(source=shown))


def test_a_checksum_refuses_another_snapshot_and_an_archive(tmp_path):
    archived, file = Archived(tmp_path / "archive"), tmp_path / "a.db"
    file.write_bytes(b"".join(map(bytes, export.snapshot(archived.keyspace)[1])))
    backup = Backup(str(file), checksum=hashlib.sha256(file.read_bytes()).hexdigest())
    assert commands.moment(inspect(backup)) == f"sha256 {backup.checksum}"
    archived.put(b"later")
    file.write_bytes(b"".join(map(bytes, export.snapshot(archived.keyspace)[1])))
    with pytest.raises(Refusal, match="is not the snapshot that AT names"):
        inspect(backup)
    with pytest.raises(Refusal, match="is an archive"):
        inspect(replace(backup, location=str(archived.directory)))


def test_an_archive_without_a_snapshot_offers_no_point(tmp_path):
    archived = Archived(tmp_path / "archive")
    archived.snapshot()
    archived.put(b"a")
    archived.segments()
    shutil.rmtree(archived.directory / "snapshots")
    offered = sources.newest_in(Backup(str(archived.directory)), pytest.fail)
    assert (offered.point, offered.highest) == ("", archived.keyspace.revision)


def test_a_compressed_snapshot_on_a_host_is_named_by_its_own_checksum(tmp_path):
    archived, plain, packed = Archived(tmp_path / "archive"), tmp_path / "a.db", tmp_path / "a.gz"
    archived.put(b"a")
    plain.write_bytes(b"".join(map(bytes, export.snapshot(archived.keyspace)[1])))
    packed.write_bytes(gzip.compress(plain.read_bytes()))
    expected, found = (inspect(Backup(str(file), host="h1")) for file in (plain, packed))
    assert (found.keys, found.revision, found.has_checksum) == (1, 2, True)
    assert found.checksum == hashlib.sha256(packed.read_bytes()).hexdigest()
    assert found.footprint == expected.footprint + packed.stat().st_size
    packed.write_bytes(packed.read_bytes()[:-9])
    with pytest.raises(Refusal, match="is cut off"):
        inspect(Backup(str(packed), host="h1"))
