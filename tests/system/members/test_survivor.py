"""The survivor of a cluster with real processes: its revision bump, and the members that it has left behind."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from cluster.datadir.data_dir import lock_process
from cluster.runtime.exits import Exit
from tests.system.harness.changing_cluster import ChangingCluster
from tests.system.harness.cluster import eventually

pytestmark = pytest.mark.soak
FORCE = {"force-new-cluster": "true", "force-new-cluster-bump-revision": "1000"}


def put(cluster: ChangingCluster, node: int) -> int:
    with kvorum.client([cluster.endpoint(node)], discover=False, timeout=30) as client:
        return int(client.put("a", "1").header.revision)


@pytest.fixture
def lost(tmp_path: Path) -> Iterator[ChangingCluster]:
    """Three members that were killed at revision 4."""
    with ChangingCluster(tmp_path, nodes=4) as cluster:
        cluster.join(1)
        cluster.join(2)
        for node in (2, 1, 0):
            put(cluster, node)
        eventually(lambda: (cluster.data_dir(2) / "quorum.json").exists())
        for node in range(3):
            cluster.destroy(node)
        yield cluster


@pytest.mark.parametrize("point", ["bump.committed", "replacement.install", "replacement.removed"])
def test_an_interrupted_survivor_grows_and_the_lost_majority_stays_out(lost: ChangingCluster, point: str) -> None:
    lost.start(0, settings=FORCE, KVORUM_FAILPOINT=f"{point}:panic", wait=False)
    assert lost.wait(0)
    lost.members = [0]
    lost.start(0)
    assert put(lost, 0) == 1005
    lost.join(3)
    assert put(lost, 3) == 1006
    assert len(lost.hashes()) == 1
    for node in (1, 2):
        lost.start(node, wait=False)
    for node in (1, 2):
        assert lost.wait(node) == Exit.REMOVED
        assert "Disable this member" in lost.log(node), "it was refused before its processes started"


def test_members_that_have_worked_since_restart_beside_a_false_survivor(lost: ChangingCluster) -> None:
    lost.start(0, settings=FORCE)
    lost.stop(0)
    for node in (1, 2):
        lost.start(node, wait=False)
    assert put(lost, 1) == 5
    lost.start(0)
    for node in (1, 2):
        lost.destroy(node)
    for node in (1, 2):
        lost.start(node, wait=False)
    assert put(lost, 2) == 6
    eventually(lambda: all("a second cluster" in lost.log(node) for node in range(3)))


def test_a_stopped_node_does_not_go_on_to_remove_the_others(lost: ChangingCluster, tmp_path: Path) -> None:
    log = tmp_path / "json.log"
    logging = {"log-outputs": str(log), "log-format": "json"}
    lost.start(0, settings=FORCE | logging, KVORUM_FAILPOINT="bump.applied:sleep(60000)", wait=False)
    eventually(lambda: (lost.data_dir(0) / "store.forced").exists())
    assert lost.stop(0) == 0
    os.close(lock_process(str(lost.data_dir(0)), "recovery"))
    assert any("all other members are removed" in json.loads(line)["msg"] for line in log.read_text().splitlines())
    for node in range(3):
        lost.start(node, wait=False)
    assert put(lost, 0) == 5
    assert put(lost, 2) == 6
