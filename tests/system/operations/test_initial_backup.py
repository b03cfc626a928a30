"""--initial-backup on real members. The choice of an archive's point: tests/startup/test_initial_backup.py."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import pytest

import kvorum
from cluster.datadir import files
from cluster.datadir.files import MEMBER_RESTORING
from cluster.runtime.exits import Exit
from kvorum import errors
from tests.kvorum._shared.backup.archived import Archived
from tests.support.backup_agents import agent, await_backup
from tests.system.harness.cluster import Cluster, eventually

BUMP = 10**9
KILLED = 1
"""The node's exit code after its restore has crashed."""


@pytest.fixture
def snapshot(tmp_path: Path) -> Path:
    original = Archived(tmp_path / "original")
    original.put(b"a", b"saved")
    original.snapshot()
    archive, path = original.archive(), tmp_path / "snapshot.db"
    with path.open("wb") as file:
        archive.copy_snapshot(archive.catalogue().chains[0].snapshot, file)
    return path


def value(cluster: Cluster, node: int) -> bytes | None:
    with kvorum.client(cluster.endpoint(node)) as client:
        return client.get("a")[0]


def _added(client: kvorum.Client, urls: list[str]) -> bool:
    """The cluster refuses a new member until the others have been connected for a while."""
    try:
        client.add_member(urls)
    except errors.KvorumError as error:
        if "unhealthy cluster" not in str(error):
            raise
        return False
    return True


@pytest.mark.soak
def test_a_late_member_joins_the_restored_cluster_without_the_backup(tmp_path: Path, snapshot: Path) -> None:
    with closing(Cluster(tmp_path / "cluster", 3, {"initial-backup": str(snapshot)})) as cluster:
        cluster.start(2, wait=False, KVORUM_FAILPOINT="restore.before_rename:panic")
        cluster.start(0, wait=False)
        cluster.start(1, wait=False)
        assert cluster.wait(2) == KILLED
        cluster.await_ready()
        assert value(cluster, 0) == b"saved"
        with kvorum.client(cluster.endpoint(0)) as client:
            assert client.put("a", "later").header.revision == 2 + BUMP + 1
        snapshot.unlink()
        cluster.start(2)
        assert value(cluster, 2) == b"later"
        assert [f"restored {snapshot}:" in cluster.log(node) for node in range(3)] == [True, True, False]

        cluster.stop(2)
        shutil.rmtree(cluster.data_dir(2))
        cluster.start(2, wait=False)
        assert cluster.wait(2) == Exit.DAMAGED
        assert "has already been bootstrapped" in cluster.log(2)

        shutil.rmtree(cluster.data_dir(2))
        with kvorum.client(cluster.endpoint(0)) as client:
            (lost,) = (member for member in client.members if member.name == cluster.places[2].name)
            client.remove_member(lost.id)
            eventually(lambda: _added(client, lost.peer_urls))
        cluster.start(2)
        assert value(cluster, 2) == b"later"


@pytest.mark.soak(except_for=["restore.before_rename"])
@pytest.mark.parametrize(
    "failpoint",
    [
        "restore.after_automatic",
        f"datadir.{MEMBER_RESTORING}.after_rename",
        "restore.before_rename",
        "restore.after_rename",
    ],
)
def test_an_interrupted_restore_is_repeated_and_a_complete_one_is_not(
    tmp_path: Path, snapshot: Path, failpoint: str
) -> None:
    with closing(Cluster(tmp_path / "cluster", 1, {"initial-backup": str(snapshot)})) as cluster:
        cluster.start(0, wait=False, KVORUM_FAILPOINT=f"{failpoint}:panic")
        assert cluster.wait(0) == KILLED
        assert (cluster.data_dir(0) / files.PROVISIONAL).read_bytes() == b""
        cluster.start(0)
        assert value(cluster, 0) == b"saved"
        with kvorum.client(cluster.endpoint(0)) as client:
            client.put("a", "later")
        cluster.stop(0)
        snapshot.unlink()
        cluster.start(0)
        assert value(cluster, 0) == b"later"


def test_a_missing_backup_starts_no_cluster(tmp_path: Path) -> None:
    with closing(Cluster(tmp_path / "cluster", 1, {"initial-backup": str(tmp_path / "missing.db")})) as cluster:
        cluster.start(0, wait=False)
        assert cluster.wait(0) == Exit.USAGE
        assert "missing.db: No such file" in cluster.log(0).splitlines()[-1]
        assert not cluster.data_dir(0).exists()


@pytest.mark.soak
def test_a_client_and_the_agent_outlive_two_restores_from_their_archive(tmp_path: Path) -> None:
    """The token changes, as the derived cluster ID does when a cluster has grown."""
    archive = tmp_path / "archive"
    with (
        Cluster(tmp_path / "cluster", 3) as cluster,
        kvorum.client(endpoints=cluster.endpoints) as client,
        agent(cluster.endpoint(0), archive),
    ):
        for generation, token in enumerate(("second", "third"), 1):
            lease = client.lease(600)
            seen = client.put("a", token, lease=lease).header.revision
            await_backup(archive, seen, generation)
            for node in range(3):
                cluster.destroy(node)
                shutil.rmtree(cluster.data_dir(node))
            settings = {"initial-backup": str(archive), "initial-cluster-token": token}
            for node in range(3):
                cluster.start(node, wait=False, settings=settings)
            cluster.await_ready()
            found, metadata = client.get("a")
            assert (found, metadata.mod_revision) == (token.encode(), seen)
            assert metadata.lease_id not in (0, lease.id)
            assert client.put("b", "new").header.revision > seen + BUMP
            with pytest.raises(errors.Compacted):
                next(client.watch("a", start_revision=seen + 1)[0])
        await_backup(archive, client.put("b", "last").header.revision, 3)


@pytest.mark.soak
def test_with_auto_join_the_setting_can_stay_and_serves_after_a_lost_majority(tmp_path: Path, snapshot: Path) -> None:
    with Cluster(tmp_path / "cluster", 3, {"initial-backup": str(snapshot), "auto-join": "true"}) as cluster:
        with kvorum.client(cluster.endpoint(0)) as client:
            client.put("a", "later")
        for node in range(3):
            cluster.stop(node)
        shutil.rmtree(cluster.data_dir(2))
        cluster.start(2, wait=False)  # it finds no cluster, and restores the backup
        eventually(lambda: "this member is empty and waits" in cluster.log(2))
        cluster.start(0, wait=False)
        cluster.start(1, wait=False)
        cluster.await_ready()
        assert value(cluster, 2) == b"later"

        for node in (0, 1):
            cluster.destroy(node)
            shutil.rmtree(cluster.data_dir(node))
        for node in (0, 1):
            cluster.start(node, wait=False)
        eventually(lambda: all("has no quorum" in cluster.log(node) for node in (0, 1)))
        for node in range(3):
            cluster.destroy(node)
        shutil.rmtree(cluster.data_dir(2))
        before = len(cluster.log(0))
        cluster.start(0, wait=False)
        eventually(lambda: "give all new members another --initial-cluster-token" in cluster.log(0)[before:])
        cluster.destroy(0)
        for node in range(3):
            cluster.start(node, wait=False, settings={"initial-cluster-token": "restored"})
        cluster.await_ready()
        assert [value(cluster, node) for node in range(3)] == [b"saved"] * 3


@pytest.mark.soak
def test_a_late_member_remembers_the_cluster_that_it_has_asked(tmp_path: Path, snapshot: Path) -> None:
    with closing(Cluster(tmp_path / "cluster", 3, {"initial-backup": str(snapshot)})) as cluster:
        cluster.start(0, wait=False)
        cluster.start(1)
        with kvorum.client(cluster.endpoint(0)) as client:
            client.put("a", "later")
        cluster.destroy(1)
        kept = cluster.data_dir(1).rename(tmp_path / "kept")
        cluster.start(2, wait=False)
        eventually(lambda: "the log is empty: waiting for" in cluster.log(2))
        cluster.destroy(0)
        cluster.destroy(2)
        cluster.start(2, wait=False)
        cluster.start(1, wait=False)
        eventually(lambda: "a member of its cluster has contacted it" in cluster.log(2))
        eventually(lambda: cluster.http(1, "/livez")[0] == 200)
        with kvorum.client(cluster.endpoint(1), timeout=5) as client, pytest.raises(errors.KvorumError):
            client.put("a", "in a second cluster")
        cluster.destroy(1)
        shutil.rmtree(cluster.data_dir(1))
        kept.rename(cluster.data_dir(1))
        cluster.start(0, wait=False)
        cluster.start(1, wait=False)
        cluster.await_ready()
        assert value(cluster, 2) == b"later"
