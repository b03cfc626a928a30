"""Joining a running cluster (--initial-cluster-state existing, with an empty data directory).

    new node ── JOIN request ──▶ peer port of each member in --initial-cluster, until one responds
             ◀── the cluster's id, and all members with their ids and peer URLs

The node adopts the id that MemberAdd assigned to its peer URLs. As in etcd, --initial-cluster must name exactly the
members that the cluster has, by the same URLs or by ones that resolve to the same addresses.
A difference indicates a mistake, perhaps the wrong cluster, and is reported.

A cluster's *snapshot ID* identifies the snapshot from which its members were restored, and is 0 if they started empty.
`presence_seconds` is how long a starting node waits for members that may be down.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from google.protobuf.message import DecodeError

from cluster.config.initial_cluster import Member, Unresolved, same_addresses
from cluster.config.node import NodeConfig
from cluster.config.urls import peer_address
from cluster.ipc import sockets
from cluster.ipc.peer_protocol import HEAD, JOIN, JOIN_REQUEST, VERSION
from cluster.ipc.sighting import Relation, Sighting, from_roster, is_own_cluster, relation
from kvorum import etcd_pb2 as pb
from native.poller import Dealer, Poller

TIMEOUT_SECONDS = 10.0
MISMATCH_SECONDS = 3.0
"""How long the member list must differ from --initial-cluster before that is an error, because a member may not have
applied this node's MemberAdd yet. If the election timeout is longer, it is used instead."""
RETRY_SECONDS = 0.2
POLL_MS = 20
ADDRESSES_MAX = 60
"""Maximum number of addresses that are queried at once. Their sockets must fit into a Poller."""


class CannotJoin(Exception):
    """The error for settings that don't match the cluster."""


class NoResponse(Exception):
    """The error if no member of the cluster responds, or the name of one does not resolve.
    A later attempt may succeed."""


class JoinResponse(NamedTuple):
    cluster_id: int
    snapshot_id: int
    roster: pb.Membership
    sender: int = 0
    token: bytes = b""

    @property
    def sighting(self) -> Sighting:
        return from_roster(self.sender, self.cluster_id ^ self.snapshot_id, 0, self.roster, self.token)


def join(config: NodeConfig) -> NodeConfig:
    """Query the cluster, and return the configuration with the ids that it has assigned.

    Raises NoResponse if no member responds in time. A member list that differs from --initial-cluster may be outdated,
    so the query goes on for MISMATCH_SECONDS, or an election timeout if that is longer. The last difference is then
    raised: as CannotJoin, or as NoResponse if a name did not resolve.
    """
    others = _peer_addresses(config)
    if not others:
        raise CannotJoin("--initial-cluster-state existing: --initial-cluster must name the cluster's members, too")
    difference: CannotJoin | NoResponse | None = None
    deadline = time.monotonic() + max(TIMEOUT_SECONDS, config.election_ms / 1000)
    for response in _responses(others, config):
        if response is not None:
            try:
                return _joined(config, response)
            except (CannotJoin, NoResponse) as mismatch:
                if difference is None:
                    deadline = time.monotonic() + max(MISMATCH_SECONDS, config.election_ms / 1000)
                difference = mismatch
        if time.monotonic() > deadline:
            break
    raise difference or NoResponse(
        f"no member of the cluster responds at {', '.join(others)}. Start them, or correct --initial-cluster. "
        "If the cluster has never run, start all of its members with --initial-cluster-state new"
    )


def is_running(cluster_id: int, addresses: Sequence[str], config: NodeConfig) -> bool:
    """Whether a member of the cluster `cluster_id` responds at one of these addresses. Blocks for up to the peer
    network's `presence_seconds`."""
    deadline = time.monotonic() + config.peer_network.presence_seconds
    for response in _responses(addresses, config):
        if response is not None and response.cluster_id == cluster_id:
            return True
        if time.monotonic() > deadline:
            break
    return False


def running_cluster(config: NodeConfig) -> JoinResponse | None:
    """Ask the other members in --initial-cluster, and return the first response that shows this node's own cluster
    running. None if there is none within the peer network's `presence_seconds`. A member responds only
    after it has bootstrapped."""
    if not config.peers:
        return None
    deadline = time.monotonic() + config.peer_network.presence_seconds
    for response in _responses(_peer_addresses(config), config):
        if response is not None and is_own_cluster(config, response.sighting):
            return response
        if time.monotonic() > deadline:
            break
    return None


def lists_members(config: NodeConfig, response: JoinResponse) -> bool:
    """Whether --initial-cluster names exactly the members in `response`, as `join` requires. A name that does not
    resolve yet counts as a match."""
    try:
        _joined(config, response)
    except CannotJoin:
        return False
    except NoResponse:  # a name may resolve later
        return True
    return True


def rosters(config: NodeConfig, addresses: Sequence[str]) -> Iterator[tuple[int, pb.Membership]]:
    """Ask these addresses for their membership, and yield (member ID, membership) for each response that has this
    node's cluster ID and snapshot ID. The iteration ends when each address has responded or refused the connection, or
    after the peer network's `presence_seconds`."""
    poller = Poller()
    deadline = time.monotonic() + config.peer_network.presence_seconds
    dealers = [_dealer(address, config) for address in addresses[:ADDRESSES_MAX]]
    pending = {poller.add(dealer._replace(notify_closed_port=True)) for dealer in dealers}
    try:
        while pending and time.monotonic() < deadline:
            poller.wait(sum(1 << socket for socket in pending), POLL_MS)
            for socket in list(pending):
                messages, _ = poller.take(socket)
                if not messages and not poller.closed_ports(socket):
                    poller.send(socket, JOIN_REQUEST)  # fails while it is not connected
                    continue
                pending.remove(socket)
                poller.remove(socket)
                response = parse_response(messages[0]) if messages else None
                if response and (response.cluster_id, response.snapshot_id) == (config.cluster_id, config.snapshot_id):
                    yield response.sender, response.roster
    finally:
        for socket in pending:
            poller.remove(socket)


def restore_conflict(config: NodeConfig) -> str:
    """The error message if the peers of this restored member have formed a cluster without it; otherwise "".

    Blocks until a peer responds, which a peer does only after it has bootstrapped. Members of the cluster that is
    being replaced are ignored.
    """
    responses = filter(None, _responses(_peer_addresses(config), config))
    response = next(response for response in responses if not _is_replaced(config, response))
    members = response.sighting.urls
    # A restore from an archive keeps the cluster's ID whatever the list, and changes the snapshot ID instead.
    is_other_restore = response.snapshot_id != config.snapshot_id
    has_other_list = is_other_restore and members.keys() != {member.id for member in config.members}
    if response.cluster_id == config.cluster_id and config.member_id in members and not has_other_list:
        return ""
    return (
        f"this member was restored into cluster {config.cluster_id:x}, but its peers form cluster "
        f"{response.cluster_id:x} ({', '.join(members.values())}) without it. Restore all members again, with the same "
        "--initial-cluster"
    )


def _is_replaced(config: NodeConfig, response: JoinResponse) -> bool:
    """Whether the response is from the cluster that this member's restore replaces.

    That cluster has another --initial-cluster-token, or it has this member's cluster ID but was not restored from the
    same backup. The upper half of a snapshot ID names the backup (kvorum/_shared/backup/layout.py).
    """
    if relation(config, response.sighting) is not Relation.OWN:
        return True
    return response.cluster_id == config.cluster_id and response.snapshot_id >> 32 != config.snapshot_id >> 32


class RestoreCheck:
    """Checks in a background thread whether the peers of a member that was restored from a snapshot have formed a
    cluster without it. `begin` starts the check, at most once. `conflict` is "" until it has found that, and then the
    error message."""

    def __init__(self, config: NodeConfig) -> None:
        self._config = config
        self._begun = config.joined or not config.peers or not config.snapshot_id  # then no conflict is possible
        self.conflict = ""

    def begin(self) -> None:
        if not self._begun:
            self._begun = True
            threading.Thread(target=self._run, daemon=True).start()

    def _run(self) -> None:
        self.conflict = restore_conflict(self._config)


def _peer_addresses(config: NodeConfig) -> list[str]:
    """The addresses of the other members. All first addresses come before the alternative ones."""
    ranked = [(rank, address) for member in config.peers for rank, address in enumerate(member.addresses)]
    return [address for _, address in sorted(ranked)]


def _match(config: NodeConfig, members: Mapping[int, set[str]]) -> dict[int, Member]:
    """Match each of the cluster's `members` (addresses by ID) to its entry in --initial-cluster, and return the entries
    by ID. Addresses match if they are equal, or resolve to the same ones. If the two lists differ, raises CannotJoin,
    or NoResponse if a name did not resolve."""
    # Match equal addresses first, so that only the remaining entries need their names resolved.
    unmatched = {frozenset(entry.addresses): entry for entry in config.members}
    matched = {id: unmatched.pop(frozenset(urls)) for id, urls in members.items() if frozenset(urls) in unmatched}
    differences = []
    for id in sorted(members.keys() - matched.keys()):
        for addresses, entry in list(unmatched.items()):
            try:
                if same_addresses(entry.addresses, sorted(members[id])):
                    matched[id] = unmatched.pop(addresses)
                    break
            except Unresolved as error:
                differences.append(str(error))
    if not unmatched and len(matched) == len(members):
        return matched
    missing = sorted(",".join(sorted(members[id])) for id in members.keys() - matched.keys())
    unknown = sorted(",".join(entry.addresses) for entry in unmatched.values())
    refusal = NoResponse if differences else CannotJoin  # a name may resolve later
    differences += [f"{address} is missing in --initial-cluster" for address in missing]
    differences += [f"{address} is no member of the cluster (add it with `member add`)" for address in unknown]
    raise refusal(f"--initial-cluster doesn't match the cluster's members: {'; '.join(dict.fromkeys(differences))}")


def _joined(config: NodeConfig, response: JoinResponse) -> NodeConfig:
    """The configuration with the ids that the cluster in `response` has assigned. Raises CannotJoin or NoResponse if
    --initial-cluster does not match its members."""
    members = {member.ID: set(map(peer_address, member.peerURLs)) for member in response.roster.members}
    matched = _match(config, members)
    named = tuple(sorted(Member.at(id, entry.name, members[id]) for id, entry in matched.items()))
    own = next(member.id for member in named if member.name == config.name)
    # If the membership has never changed, this node was not added: it is one of the first members, and starts late.
    # Otherwise it has joined, and learns the voters from a change of the membership.
    # Only a membership that a change has produced has a `proposer`.
    joined = bool(response.roster.proposer or response.roster.removed)
    return config._replace(
        cluster_id=response.cluster_id, member_id=own, members=named, joined=joined, snapshot_id=response.snapshot_id
    )


def _dealer(address: str, config: NodeConfig) -> Dealer:
    return sockets.peer_request_socket(address, config.peer_tls, config.peer_network)


def _responses(addresses: Sequence[str], config: NodeConfig) -> Iterator[JoinResponse | None]:
    """Query these members repeatedly. Yields their responses, and None after each round."""
    poller = Poller()
    refusals = sockets.Refusals()
    address_of = {poller.add(_dealer(address, config)): address for address in addresses[:ADDRESSES_MAX]}
    mask = sum(1 << socket for socket in address_of)
    while True:
        for socket, address in address_of.items():
            if reason := poller.refusal(socket):
                refusals.log_reason(f"no connection to the member at {address}: {reason}")
        next_round = time.monotonic() + RETRY_SECONDS
        unasked = list(address_of)
        while (left := next_round - time.monotonic()) > 0:
            unasked = [socket for socket in unasked if poller.send(socket, JOIN_REQUEST)]  # an error: not connected yet
            ready = poller.wait(mask, POLL_MS if unasked else int(left * 1000) + 1)
            for socket in address_of:
                more = bool(ready >> socket & 1)
                while more:
                    messages, more = poller.take(socket)
                    yield from filter(None, map(parse_response, messages))
        yield None


def parse_response(frames: Sequence[bytes]) -> JoinResponse | None:
    """Parse a JOIN response; None if it is malformed."""
    data = frames[0]
    if len(data) <= HEAD.size or HEAD.unpack_from(data)[:2] != (VERSION, JOIN):
        return None
    _, _, cluster_id, sender, snapshot_id = HEAD.unpack_from(data)
    token = frames[1] if len(frames) > 1 else b""
    try:
        return JoinResponse(cluster_id, snapshot_id, pb.Membership.FromString(data[HEAD.size :]), sender, token)
    except DecodeError:
        return None
