"""The members of a cluster, and which endpoint reaches each member.

    endpoints ──Hello──▶ the first that responds ──MemberList──▶ every member, by id
    each member's endpoint ──Hello, MemberList──▶ this member, of this cluster, with the same members?

Hello is kvorum's handshake. Its response has the ids of the cluster and the member, and an *instance id*, which
identifies the running node. An endpoint of the form URL#ID (PIN is the #) means the member with that ID behind the load
balancer at URL. In the code, a node's `ids` are (cluster id, member id).

An address proves nothing. A member may advertise 127.0.0.1, which from another machine leads to that machine's member,
and a restore or a lost disk may put another cluster at a known address. So a member counts as reached only after the
node at its endpoint has reported the member's id and the cluster's id.

Equal ids prove little either, because clusters that were bootstrapped or restored with the same settings share them.
So the member lists are compared, and so are the instance ids of the nodes that claim to be one member. A membership
change or a restart between two responses also causes a difference, so it counts only if further requests confirm it.

Addresses are considered in a fixed order. But while one is slow to respond, those that may be needed next are queried
ahead, so that the timeouts of all silent addresses run at the same time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from hashlib import sha1
from typing import NamedTuple

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.overview.addresses import PIN, addresses, is_etcd, is_grpc
from kvorum._shared.threads import in_background, parallel_map
from kvorum.wire import PROTOCOL, Method

Ask = Callable[[str, Method, bytes], bytes]
"""A function that calls a method at one endpoint, with an encoded request, and returns the encoded response.

It must be thread-safe and have a timeout. It raises KvorumError.
"""

_HELLO = pb.HelloRequest(protocol=PROTOCOL).SerializeToString()
_LINEARIZABLE = pb.MemberListRequest(linearizable=True).SerializeToString()
_RECHECKS_MAX = 3
"""The most times that the member lists are read again while they disagree.

Replacing a member changes the list three times in a row.
"""
_SLOW_SECONDS = 0.25
"""How long an address may take to respond before further addresses are queried ahead."""


class Entry(NamedTuple):
    """A member in the roster. It was reached if it has an endpoint and no error."""

    member: pb.Member
    endpoint: str
    """The member's address. Empty if the member has not published one, and the user has named none."""
    error: str = ""
    """Why the endpoint does not reach the member."""
    misdirected: bool = False
    """Whether a different node responded at the endpoint."""
    disagreement: str = ""
    """How the member's own member list differs from the roster."""
    alternatives: tuple[str, ...] = ()
    """Further addresses of the member, to try if a new connection to `endpoint` reaches another member.

    That can happen behind a load balancer.
    """
    is_founder: bool = False
    """Whether the member is known to be one of the cluster's initial members."""


class Roster(NamedTuple):
    cluster_id: int
    entries: list[Entry]
    outsiders: list[str]
    """A problem description for each endpoint that the user named and whose node is not a member."""
    splits: tuple[str, ...] = ()
    """A problem description for each member ID that several running nodes claim."""


class _Node(NamedTuple):
    """The Hello and MemberList responses of the node at one endpoint."""

    endpoint: str
    hello: pb.HelloResponse
    members: pb.MemberListResponse
    refusal: errors.KvorumError | None = None
    """The error of MemberList, if that has failed and `members` is therefore empty.

    Hello can succeed all the same: etcd's learners do not serve MemberList, and Hello needs no login.
    """

    @property
    def ids(self) -> tuple[int, int]:
        return self.hello.header.cluster_id, self.hello.header.member_id

    @property
    def failure(self) -> errors.KvorumError | None:
        """The error of MemberList, unless the node is a learner of etcd, which never serves it."""
        is_learner = self.refusal and is_etcd(self.hello) and self.refusal.code is errors.Code.FAILED_PRECONDITION
        return None if is_learner else self.refusal

    @property
    def instance(self) -> str:
        """An ID of the running node, which is the same at every address that leads to it. "" if it is unknown.

        etcd has no instance id. For it, this is the name and the client URLs that the node lists for itself.
        """
        if self.hello.instance_id:
            return self.hello.instance_id
        id = self.ids[1]
        if not id or self.members.header.member_id != id:  # a proxy, which may choose a member for each request
            return ""
        return next((" ".join([one.name, *one.clientURLs]) for one in self.members.members if id == one.ID), "")


_Nodes = dict[str, _Node | errors.KvorumError]


class RollCall:
    """Discovers the members of one cluster, and an endpoint for each. It can be used repeatedly.

    Args:
      endpoints: the first that responds determines the cluster. If none of them responds later, the endpoints
        that its members have advertised are used.
      client_urls: try the members' client URLs even if the cluster was reached at a native address.
    """

    def __init__(self, ask: Ask, endpoints: Iterable[str], *, client_urls: bool = False) -> None:
        self._ask = ask
        self._given = list(endpoints)
        self._client_urls = client_urls
        self._reached: dict[int, str] = {}  # the address that has last led to each member
        self._advertised: list[str] = []
        self._cluster_id: int | None = None
        self._visits: dict[str, Future[_Node | errors.KvorumError]] = {}  # of the current roll call, by address

    def take(self) -> Roster:
        """Query the members and return the roster. Raises KvorumError if no member responds."""
        self._visits = {}
        nodes: _Nodes = {}
        self._visit([*self._given, *self._advertised], nodes)
        roster = self._roster(nodes)
        for _ in range(_RECHECKS_MAX):
            is_disputed = roster.outsiders or any(entry.disagreement for entry in roster.entries)
            if not is_disputed or not self._update_member_lists(nodes):
                break
            roster = self._roster(nodes)
        return roster

    def _roster(self, nodes: _Nodes) -> Roster:
        """Build the roster from the responses in `nodes`, and query the addresses that are still needed.

        Takes one node's member list as the reference, and orders each member's addresses: the one that worked last time
        and the user's endpoints are preferred. Then finds the first address that reaches each member, and remembers it
        for the next call. The user's endpoints that lead to no member become `outsiders`.
        """
        via, first = self._first(nodes)
        cluster_id = self._cluster_id = first.ids[0]
        routes = addresses(first.hello, first.members.members, via, client_urls=self._client_urls)
        splits = self._splits(routes, nodes, first)
        for id, address in self._reached.items():
            if id in routes and address in routes[id]:
                routes[id].insert(0, address)
        advertised = {id: route[0] for id, route in routes.items() if route}
        members = {member.ID: member for member in first.members.members}
        outsiders = []
        # In reverse, so that the insertions leave the user's endpoints in their order.
        for endpoint, node in reversed(_responding(self._given, nodes).items()):
            if node.ids[0] == cluster_id and node.ids[1] in members:
                # The advertised address may not work from here. Client URLs come first, because etcdctl prints them.
                route = routes[node.ids[1]]
                place = sum(PIN not in address for address in route) if is_grpc(node.hello) else 0
                route.insert(place, endpoint)
            elif node.ids[0] or not node.failure:  # etcd tells its ids only after a login
                cluster = f"cluster {cluster_id:x} at {via}"
                outsiders.append(f"{endpoint} is {_described(node)}, which is not a member of {cluster}")
        entries = self._reach(members, routes, nodes, first)
        self._reached |= {one.member.ID: one.endpoint for one in entries if one.endpoint and not one.error}
        self._advertised = [self._reached.get(id, address) for id, address in advertised.items()]
        outsiders.reverse()
        # If all members accept the login, an endpoint that rejects it cannot be one of them.
        if all(entry.endpoint and not entry.error for entry in entries):
            rejecting = [one for one in self._given if isinstance(nodes[_address(one)], errors.AuthFailed)]
            outsiders += [
                f"{one} rejects a login that all members of cluster {cluster_id:x} accept" for one in rejecting
            ]
        # The cluster's ID is a hash of its initial members. If it still matches, the present members are those.
        if cluster_id == _initial_cluster_id(members):
            entries = [entry._replace(is_founder=True) for entry in entries]
        return Roster(cluster_id, entries, outsiders, splits)

    def _splits(self, routes: dict[int, list[str]], nodes: _Nodes, first: _Node) -> tuple[str, ...]:
        """A problem description for each member ID that several running nodes claim.

        `first` is the node whose member list the roster follows, and `routes` has the addresses that it knows for each
        member. The nodes at the user's endpoints are compared with each other. If `first` knows such a node's member
        under other addresses, the nodes there are queried and compared too. Other advertised addresses are ignored: if
        the user connects through a tunnel, they may lead to an unrelated node with the same default ids.
        """
        endpoints = list(self._given)
        for node in _responding(self._given, nodes).values():
            if node.ids[0] == first.ids[0] and _is_listed_elsewhere(node, first):
                endpoints += [address for address in routes.get(node.ids[1], []) if PIN not in address]
        self._visit(endpoints, nodes)
        found = []
        for id in routes:
            ids = first.ids[0], id
            claimants = {at: node for at, node in _responding(endpoints, nodes).items() if node.ids == ids}
            if twins := self._twins(claimants):
                listed = f"{', '.join(twins[:-1])} and {twins[-1]}"
                found.append(f"{listed} are different nodes, but each is member {id:x} of cluster {ids[0]:x}")
        return tuple(found)

    def _twins(self, claimants: dict[str, _Node]) -> list[str]:
        """One endpoint for each different running node among `claimants`, which claim to be the same member.

        Empty unless at least two of them respond a second time, which rules out a restart of one node.
        """
        instances: dict[str, str] = {}
        for endpoint, node in claimants.items():
            if node.instance:
                instances.setdefault(node.instance, endpoint)
        if len(instances) < 2:
            return []
        again = dict(zip(map(_address, instances.values()), parallel_map(self._node, instances.values()), strict=True))
        responding = _responding(instances.values(), again)
        confirmed = [endpoint for endpoint, node in responding.items() if node.instance == claimants[endpoint].instance]
        return confirmed if len(confirmed) > 1 else []

    def _update_member_lists(self, nodes: _Nodes) -> bool:
        """Replace the member lists of this cluster's nodes by current ones. Returns whether one has changed."""
        own = [node for node in _responding(nodes, nodes).values() if node.ids[0] == self._cluster_id]
        updated = parallel_map(self._updated, own)
        nodes.update({_address(node.endpoint): node for node in updated})
        return list(map(_member_ids, own)) != list(map(_member_ids, updated))

    def _updated(self, node: _Node) -> _Node:
        """The node with a current member list. Unchanged if it does not respond, or another node does."""
        try:
            status = pb.StatusResponse.FromString(self._ask(node.endpoint, Method.STATUS, b""))
            request = _LINEARIZABLE if status.leader and not status.isLearner else b""  # otherwise it would only wait
            members = self._ask(node.endpoint, Method.MEMBER_LIST, request)
            hello = pb.HelloResponse.FromString(self._ask(node.endpoint, Method.HELLO, _HELLO))
        except errors.KvorumError:
            return node  # the difference stands, and is reported
        if (hello.header.cluster_id, hello.header.member_id) != node.ids:
            return node
        return _Node(node.endpoint, hello, pb.MemberListResponse.FromString(members))

    def _reach(
        self, members: dict[int, pb.Member], routes: dict[int, list[str]], nodes: _Nodes, first: _Node
    ) -> list[Entry]:
        """Try each member's addresses in `routes` in order, and return an Entry for each member.

        The entry has the first address that leads to the member. If none does, it has the first address and its error.
        Consumes `routes`.
        """
        entries = {id: Entry(member, "") for id, member in members.items()}
        given = _responding(self._given, nodes).values()
        # The first running node that the user has named for each member. Other addresses must lead to it.
        instances = {node.ids: node.instance for node in reversed(given) if node.instance and not node.failure}
        while trying := {id: route.pop(0) for id, route in routes.items() if route}:
            self._visit(trying.values(), nodes)
            for id, address in trying.items():
                entry = _entry(members[id], address, nodes, first, instances.get((first.ids[0], id), ""))
                if not entry.error:
                    entries[id] = entry._replace(alternatives=tuple(routes.pop(id)))
                elif not entries[id].endpoint:
                    entries[id] = entry
        return list(entries.values())

    def _visit(self, endpoints: Iterable[str], nodes: _Nodes) -> None:
        """Query these endpoints concurrently and add the results to `nodes`."""
        new = {address: self._begin(endpoint) for endpoint in endpoints if (address := _address(endpoint)) not in nodes}
        while wait(new.values(), _SLOW_SECONDS).not_done:
            for endpoint in self._fallbacks():
                self._begin(endpoint)
        nodes.update({address: visit.result() for address, visit in new.items()})

    def _begin(self, endpoint: str) -> Future[_Node | errors.KvorumError]:
        """The query of this endpoint. It begins now, unless it has begun earlier in this roll call."""
        address = _address(endpoint)
        if address not in self._visits:
            self._visits[address] = in_background(self._node, endpoint)
        return self._visits[address]

    def _fallbacks(self) -> list[str]:
        """The addresses of the members that have not responded yet, according to the first node that has."""
        results = [visit.result() for visit in self._visits.values() if visit.done()]
        found = [one for one in results if isinstance(one, _Node) and self._cluster_id in (None, one.ids[0])]
        first = next((one for one in found if one.refusal is None), None)
        if first is None:
            return []
        reached = {one.ids for one in found}
        routes = addresses(first.hello, first.members.members, _address(first.endpoint), client_urls=self._client_urls)
        return [address for id, route in routes.items() if (first.ids[0], id) not in reached for address in route]

    def _node(self, endpoint: str) -> _Node | errors.KvorumError:
        try:
            hello = pb.HelloResponse.FromString(self._ask(endpoint, Method.HELLO, _HELLO))
        except errors.KvorumError as error:
            return error
        try:
            members = self._ask(endpoint, Method.MEMBER_LIST, b"")  # not linearizable: it needs no leader
        except errors.KvorumError as error:
            return _Node(endpoint, hello, pb.MemberListResponse(), error)
        return _Node(endpoint, hello, pb.MemberListResponse.FromString(members))

    def _first(self, nodes: _Nodes) -> tuple[str, _Node]:
        """The address and the node whose member list the roster follows. Raises the last error if there is none.

        That is the first node of this cluster that has returned a list, unless a node at one of the user's endpoints
        lists the same members and knows more of their names.
        """
        failure: Exception = ValueError("no endpoint is given")
        for address, node in nodes.items():
            if isinstance(node, errors.KvorumError):
                failure = node
            elif node.refusal is not None:
                failure = node.refusal
            elif self._cluster_id in (None, node.ids[0]):
                # A member that waits for its admission knows no address but its own.
                given = _responding(self._given, nodes).values()
                alike = [one for one in given if one.ids[0] == node.ids[0] and _member_ids(one) == _member_ids(node)]
                best = max([node, *alike], key=lambda one: sum(bool(member.name) for member in one.members.members))
                return _address(best.endpoint), best
            else:
                failure = errors.Unreachable(f"{address} is {_described(node)}")
        raise failure


def _entry(member: pb.Member, endpoint: str, nodes: _Nodes, first: _Node, instance: str) -> Entry:
    """The member's entry, from the response at `endpoint`.

    `instance` is the instance ID of the node that the user has named as this member, or "".
    """
    node = nodes[_address(endpoint)]
    if isinstance(node, errors.KvorumError):
        return Entry(member, endpoint, node.text)
    if node.failure:
        return Entry(member, endpoint, node.failure.text)
    if node.ids != (first.ids[0], member.ID) or instance not in ("", node.instance):
        return Entry(member, endpoint, f"its endpoint {_address(endpoint)} leads to {_described(node)}", True)
    if not member.name:  # only the member itself knows a name that it has not published yet
        member = pb.Member(ID=member.ID, name=node.hello.name, peerURLs=member.peerURLs, isLearner=member.isLearner)
    own = _member_ids(node)
    expected = _member_ids(first)
    if own != expected and node.refusal is None:
        lists = f"lists the members {own}, but {first.hello.name or 'another node'} lists {expected}"
        return Entry(member, endpoint, disagreement=f"{lists} (at {_address(endpoint)} and {_address(first.endpoint)})")
    return Entry(member, endpoint)


def _responding(endpoints: Iterable[str], nodes: _Nodes) -> dict[str, _Node]:
    return {endpoint: node for endpoint in endpoints if isinstance(node := nodes[_address(endpoint)], _Node)}


def _is_listed_elsewhere(node: _Node, first: _Node) -> bool:
    """Whether `node` and `first` know different addresses for the member that `node` claims to be."""
    id = node.ids[1]
    natives = {one.native for each in (node, first) for one in each.hello.members if one.member_id == id}
    urls = {",".join(one.clientURLs) for each in (node, first) for one in each.members.members if id == one.ID}
    return len(natives - {""}) > 1 or len(urls - {""}) > 1


def _initial_cluster_id(member_ids: Iterable[int]) -> int:
    """The ID of a cluster that begins with these members, by etcd's rule."""
    digest = sha1(b"".join(id.to_bytes(8, "big") for id in sorted(member_ids)), usedforsecurity=False).digest()
    return int.from_bytes(digest[:8], "big")


def _member_ids(node: _Node) -> str:
    return " ".join(sorted(f"{member.ID:x}" for member in node.members.members))


def _described(node: _Node) -> str:
    cluster_id, member_id = node.ids
    return f"member {member_id:x} ({node.hello.name}) of cluster {cluster_id:x}"


def _address(endpoint: str) -> str:
    return endpoint.removeprefix("tcp://")
