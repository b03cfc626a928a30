"""Data directories of real nodes: which member they belong to, and what a node does with a wrong one."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import kvorum
from cluster.runtime.exits import Exit
from tests.system.harness.cluster import Cluster
from tests.system.members.keys import get, put


@pytest.mark.soak
def test_what_was_acknowledged_is_there_after_a_restart(tmp_path: Path) -> None:
    """D1, the simplest case: stopped cleanly, and killed."""
    with Cluster(tmp_path, nodes=1) as cluster:
        put(cluster, 0, "a", "1")
        assert cluster.stop(0) == 0
        cluster.start(0)
        put(cluster, 0, "b", "2")
        cluster.destroy(0)
        cluster.start(0)
        assert (get(cluster, 0, "a"), get(cluster, 0, "b")) == ("1", "2")


def test_a_directory_of_another_cluster_is_refused(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster:
        put(cluster, 0, "a", "1")
        cluster.stop(0)
        cluster.start(0, wait=False, settings={"initial-cluster-token": "another"})
        assert cluster.wait(0) == Exit.DAMAGED
        assert "belongs to cluster" in cluster.log(0)
        cluster.start(0)
        assert get(cluster, 0, "a") == "1", "and left as it was"


@pytest.mark.soak
@pytest.mark.parametrize("lost", ["all of it", "the log"])
def test_a_member_that_lost_its_log_is_refused(tmp_path: Path, lost: str) -> None:
    """Nodes 0 and 1 had entries that node 2 may lack. With the vote of an empty node 1, node 2 could lead without
    them."""
    with Cluster(tmp_path) as cluster:
        put(cluster, 0, "a", "1")
        cluster.destroy(1)
        cluster.destroy(0)
        shutil.rmtree(cluster.data_dir(1) if lost == "all of it" else cluster.data_dir(1) / "wal")
        cluster.start(1, wait=False)
        assert cluster.wait(1) == Exit.DAMAGED
        assert "another log of it" in cluster.log(1) or "the store has applied up to" in cluster.log(1)
        cluster.start(0)
        assert get(cluster, 2, "a") == "1"


@pytest.mark.soak
@pytest.mark.parametrize("state", ["new", "existing"])
def test_a_member_may_start_for_the_first_time_in_a_running_cluster(tmp_path: Path, state: str) -> None:
    cluster = Cluster(tmp_path)
    try:
        cluster.start(0, wait=False)
        cluster.start(2, wait=False)
        cluster.await_ready()
        put(cluster, 0, "a", "1")
        cluster.start(1, settings={"initial-cluster-state": state})
        assert get(cluster, 1, "a") == "1"
        with kvorum.client(cluster.endpoint(cluster.leader()), discover=False) as client:
            client.move_leader(next(one.id for one in client.members if one.name == cluster.places[1].name))
        assert cluster.leader() == 1
        cluster.destroy(0)
        put(cluster, 2, "a", "2")
        assert get(cluster, 1, "a") == "2"
    finally:
        cluster.close()


@pytest.mark.soak
def test_a_log_of_another_member_is_refused(tmp_path: Path) -> None:
    """The log directories were swapped: member.json is right, but the log is not."""
    with Cluster(tmp_path, nodes=2) as cluster:
        cluster.stop(0)
        cluster.stop(1)
        first, second = (cluster.data_dir(node) / "wal" for node in (0, 1))
        first.rename(tmp_path / "aside")
        second.rename(first)
        cluster.start(0, wait=False)
        assert cluster.wait(0) == Exit.DAMAGED
        assert str(first) in cluster.log(0)


def test_a_damaged_log_stops_the_node_and_says_where(tmp_path: Path) -> None:
    """D3: damage before the tail is never silently cut."""
    with Cluster(tmp_path, nodes=1) as cluster:
        for number in range(20):
            put(cluster, 0, f"key{number}", "x" * 100)
        cluster.stop(0)
        segment = next((cluster.data_dir(0) / "wal").glob("*.wal"))
        with open(segment, "r+b") as file:
            file.seek(segment.read_bytes().index(b"key3"))
            file.write(b"KEY3")
        before = segment.read_bytes()
        cluster.start(0, wait=False)
        assert cluster.wait(0) == Exit.DAMAGED
        output = cluster.log(0)
        assert str(segment) in output
        assert "offset" in output
        assert segment.read_bytes() == before, "nothing was changed"


def test_the_log_may_have_a_directory_of_its_own(tmp_path: Path) -> None:
    with Cluster(tmp_path / "data", nodes=1, settings={"wal-dir": str(tmp_path / "log")}) as cluster:
        put(cluster, 0, "a", "1")
        assert list((tmp_path / "log").glob("*.wal"))
        assert not (cluster.data_dir(0) / "wal").exists()
        cluster.destroy(0)
        cluster.start(0)
        assert get(cluster, 0, "a") == "1"
