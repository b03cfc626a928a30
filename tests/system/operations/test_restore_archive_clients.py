"""What running clients and members see after `kvorum snapshot restore ARCHIVE` without further flags."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import pytest

import kvorum
from cluster.cli import local
from cluster.cli.main import main
from cluster.runtime.exits import Exit
from kvorum.recipes import View
from tests.kvorum._shared.backup.archived import Archived
from tests.support.backup_agents import agent, await_backup
from tests.system.harness.cluster import Cluster, eventually
from tests.timing import HANG_SECONDS


@pytest.fixture(autouse=True)
def _interpreted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("native.compile.prefer", lambda: None)


def restore(archive: Path, cluster: Cluster, node: int, listed: Sequence[int], *more: str) -> None:
    names = ("--name", "--data-dir", "--initial-cluster", "--initial-advertise-peer-urls")
    arguments = local.arguments([cluster.places[number] for number in listed], cluster.places[node], {})
    flags = [flag for flag in arguments if flag.partition("=")[0] in names]
    assert main(["snapshot", "restore", str(archive), *flags, *more]) == 0


def test_a_running_view_drops_the_keys_that_the_restore_has_lost(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    with (
        Cluster(tmp_path / "cluster", 1) as cluster,
        kvorum.client(cluster.endpoint(0), timeout=HANG_SECONDS) as client,
        View(client, "app/") as view,
    ):
        with agent(cluster.endpoint(0), archive):
            await_backup(archive, client.put("app/kept", "1").header.revision)
        view.wait(client.put("app/lost", "2").header.revision)
        cluster.stop(0)
        shutil.rmtree(cluster.data_dir(0))
        restore(archive, cluster, 0, [0])
        # The revision passes the view's before the view can reconnect and see that it has gone back.
        with Cluster(tmp_path / "cluster", 1) as elsewhere, kvorum.client(elsewhere.endpoint(0)) as writer:
            assert elsewhere.endpoint(0) != cluster.endpoint(0)
            for _ in range(3):
                writer.put("app/new", "3")
        cluster.start(0)
        view.wait(client.put("app/last", "4").header.revision)
        assert dict(view) == {b"kept": b"1", b"new": b"3", b"last": b"4"}


@pytest.mark.soak
def test_restored_members_wait_while_a_member_of_the_former_cluster_runs(tmp_path: Path) -> None:
    """The former cluster has their cluster ID, but not the member that the restore adds."""
    archive = tmp_path / "archive"
    with closing(Cluster(tmp_path / "cluster", nodes=2)) as cluster:
        Archived(archive).snapshot()
        restore(archive, cluster, 1, range(2))
        former = Archived(tmp_path / "former")
        former.history = former.history._replace(id=1 << 127)
        former.snapshot()
        restore(former.directory, cluster, 0, [0])
        cluster.start(0)
        cluster.start(1, wait=False)
        eventually(lambda: "dropped a message" in cluster.log(1) + cluster.log(0), what="the two are in contact")
        eventually(lambda: "the log is empty: waiting" in cluster.log(1), what="the member waits for its peer")
        cluster.stop(0)
        shutil.rmtree(cluster.data_dir(0))
        restore(archive, cluster, 0, range(2))
        cluster.start(0)
        cluster.await_ready()


@pytest.mark.soak
def test_a_member_that_was_restored_with_a_longer_list_stops(tmp_path: Path) -> None:
    """It has its peers' cluster ID, and is one of their members."""
    Archived(tmp_path / "archive").snapshot()
    cluster = Cluster(tmp_path / "cluster", nodes=4)
    try:
        for node, listed in ((0, range(3)), (1, range(3)), (2, range(4))):
            restore(tmp_path / "archive", cluster, node, listed)
            cluster.start(node, wait=False)
        assert cluster.wait(2) == Exit.USAGE
        assert "with the same --initial-cluster" in cluster.log(2)
        eventually(lambda: cluster.healthy(0), what="the other members serve")
    finally:
        cluster.close()
