"""A survey tells separate clusters from one cluster that changes, and waiting founders from added members."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import chain, repeat

import pytest

from cluster.config.initial_cluster import cluster_id
from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.diagnosis import problems
from kvorum._shared.overview.quorum import Answer, can_stop
from kvorum._shared.overview.survey import Survey, Surveyor
from kvorum.wire import Method


@dataclass
class Node:
    id: int = 1
    members: dict[int, str] = field(default_factory=lambda: {1: "a1"})
    instance: str = "first"
    cluster: int = 0xC1
    leader: int = 1
    revision: int = 5
    waits: bool = False
    is_grpc: bool = False
    refusals: dict[Method, errors.KvorumError] = field(default_factory=dict)
    unapplied: dict[str, object] = field(default_factory=dict)
    """The attributes that change when a linearizable read makes it catch up."""
    earlier_instances: Iterator[str] = field(default_factory=lambda: iter(()))

    def ask(self, method: Method, request: bytes) -> bytes:
        if method in self.refusals:
            raise self.refusals[method]
        if method is Method.RANGE or (method is Method.MEMBER_LIST and request):
            assert self.leader, "the read would wait until its timeout"
            vars(self).update(self.unapplied)
        header = pb.ResponseHeader(cluster_id=self.cluster, member_id=self.id, revision=self.revision)
        if method is Method.HELLO:
            natives = [pb.Endpoint(member_id=id, native="" if self.is_grpc else at) for id, at in self.members.items()]
            instance = next(self.earlier_instances, self.instance)
            response = pb.HelloResponse(header=header, name=f"n{self.id}", members=natives, instance_id=instance)
        elif method is Method.MEMBER_LIST:
            response = pb.MemberListResponse(header=header)
            for id, at in self.members.items():
                urls = [at] if self.is_grpc else []
                response.members.add(ID=id, name=at and "default", peerURLs=[f"http://p{id}"], clientURLs=urls)
        elif method is Method.STATUS:
            metrics = [pb.Metric(name="kvorum_member_waiting", value=self.waits)]
            response = pb.StatusResponse(header=header, leader=self.leader, metrics=metrics)
        else:
            response = pb.RangeResponse(header=header)
        return response.SerializeToString()


def three(site: str = "a") -> dict[str, Node]:
    members = {id: f"{site}{id}" for id in (1, 2, 3)}
    return {at: Node(id, members, at, cluster_id([1, 2, 3])) for id, at in members.items()}


def surveyor(nodes: dict[str, Node], *endpoints: str) -> Surveyor:
    return Surveyor(lambda at, method, request: nodes[at].ask(method, request), endpoints or nodes)


def survey(nodes: dict[str, Node], *endpoints: str) -> Survey:
    return surveyor(nodes, *endpoints).survey()


def split(found: Survey) -> str:
    assert not found.complete
    assert can_stop(found, 1).answer is Answer.UNKNOWN
    problem = problems(found)[0]
    assert "Separate clusters" in problem.remedy
    return problem.what


def test_nodes_that_differ_only_in_their_instance_are_named_once_each() -> None:
    nodes = {"a1": Node(), "alias": Node(), "b": Node(instance="b"), "c": Node(instance="c")}
    assert "a1, b and c are different nodes, but each is member 1 of cluster c1" in split(survey(nodes))


def test_nodes_without_an_instance_id_differ_by_their_client_urls() -> None:
    nodes = {at: Node(members={1: at}, instance="", is_grpc=True) for at in "ab"}
    assert "a and b are different nodes" in split(survey(nodes))
    assert problems(survey(nodes | {"b": nodes["a"]})) == []


def test_different_members_of_two_clusters_with_equal_ids() -> None:
    assert "b2 and a2 are different nodes" in split(survey(three("a") | three("b"), "a1", "b2"))


@pytest.mark.parametrize(
    ("difference", "text"),
    [
        ({"revision": 4}, "found revision 4 at copy"),
        ({"revision": 9, "leader": 0}, "copy has revision 9"),
        ({"leader": 2}, "a3 and copy serve under different leaders"),
        ({"members": {2: "a2"}}, "lists the members 2, but n1 lists 1 2 3 (at copy and a1)"),
        ({"members": {2: "a2"}, "leader": 0}, "lists the members 2"),
    ],
)
def test_a_copy_that_advertises_the_address_of_the_original(difference: dict, text: str) -> None:
    nodes = three()
    nodes["copy"] = replace(nodes["a2"], instance="copy", **difference)
    assert text in split(survey(nodes, "a1", "copy"))


def test_a_node_that_demands_a_login_is_compared_too() -> None:
    closed = Node(refusals={Method.MEMBER_LIST: errors.Refused("user name is empty")})
    assert problems(survey({"b": closed, "a1": Node()})) == []
    assert "a1 and b are different" in split(survey({"a1": Node(), "b": replace(closed, instance="b")}))
    assert "not a member" in split(survey({"a1": Node(), "b": replace(closed, cluster=0xC2)}))


def test_a_rejected_password_shows_another_cluster_only_if_all_members_accept_it() -> None:
    rejecting = Node(refusals={Method.HELLO: errors.AuthFailed()})
    assert "b rejects a login" in split(survey(three() | {"b": rejecting}))
    assert survey(three() | {"a3": rejecting}).conflicts == []


@pytest.mark.parametrize("old_responses", range(1, 5))
def test_a_restart_between_any_two_responses_is_no_split(old_responses: int) -> None:
    node = Node(earlier_instances=chain(repeat("old", old_responses), ["short-lived"]))
    repeated = surveyor({"a1": node, "alias": node})
    for _ in range(3):
        assert problems(repeated.survey()) == []


@pytest.mark.parametrize("lagging", ["a1", "a2"])
@pytest.mark.parametrize("stale", [{"revision": 2}, {"leader": 3}, {"members": {1: "a1", 2: "a2"}}], ids=str)
def test_a_member_that_catches_up_is_no_split(lagging: str, stale: dict) -> None:
    nodes = three()
    current = {name: getattr(nodes[lagging], name) for name in stale}
    nodes[lagging] = replace(nodes[lagging], unapplied=current, **stale)
    assert problems(survey(nodes)) == []


def test_the_backup_of_a_waiting_member_is_no_split() -> None:
    nodes = three()
    nodes["a3"] = replace(nodes["a3"], revision=10**9, leader=0, waits=True)
    assert survey(nodes).conflicts == []


def test_an_unrelated_node_at_the_advertised_address_does_not_replace_the_one_behind_a_tunnel() -> None:
    found = survey({"tunnel": Node(is_grpc=True), "a1": Node(instance="local", is_grpc=True)}, "tunnel")
    assert problems(found) == []
    assert found.members[0].endpoint == "tunnel"


def waiting(node: Node) -> Node:
    return replace(node, members={1: "", 2: "", 3: "", node.id: f"a{node.id}"}, leader=0, waits=True)


def test_founders_that_wait() -> None:
    nodes = {at: waiting(node) for at, node in three().items()}
    cluster, unknown = problems(survey(nodes, "a1", "a2"))
    assert "(default, n2) wait to bootstrap" in cluster.what
    assert "running and waiting" in unknown.what
    assert "http://p3" in unknown.remedy


def test_a_late_founder_was_not_added() -> None:
    nodes = three()
    nodes["a1"].members[3] = ""
    (problem,) = problems(survey(nodes, "a1"))
    assert "running and waiting" in problem.what


def test_a_waiting_founder_at_the_first_endpoint_does_not_hide_the_running_members() -> None:
    nodes = three()
    nodes["a3"] = waiting(nodes["a3"])
    assert survey(nodes, "a3", "a1").complete
