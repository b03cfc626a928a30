"""The members of a cluster, and which endpoint reaches each member.

    endpoints ──Hello──▶ the first that responds ──MemberList──▶ every member, by id
    each member's endpoint ──Hello, MemberList──▶ this member, of this cluster, with the same members?

An address proves nothing. A member may advertise 127.0.0.1, which from another machine leads to that machine's member,
and a restore or a lost disk may put another cluster at a known address. So a member counts as reached only after the
node at its endpoint has reported the member's id and the cluster's id. The member lists are compared as well, because
two clusters that were bootstrapped with the same settings have the same ids.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.overview.addresses import PIN, addresses, is_etcd, is_grpc
from kvorum.wire import PROTOCOL, Method

Ask = Callable[[str, Method, bytes], bytes]
"""Calls a method at one endpoint and returns the encoded response. Must be thread-safe and have a timeout. Raises
KvorumError."""

_HELLO = pb.HelloRequest(protocol=PROTOCOL).SerializeToString()


class Entry(NamedTuple):
    """A member. It was reached if it has an endpoint and no error."""

    member: pb.Member
    endpoint: str
    """Empty if the member has never started."""
    error: str = ""
    """Why the endpoint does not reach the member."""
    misdirected: bool = False
    """Whether a different node responded at the endpoint."""
    disagreement: str = ""
    """How the member's own member list differs from the roster."""
    alternatives: tuple[str, ...] = ()
    """The addresses to try if a new connection to the endpoint leads elsewhere, as behind a balancer."""


class Roster(NamedTuple):
    cluster_id: int
    entries: list[Entry]
    outsiders: list[str]
    """A sentence for each endpoint that the user named and whose node is not a member."""


class _Node(NamedTuple):
    """The Hello and MemberList responses of the node at one endpoint."""

    hello: pb.HelloResponse
    members: pb.MemberListResponse
    refusal: errors.KvorumError | None = None
    """Why `members` is empty: etcd's learners do not serve MemberList."""

    @property
    def ids(self) -> tuple[int, int]:
        return self.hello.header.cluster_id, self.hello.header.member_id


_Nodes = dict[str, _Node | errors.KvorumError]


class RollCall:
    """Discovers the members of one cluster. It can be used repeatedly.

    Args:
      endpoints: the first that responds determines the cluster. If none of them responds later, the endpoints
        that its members have advertised are used.
      client_urls: see addresses().
    """

    def __init__(self, ask: Ask, endpoints: Iterable[str], *, client_urls: bool = False) -> None:
        self._ask, self._given, self._client_urls = ask, list(endpoints), client_urls
        self._reached: dict[int, str] = {}  # the address that has last led to each member
        self._advertised: list[str] = []
        self._cluster_id: int | None = None

    def take(self) -> Roster:
        """Query the members and return the roster. Raises KvorumError if no member responds."""
        nodes: _Nodes = {}
        self._visit([*self._given, *self._advertised], nodes)
        via, first = self._first(nodes)
        cluster_id = self._cluster_id = first.ids[0]
        routes = addresses(first.hello, first.members.members, via, client_urls=self._client_urls)
        for id, address in self._reached.items():
            if id in routes and address in routes[id]:
                routes[id].insert(0, address)
        advertised = {id: route[0] for id, route in routes.items() if route}
        members = {member.ID: member for member in first.members.members}
        outsiders = []
        for endpoint in reversed(self._given):
            node = nodes[_address(endpoint)]
            if isinstance(node, errors.KvorumError):
                continue
            if node.ids[0] == cluster_id and node.ids[1] in members:
                # The advertised address may not work from here. Client URLs come first, because etcdctl prints them.
                route = routes[node.ids[1]]
                place = sum(PIN not in address for address in route) if is_grpc(node.hello) else 0
                route.insert(place, endpoint)
            else:
                outsiders.append(f"{endpoint} is {_described(node)}, which is not a member of cluster {cluster_id:x}")
        entries = self._reach(members, routes, nodes, first)
        self._reached |= {one.member.ID: one.endpoint for one in entries if one.endpoint and not one.error}
        self._advertised = [self._reached.get(id, address) for id, address in advertised.items()]
        return Roster(cluster_id, entries, outsiders[::-1])

    def _reach(
        self, members: dict[int, pb.Member], routes: dict[int, list[str]], nodes: _Nodes, first: _Node
    ) -> list[Entry]:
        """Try each member's addresses in turn. If none works, its entry has the failure of the first."""
        entries = {id: Entry(member, "") for id, member in members.items()}
        while trying := {id: route.pop(0) for id, route in routes.items() if route}:
            self._visit(trying.values(), nodes)
            for id, address in trying.items():
                entry = _entry(members[id], address, nodes, first)
                if not entry.error:
                    entries[id] = entry._replace(alternatives=tuple(routes.pop(id)))
                elif not entries[id].endpoint:
                    entries[id] = entry
        return list(entries.values())

    def _visit(self, endpoints: Iterable[str], nodes: _Nodes) -> None:
        """Query these endpoints concurrently and add the results to `nodes`."""
        new = {address: endpoint for endpoint in endpoints if (address := _address(endpoint)) not in nodes}
        with ThreadPoolExecutor(max(len(new), 1)) as pool:
            nodes.update(zip(new, pool.map(self._node, new.values()), strict=True))

    def _node(self, endpoint: str) -> _Node | errors.KvorumError:
        try:
            hello = pb.HelloResponse.FromString(self._ask(endpoint, Method.HELLO, _HELLO))
        except errors.KvorumError as error:
            return error
        try:
            members = self._ask(endpoint, Method.MEMBER_LIST, b"")  # not linearizable: it needs no leader
        except errors.KvorumError as error:
            is_learner = is_etcd(hello) and error.code is errors.Code.FAILED_PRECONDITION
            return _Node(hello, pb.MemberListResponse(), error) if is_learner else error
        return _Node(hello, pb.MemberListResponse.FromString(members))

    def _first(self, nodes: _Nodes) -> tuple[str, _Node]:
        failure: Exception = ValueError("no endpoint is given")
        for address, node in nodes.items():
            if isinstance(node, errors.KvorumError):
                failure = node
            elif node.refusal is not None:
                failure = node.refusal
            elif self._cluster_id in (None, node.ids[0]):
                return address, node
            else:
                failure = errors.Unreachable(f"{address} is {_described(node)}")
        raise failure


def _entry(member: pb.Member, endpoint: str, nodes: _Nodes, first: _Node) -> Entry:
    node = nodes[_address(endpoint)]
    if isinstance(node, errors.KvorumError):
        return Entry(member, endpoint, node.text)
    if node.ids != (first.ids[0], member.ID):
        return Entry(member, endpoint, f"its endpoint {_address(endpoint)} leads to {_described(node)}", True)
    own, expected = _member_ids(node), _member_ids(first)
    if own != expected and node.refusal is None:
        return Entry(member, endpoint, disagreement=f"lists the members {own}, but {first.hello.name} lists {expected}")
    return Entry(member, endpoint)


def _member_ids(node: _Node) -> str:
    return " ".join(sorted(f"{member.ID:x}" for member in node.members.members))


def _described(node: _Node) -> str:
    cluster_id, member_id = node.ids
    return f"member {member_id:x} ({node.hello.name}) of cluster {cluster_id:x}"


def _address(endpoint: str) -> str:
    return endpoint.removeprefix("tcp://")
