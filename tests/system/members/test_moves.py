"""Members get other peer URLs by `member update`. tests/system/operations/test_change_addresses.py runs the manual."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import kvorum
from tests.system.harness.changing_cluster import Writer
from tests.system.harness.cluster import eventually
from tests.system.members.moving import MovingCluster

pytestmark = pytest.mark.soak
IGNORED = "is ignored, because this member has data"


def put(cluster: MovingCluster, node: int, key: str) -> None:
    with kvorum.client([cluster.endpoint(node)], discover=False, timeout=30) as client:
        client.put(key, "1")


@pytest.mark.parametrize(
    ("voters", "movers", "wiped", "is_updated", "token"),
    [
        (3, [2], [2], False, "shop"),
        (3, [2], [2], True, ""),
        (3, [0, 1, 2], [0, 1, 2], False, ""),
        (5, [0, 1, 2, 3, 4], [0, 3, 4], False, "shop"),
        (5, [0, 1, 2, 3, 4], [0, 3, 4], True, "shop"),
    ],
    ids=str,
)
def test_a_moved_member_does_not_warn_and_replaces_itself(
    tmp_path: Path, voters: int, movers: list[int], wiped: list[int], is_updated: bool, token: str
) -> None:
    """`is_updated`: its --initial-cluster gets the present URLs when it restarts. Nodes 3 and 4 were added."""
    settings = {"auto-join": "true"} | ({"initial-cluster-token": token} if token else {})
    with MovingCluster(tmp_path, voters, settings) as cluster:
        put(cluster, 0, "before")
        lists = {}
        for node in movers:
            cluster.update(node, cluster.new_url(node))
            cluster.stop(node)
            cluster.moved.add(node)
            lists[node] = {"initial-cluster": cluster.initial_cluster(cluster.members)} if is_updated else {}
            cluster.run(node, lists[node])
        cluster.stop(movers[0])
        lists[movers[0]] = lists[movers[-1]]
        cluster.run(movers[0], lists[movers[0]])
        assert [node for node in cluster.members if IGNORED in cluster.log(node)] == []

        for node in wiped:
            before = cluster.await_voters()
            cluster.destroy(node)
            shutil.rmtree(cluster.data_dir(node))
            cluster.run(node, lists[node])
            after = cluster.await_voters()
            assert [url for url in before if before[url] != after[url]] == [cluster.url(node)]
            with kvorum.client([cluster.endpoint(node)], discover=False, timeout=30) as client:
                assert client.get("before")[0] == b"1"


@pytest.mark.parametrize("voters", [3, 5])
def test_all_peer_urls_are_updated_before_any_restart(tmp_path: Path, voters: int) -> None:
    """As in etcd, the cluster keeps serving, so the updates can be taken back, or completed by restarts."""
    with MovingCluster(tmp_path, voters) as cluster, Writer(cluster.endpoints) as writer:
        before = cluster.await_voters()
        for url in (cluster.new_url, cluster.old_url, cluster.new_url):
            for node in cluster.members:
                cluster.update(node, url(node))
            written = len(writer.written)  # 300 more take several election timeouts
            eventually(lambda written=written: len(writer.written) > written + 300)
            for node in cluster.members:
                put(cluster, node, "updated")
        for node in cluster.members:
            cluster.stop(node)
            put(cluster, (node + 1) % voters, "stopped")
            cluster.moved.add(node)
            cluster.run(node)
        assert set(cluster.await_voters().values()) == set(before.values())
        assert len(cluster.hashes()) == 1


def test_a_member_warns_while_its_settings_and_the_member_list_disagree(tmp_path: Path) -> None:
    with MovingCluster(tmp_path) as cluster:
        cluster.update(2, cluster.new_url(2))
        cluster.stop(2)
        cluster.run(2)
        assert (
            f"--initial-advertise-peer-urls {IGNORED}. The member list has it at {cluster.new_url(2)}" in cluster.log(2)
        )


def test_an_empty_member_at_an_unlisted_address_neither_founds_nor_joins(tmp_path: Path) -> None:
    with MovingCluster(tmp_path, settings={"auto-join": "true"}) as cluster:
        before = cluster.await_voters()
        cluster.destroy(2)
        shutil.rmtree(cluster.data_dir(2))
        cluster.moved.add(2)
        for start in (1, 2):
            cluster.run(2, wait=False)
            eventually(lambda start=start: cluster.log(2).count("has no member at the advertised URL") == start)
            cluster.stop(2)
        assert {one.ID for one in cluster.listed(0)} == set(before.values())
        cluster.moved.clear()
        cluster.run(2)
        cluster.await_voters()
