"""Members come and go: MemberAdd, Remove, Update and Promote with real processes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import kvorum
from cluster.cli import local
from cluster.runtime.exits import Exit
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.wire import Method
from tests.system.harness.changing_cluster import ChangingCluster, Writer
from tests.system.harness.cluster import Cluster, eventually


@pytest.mark.soak(except_for=["3"])
@pytest.mark.parametrize("nodes", [3, 5])
def test_a_cluster_grows_and_shrinks_under_load(tmp_path: Path, nodes: int) -> None:
    """From one member to `nodes` and back. The members that are removed are the old ones, the leader among them."""
    last = nodes - 1
    with ChangingCluster(tmp_path, nodes=nodes) as cluster, Writer(cluster.endpoints) as writer:
        for node in range(1, nodes):
            cluster.join(node)
        assert len(cluster.hashes()) == 1
        for node in range(last):
            cluster.remove(node)
        before = len(writer.written)
        eventually(lambda: len(writer.written) > before + 10, what="the last member takes writes")
        with kvorum.client([cluster.endpoint(last)], discover=False) as client:
            found = [metadata.key.decode() for _, metadata in client.get_prefix("key/")]
        assert found[: len(writer.written[:before])] == writer.written[:before]
        name = cluster.places[last].name
        eventually(
            lambda: [member.name for member in cluster.listed(last)] == [name], what="its name, which it publishes"
        )


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[ChangingCluster]:
    """Node 0, and node 1 as a learner."""
    with ChangingCluster(tmp_path, nodes=4) as cluster:
        cluster.join(1, learner=True)
        yield cluster


def test_a_learner_gets_everything_and_counts_for_nothing(pair: ChangingCluster) -> None:
    with kvorum.client([pair.endpoint(0)], discover=False) as client:
        client.put("a", "1")
        with kvorum.client([pair.endpoint(1)], discover=False) as learner:
            assert learner.get("a")[0] == b"1"
            assert learner.status_response().isLearner
            pair.destroy(1)
            client.put("a", "2")  # a voter that is down would be half of the cluster
    with pytest.raises(errors.TooManyLearners):
        pair.request(0, Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[pair.url(2)], isLearner=True))
    pair.start(1)  # its directory knows the rest
    id = pair.id(1)
    pair.ask(Method.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=id))
    with pytest.raises(errors.MemberNotLearner):
        pair.request(0, Method.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=id))
    eventually(lambda: not pair.request(1, Method.STATUS, pb.StatusRequest()).isLearner)  # type: ignore[attr-defined]


def test_a_wrong_initial_cluster_is_refused_with_the_difference(pair: ChangingCluster) -> None:
    pair.begin(2, wait=False, members=[0, 2])
    assert pair.wait(2) == Exit.USAGE
    log = pair.log(2)
    assert f"{pair.places[1].url(local.STEP_PEER)} is missing in --initial-cluster" in log
    assert f"{pair.places[2].url(local.STEP_PEER)} is no member of the cluster" in log


@pytest.mark.soak
def test_an_added_member_that_is_started_as_new_is_told_what_to_do(pair: ChangingCluster) -> None:
    """--initial-cluster-state existing was forgotten. The directory that this has made is no obstacle afterwards."""
    pair.ask(Method.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=pair.id(1)))
    pair.ask(Method.MEMBER_ADD, pb.MemberAddRequest(peerURLs=[pair.url(2)]))
    pair.begin(2, state="new", wait=False, members=[0, 1, 2])
    assert pair.wait(2) == Exit.USAGE
    assert "start with --initial-cluster-state existing" in pair.log(2)
    pair.begin(2, members=[0, 1, 2])


@pytest.mark.soak
def test_a_removed_member_that_comes_back_is_told_so_and_harms_nobody(pair: ChangingCluster) -> None:
    """It was down when it was removed, so its own store doesn't know."""
    id = pair.id(1)
    pair.ask(Method.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=id))
    pair.join(2)
    pair.destroy(1)
    pair.members.remove(1)
    pair.ask(Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=id))
    pair.start(1, wait=False)
    assert pair.wait(1) == Exit.REMOVED
    assert "permanently removed" in pair.log(1)
    with pytest.raises(errors.MemberNotFound):
        pair.request(0, Method.MEMBER_REMOVE, pb.MemberRemoveRequest(ID=id))


def test_a_member_moves_to_another_address(pair: ChangingCluster) -> None:
    """MemberUpdate, and the same data directory at the new URL."""
    id = pair.id(1)
    pair.destroy(1)
    moved = pair.url(3)
    pair.ask(Method.MEMBER_UPDATE, pb.MemberUpdateRequest(ID=id, peerURLs=[moved]))
    settings = {"listen-peer-urls": moved, "initial-advertise-peer-urls": moved, "initial-cluster": f"node2={moved}"}
    pair.start(1, settings=settings)
    with kvorum.client([pair.endpoint(1)], discover=False) as client:
        client.put("a", "1")
    assert [[*member.peerURLs] for member in pair.listed(1) if id == member.ID] == [[moved]]


def test_the_last_survivor_goes_on_alone(pair: ChangingCluster) -> None:
    """--force-new-cluster. The flag may stay: the second start with it changes nothing."""
    pair.ask(Method.MEMBER_PROMOTE, pb.MemberPromoteRequest(ID=pair.id(1)))
    pair.join(2)
    with kvorum.client([pair.endpoint(2)], discover=False) as client:
        client.put("a", "1")
    pair.destroy(2)
    pair.start(2, settings={"force-new-cluster": "true"}, wait=False)
    assert pair.wait(2) == Exit.USAGE, "the others still run"
    for node in (0, 1):
        pair.destroy(node)
    pair.members = [2]
    for _ in range(2):
        pair.start(2, settings={"force-new-cluster": "true"})
        eventually(lambda: [member.name for member in pair.listed(2)] == ["node3"], what="its name, which it publishes")
        with kvorum.client([pair.endpoint(2)], discover=False) as client:
            assert client.get("a")[0] == b"1"
            client.put("b", "2")
        pair.destroy(2)
    pair.start(2)
    pair.start(0, wait=False)  # with its old data
    assert pair.wait(0) == Exit.REMOVED
    pair.join(3)
    assert len(pair.hashes()) == 1


@pytest.mark.soak
def test_the_member_with_the_highest_priority_leads(tmp_path: Path) -> None:
    with Cluster(tmp_path, settings={"leader-priority": "5"}) as cluster:
        follower = (cluster.leader() + 1) % 3
        cluster.stop(follower)
        cluster.start(follower, settings={"leader-priority": "6"})
        eventually(lambda: cluster.leader() == follower, what="the transfer")


class NamedCluster(Cluster):
    """Its members know each other by host names."""

    def start(self, node: int, *, wait: bool = True, settings: dict[str, str] | None = None, **more: str) -> None:
        urls = {place.name: f"http://localhost:{place.port + local.STEP_PEER}" for place in self.places}
        named = {
            "initial-advertise-peer-urls": urls[self.places[node].name],
            "initial-cluster": ",".join(f"{name}={url}" for name, url in urls.items()),
        }
        super().start(node, wait=wait, settings={**named, **(settings or {})}, **more)


@pytest.mark.soak
def test_members_find_each_other_by_name(tmp_path: Path) -> None:
    """--initial-cluster n1=http://HOST:PORT, as in Kubernetes and with Docker."""
    with NamedCluster(tmp_path) as cluster, kvorum.client(cluster.endpoints, timeout=30) as client:
        client.put("a", "1")
        assert cluster.stop(0) == 0
        client.put("a", "2")
        cluster.start(0)
        with kvorum.client(cluster.endpoint(0), discover=False, timeout=30) as restarted:
            assert restarted.get("a")[0] == b"2"
            assert all(url.startswith("http://localhost:") for one in restarted.members for url in one.peer_urls)
