"""Nodes start on the recorded data of each release (tests/releases/record_data.py), and hold what it has reported."""

from __future__ import annotations

import json
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from cluster.cli import local
from cluster.config.node import resolve
from cluster.datadir.restore import from_archive, from_snapshot
from cluster.runtime.exits import Exit
from kvorum.wire import Method
from storage.sizes.disk import SEGMENT_BYTES
from tests.releases import archives, contents, format_5, trees
from tests.releases.archives import FIRST, RELEASES, WITH_SESSIONS
from tests.releases.contents import call
from tests.system.harness.cluster import ROOT, SMALL_SEGMENTS, Cluster, eventually

NEWEST = trees.NEWEST[:7]


class Upgraded(Cluster):
    def healthy(self, node: int) -> bool:
        return contents.serves(self, node)

    def settings_of(self, node: int) -> dict[str, str]:
        flags = local.arguments(self.places, self.places[node], {})[1:]
        return dict(flag.removeprefix("--").split("=", 1) for flag in flags)


@contextmanager
def recorded(release: str, name: str, directory: Path) -> Iterator[Upgraded]:
    """The cluster of an archive, not started yet. Its members get this test's ports in member.json, and keep their
    ids."""
    members = archives.expected(release, name)["identity"]["members"]
    archives.unpack(release, name, directory)
    # Some were recorded with the tests' small segments, which a node with real ones takes for a nearly full WAL.
    is_small = any(path.stat().st_size < SEGMENT_BYTES for path in directory.glob("*/wal/*.wal"))
    with closing(Upgraded(directory, len(members), environment=SMALL_SEGMENTS if is_small else None)) as cluster:
        config = resolve(cluster.settings_of(0))
        moved = sorted([members[one.name], one.name, one.address] for one in config.members)
        for node in range(len(members)):
            path = cluster.data_dir(node) / "member.json"
            more = {"token": config.initial_cluster_token, "members": [[f"{id:x}", *rest] for id, *rest in moved]}
            path.write_text(json.dumps(json.loads(path.read_text()) | more))
        yield cluster


def expect_recorded(cluster: Cluster, node: int, release: str, name: str) -> None:
    expected = archives.expected(release, name)
    assert contents.data(cluster, node) == expected["data"]
    assert contents.identity(cluster, node) == expected["identity"]
    if release in WITH_SESSIONS:
        assert format_5.read(cluster, node, expected["references"]) == expected["format 5"]


@pytest.mark.integration
@pytest.mark.soak(except_for=[NEWEST])
@pytest.mark.parametrize("release", RELEASES)
def test_killed_cluster_keeps_its_data(tmp_path: Path, release: str) -> None:
    """This is the upgrade with all members stopped."""
    with recorded(release, "killed", tmp_path) as cluster, cluster:
        for node in range(3):
            expect_recorded(cluster, node, release, "killed")
            peers = cluster.data_dir(node) / "peers.json"  # by which a member that loses its log is refused
            eventually(lambda peers=peers: len(json.loads(peers.read_text())) == 2, what="the ids of the peers' logs")
        value = bytes(5000)
        for node in range(3):
            call(cluster, node, Method.PUT, key=b"upgraded", value=value)
        for node in range(3):
            (stored,) = call(cluster, node, Method.RANGE, key=b"upgraded").kvs
            assert (stored.value, stored.version) == (value, 3)
            eventually(lambda node=node: re.search("(has format|to) 7, which", cluster.log(node)), what="format 7")
            assert "rolling upgrade" not in cluster.log(node)
        assert len({call(cluster, node, Method.HASH_KV, revision=stored.mod_revision).hash for node in range(3)}) == 1


@pytest.mark.integration(except_every=7)
@pytest.mark.parametrize("release", RELEASES)
def test_stopped_member_with_a_separate_wal_and_store_keeps_its_data(tmp_path: Path, release: str) -> None:
    with recorded(release, "stopped", tmp_path) as cluster:
        cluster.settings["wal-dir"] = str((cluster.data_dir(0) / "wal").rename(tmp_path / "wal"))
        store = cluster.data_dir(0) / "store"
        store.symlink_to(store.rename(tmp_path / "store"))
        with cluster:
            expect_recorded(cluster, 0, release, "stopped")
            assert ("the WAL from format 1 to" in cluster.log(0)) == (release == FIRST)


@pytest.mark.soak(except_for=[FIRST, NEWEST])
@pytest.mark.integration
@pytest.mark.parametrize("release", RELEASES)
def test_snapshot_restores(tmp_path: Path, release: str) -> None:
    archives.unpack(release, "stopped", tmp_path / "old", whole_segments=False)
    with closing(Upgraded(tmp_path, 1)) as cluster:
        assert (
            from_snapshot.main(
                cluster.settings_of(0), str(tmp_path / "old/backup/snapshot.db"), from_snapshot.Options()
            )
            == 0
        )
        with cluster:
            left_out = {"alarms": []} if release == FIRST else {}  # its snapshots have none
            assert contents.data(cluster, 0) == archives.expected(release, "stopped")["data"] | left_out


@pytest.mark.soak(except_for=["encrypted-data-c5716aa", f"plain-data-{NEWEST}"])
@pytest.mark.integration
@pytest.mark.parametrize("release", WITH_SESSIONS)
@pytest.mark.parametrize(("kind", "point"), [("plain", "data"), ("encrypted", "data"), ("encrypted", "middle")])
def test_backup_archive_restores(tmp_path: Path, release: str, kind: str, point: str) -> None:
    old, expected = tmp_path / "old", archives.expected(release, "backup")[point]
    archives.unpack(release, "backup", old)
    keys = [str(old / "key" / "identity.txt")] if kind == "encrypted" else []
    flags = from_archive.PointFlags(expected["revision"] if point == "middle" else None, None, None, None)
    with closing(Upgraded(tmp_path, 1)) as cluster:
        assert from_archive.main(cluster.settings_of(0), str(old / kind), keys, flags, from_snapshot.Options()) == 0
        with cluster:
            assert contents.data(cluster, 0) == expected


@pytest.mark.integration
@pytest.mark.parametrize(("name", "source"), [("stopped", "backup/snapshot.db"), ("backup", "plain")])
def test_restore_for_a_release_before_compression_is_refused(tmp_path: Path, name: str, source: str) -> None:
    archives.unpack(NEWEST, name, tmp_path / "old", whole_segments=False)
    arguments = ["snapshot", "restore", f"old/{source}", "--data-dir=data", "--compatible-with=0.5"]
    command = [*trees.python(ROOT), "-m", "cluster.cli.main", *arguments]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == Exit.USAGE
    assert "to restore for that release, stay with 0.8.0" in done.stderr
    assert not (tmp_path / "data").exists()


@pytest.mark.integration
def test_long_migration_extends_the_start_timeout_and_can_be_stopped(tmp_path: Path) -> None:
    with recorded(FIRST, "stopped", tmp_path) as cluster, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        systemd.settimeout(60)
        failpoint, address = "migration.wal:sleep(3000)", "@" + systemd.getsockname()[1:].decode()
        cluster.start(0, wait=False, KVORUM_FAILPOINT=failpoint, NOTIFY_SOCKET=address)
        eventually(lambda: "migrating" in cluster.log(0))
        assert systemd.recv(100).startswith(b"EXTEND_TIMEOUT_USEC=")
        systemd.close()  # ten unread notifications would block the node
        assert cluster.stop(0) == 0


@pytest.mark.integration
@pytest.mark.soak(except_for=["full"])
@pytest.mark.parametrize(
    ("failpoint", "code", "text"),
    [
        pytest.param("store:error(ENOSPC)", Exit.NO_SPACE, "the disk is full", id="full"),
        ("wal:error(EIO)", Exit.DISK_FAILED, "Input/output error"),
        ("install:3*error(EIO)", Exit.DISK_FAILED, "The next start continues"),
        *((f"{name}:panic", 1, "killed by SIGKILL") for name in ("wal", "store", "prepared")),
        *((f"install:{nth}*panic", 1, "killed by SIGKILL") for nth in (1, 2, 4, 6)),
    ],
)
def test_failed_migration_names_its_cause_and_is_repeated(tmp_path: Path, failpoint: str, code: int, text: str) -> None:
    with recorded(FIRST, "stopped", tmp_path) as cluster:
        cluster.start(0, wait=False, KVORUM_FAILPOINT=f"migration.{failpoint}")
        assert cluster.wait(0) == code
        assert text in cluster.log(0)
        with cluster:
            expect_recorded(cluster, 0, FIRST, "stopped")


@pytest.mark.soak
def test_force_new_cluster_migrates_first(tmp_path: Path) -> None:
    with recorded(FIRST, "killed", tmp_path) as cluster:
        cluster.start(1, settings={"force-new-cluster": "true"})
        assert contents.data(cluster, 1) == archives.expected(FIRST, "killed")["data"]
        assert list(contents.identity(cluster, 1)["members"]) == ["node2"]


@pytest.mark.soak
def test_migrated_cluster_sends_snapshots_and_changes_members(tmp_path: Path) -> None:
    with recorded(FIRST, "killed", tmp_path) as cluster:
        cluster.settings |= {"snapshot-count": "10", "snapshot-catchup-entries": "1", "initial-corrupt-check": "true"}
        with cluster:
            for _ in range(70):  # more than a segment, so that the beginning of the log is released
                call(cluster, 0, Method.PUT, key=b"large", value=bytes(1 << 20))
            call(cluster, 0, Method.PUT, key=b"k/last")
            members = contents.identity(cluster, 0)["members"]
            cluster.stop(2)
            call(cluster, 0, Method.MEMBER_REMOVE, ID=members["node3"])
            url = cluster.settings_of(2)["initial-advertise-peer-urls"]
            call(cluster, 0, Method.MEMBER_ADD, peerURLs=[url], isLearner=True)
            shutil.rmtree(cluster.data_dir(2))
            cluster.start(2, wait=False, settings={"initial-cluster-state": "existing"})
            eventually(lambda: "serves on" in cluster.log(2).rpartition("stopping")[2])
            assert "snapshot" in cluster.log(2)
            call(cluster, 0, Method.MEMBER_PROMOTE, ID=call(cluster, 2, Method.STATUS).header.member_id)
            cluster.await_ready()
            assert contents.data(cluster, 2) == contents.data(cluster, 0)
            assert not call(cluster, 0, Method.ALARM).alarms
            call(cluster, 0, Method.USER_ADD, name="root", password="secret")
            call(cluster, 0, Method.USER_GRANT_ROLE, user="root", role="root")
            call(cluster, 0, Method.AUTH_ENABLE)
            assert call(cluster, 2, Method.AUTHENTICATE, name="root", password="secret").token
