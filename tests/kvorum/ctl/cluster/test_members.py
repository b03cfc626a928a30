"""The commands about a whole cluster account for every member by its id."""

from __future__ import annotations

import pytest

from kvorum import etcd_pb2 as pb
from kvorum.ctl.cluster import targets, top
from kvorum.wire import PROTOCOL, Method, Record
from tests.kvorum.fake import CLUSTER, Answer, Store
from tests.support.ctl import Start, ctl

COMMANDS = [
    "endpoint health --cluster",
    "endpoint status --cluster",
    "endpoint hashkv --cluster",
    "defrag --cluster",
    "check health",
    "top --once",
]
each_command = pytest.mark.parametrize("command", COMMANDS)


class Node:
    """A fake member. `members` has the advertised endpoint of each member that it knows, "" if it has never started."""

    def __init__(self, start: Start, id: int, members: dict[int, str], cluster: int = CLUSTER) -> None:
        self.members, self.methods = members, list[int]()
        self._id, self._header = id, pb.ResponseHeader(cluster_id=cluster, member_id=id)
        self._store = Store()
        self.fake = start(self._handle)
        self.fake.hello = self._hello
        self.address = members[id] = self.fake.address

    def _hello(self, _: Record) -> Answer:
        endpoints = [pb.Endpoint(member_id=id, native=address) for id, address in self.members.items() if address]
        hello = pb.HelloResponse(header=self._header, protocol=PROTOCOL, name=f"n{self._id}", members=endpoints)
        hello.instance_id = self.address
        return hello.SerializeToString()

    def _handle(self, record: Record) -> Answer:
        self.methods.append(record.method)
        if record.method == Method.MEMBER_LIST:
            members = [pb.Member(ID=id, name=f"n{id}" if address else "") for id, address in self.members.items()]
            return pb.MemberListResponse(header=self._header, members=members).SerializeToString()
        if record.method == Method.STATUS:
            return pb.StatusResponse(header=self._header, leader=1, raftTerm=2).SerializeToString()
        return self._store(record)


@pytest.fixture
def nodes(start: Start, monkeypatch: pytest.MonkeyPatch) -> list[Node]:
    monkeypatch.setattr(targets, "STARTING_SECONDS", 0.0)
    monkeypatch.setattr(top, "ONCE_SECONDS", 0.0)
    monkeypatch.setattr(top, "ANSWER_SECONDS_MAX", 30.0)
    members: dict[int, str] = {}
    return [Node(start, id, members) for id in (1, 2, 3)]


def run(command: str, *nodes: Node) -> tuple[int, str]:
    """The exit code, and all output with each run of white space as one space."""
    endpoints = ",".join(node.address for node in nodes)
    code, out, err = ctl(f"--endpoints={endpoints}", "--command-timeout=30s", *command.split())
    return code, " ".join((out + err).decode().split())


@each_command
def test_a_complete_cluster_passes(nodes: list[Node], command: str) -> None:
    assert run(command, nodes[0])[0] == 0
    assert all(set(node.methods) - {Method.MEMBER_LIST} for node in nodes)


@each_command
def test_an_endpoint_that_leads_to_another_member_does_not_count(nodes: list[Node], command: str) -> None:
    """As when each machine's member advertises 127.0.0.1."""
    nodes[0].members[3] = nodes[0].address
    code, text = run(command, nodes[0])
    assert (code, "leads to member 1 (n1) of cluster c1" in text) == (1, True), text
    assert nodes[0].methods.count(Method.DEFRAGMENT) <= 1


@each_command
def test_a_member_is_reached_at_an_endpoint_that_the_user_names(nodes: list[Node], command: str) -> None:
    nodes[0].members[3] = nodes[0].address
    assert run(command, nodes[0], nodes[2])[0] == 0


@each_command
def test_a_member_that_has_never_started_is_missing(nodes: list[Node], command: str) -> None:
    nodes[0].members[3] = ""
    code, text = run(command, nodes[0])
    assert (code, "has never started" in text) == (1, True), text


@each_command
def test_a_node_of_another_cluster_is_not_taken_for_the_member(nodes: list[Node], start: Start, command: str) -> None:
    other = Node(start, 3, nodes[0].members, cluster=0xC2)
    code, text = run(command, nodes[0])
    assert (code, "leads to member 3 (n3) of cluster c2" in text) == (1, True), text
    assert set(other.methods) <= {Method.MEMBER_LIST}


@each_command
@pytest.mark.parametrize("cluster", [CLUSTER, 0xC2])
def test_a_named_endpoint_outside_the_cluster_fails(
    nodes: list[Node], start: Start, command: str, cluster: int
) -> None:
    code, text = run(command, nodes[0], Node(start, 4, {}, cluster))
    assert (code, "which is not a member of cluster c1" in text) == (1, True), text


@each_command
def test_a_second_cluster_with_the_same_ids_is_noticed(nodes: list[Node], command: str) -> None:
    """As when the founder of a cluster has lost its disk."""
    nodes[0].members = {1: nodes[0].address}
    code, text = run(command, nodes[1])
    assert (code, "lists the members 1, but n2 lists 1 2 3" in text) == (1, True), text


@each_command
def test_a_clone_of_a_member_is_noticed(nodes: list[Node], start: Start, command: str) -> None:
    clone = Node(start, 3, dict(nodes[0].members))
    code, text = run(command, *nodes, clone)
    assert (code, "are different nodes, but each is member 3" in text) == (1, True), text


def test_a_member_that_is_just_starting_is_waited_for(nodes: list[Node], monkeypatch: pytest.MonkeyPatch) -> None:
    nodes[0].members[3] = ""
    monkeypatch.setattr(targets, "STARTING_SECONDS", 60.0)
    monkeypatch.setattr(targets.time, "sleep", lambda _: nodes[0].members.update({3: nodes[2].address}))
    assert run("endpoint status --cluster", nodes[0])[0] == 0
