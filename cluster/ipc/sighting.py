"""What an empty node learns about a running cluster, and the rule that says whether that cluster is its own.

The cluster's ID cannot decide that: the node derives another one from a shorter or a longer --initial-cluster, and a
restore can keep the ID or change it. A cluster's identity is the set of tokens with which its members have run, and the
members send it with their membership (cluster/replica/identity/cluster_tokens.py):

    OWN        the cluster has the node's --initial-cluster-token
    FOREIGN    it has named all of its tokens, and the node's is not among them
    UNKNOWN    any other cluster, which may be the node's own

A node without a token does not claim to begin another cluster, so every cluster at a listed address is its own. Members
of 0.6.0 or earlier send no identity, so for them the token is inferred from the IDs, where that is possible. Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from hashlib import sha256
from typing import NamedTuple

from cluster.config.initial_cluster import DEFAULT_TOKEN, cluster_id, member_id
from cluster.config.node import NodeConfig
from cluster.config.urls import without_scheme
from kvorum import etcd_pb2 as pb


class Relation(IntEnum):
    """Whether a running cluster is this node's own. If the sightings of one cluster disagree, the highest value counts.
    The numbers are stored."""

    UNKNOWN = 0
    FOREIGN = 1
    OWN = 2


class Sighting(NamedTuple):
    """A message of the running member `sender`, or its response to a JOIN request. Tokens are given as hashes.

    Attributes:
      history_id: the cluster's ID, combined with the ID of the snapshot from which it was restored, if any.
      receiver: the ID that the cluster has for this node's peer address; 0 if the node has asked a listed member.
      urls, removed: the peer URLs of the present and of the removed members, separated by commas. They are empty if the
        message has no membership.
      token: the sender's --initial-cluster-token; empty if the message has none.
      cluster_tokens: all tokens with which the cluster's members have run; empty if the message has none.
      is_first_membership: no member has been added, removed or moved.
      has_begun: False if the sender may be a founder that waits for the first election, and so has no data.
    """

    sender: int
    history_id: int
    receiver: int
    urls: Mapping[int, str]
    removed: Mapping[int, str]
    token: str = ""
    cluster_tokens: tuple[str, ...] = ()
    is_first_membership: bool = False
    has_begun: bool = True


def from_roster(sender: int, history_id: int, receiver: int, roster: pb.Membership, token: bytes = b"") -> Sighting:
    urls = {member.ID: ",".join(member.peerURLs) for member in roster.members}
    removed = {member.ID: ",".join(member.peerURLs) for member in roster.removed}
    is_first = bool(urls) and not roster.proposer and not removed
    tokens = tuple(roster.tokens.split())
    return Sighting(sender, history_id, receiver, urls, removed, token.hex(), tokens, is_first, not roster.is_founding)


def token_fingerprint(token: str) -> bytes:
    """A short hash that identifies a cluster token. Anyone at the peer port can read it. So it differs from the hash by
    which a node with --auto-join proves that it knows the token (`token_digest`)."""
    return sha256(b"fingerprint " + token.encode()).digest()[:8]


def own_token(config: NodeConfig) -> str:
    """The fingerprint of the node's cluster token, in hex, as a sighting has it."""
    return token_fingerprint(config.initial_cluster_token).hex()


def has_token(config: NodeConfig) -> bool:
    return config.initial_cluster_token not in ("", DEFAULT_TOKEN)


def is_own_cluster(config: NodeConfig, sighting: Sighting) -> bool:
    """Whether the node may join the sighted cluster.
    If not, a later sighting with more details may still show that it may."""
    expects_cluster = config.joined or config.initial_cluster_state == "existing"
    return expects_cluster or relation(config, sighting) is Relation.OWN


def relation(config: NodeConfig, sighting: Sighting) -> Relation:
    """The relation of the sighted cluster to this node. The first evidence that is available decides: an ID that the
    node derives from its settings; the addresses, if the node has no token; the tokens that the cluster has sent; or
    else the token that its members' IDs imply."""
    if _has_listed_id(config, sighting):
        return Relation.OWN
    if not has_token(config):
        return _by_address(config, sighting)
    if own_token(config) in (sighting.token, *sighting.cluster_tokens):
        return Relation.OWN
    if sighting.cluster_tokens:
        return Relation.FOREIGN
    return _inferred(config, sighting)


def confirms_token(config: NodeConfig, sighting: Sighting) -> bool:
    """Whether the sighting proves that the cluster has the node's token, which may be the default one. This is stricter
    than the relation OWN, for which a node without a token needs only a matching address."""
    return _has_listed_id(config, sighting) or (has_token(config) and relation(config, sighting) is Relation.OWN)


def has_listed_address(config: NodeConfig, sighting: Sighting) -> bool:
    """Whether a present or removed member has an address of the node's --initial-cluster."""
    listed = {without_scheme(url) for member in config.members for url in member.peer_urls}
    members = {**sighting.removed, **sighting.urls}
    return any(without_scheme(url) in listed for urls in members.values() for url in urls.split(","))


def _has_listed_id(config: NodeConfig, sighting: Sighting) -> bool:
    """Whether the sighting has a cluster ID or a member ID that the node derives from its --initial-cluster and token.
    That needs no membership, so even the header of a heartbeat can show it."""
    if not config.snapshot_id and sighting.history_id == config.cluster_id:
        return True
    ids = {sighting.sender, sighting.receiver, *sighting.urls, *sighting.removed}
    return any(member.id in ids for member in config.members)


def _by_address(config: NodeConfig, sighting: Sighting) -> Relation:
    """The relation of a cluster to a node without a token, judged by the addresses in --initial-cluster.

    The cluster is the node's own if it responded at a listed address, or has a member at one. Otherwise its message,
    addressed to its member `sighting.receiver`, has reached this node through an address that is not known to be
    listed. That address may be an alias of this node, or an outdated DNS record, so the relation is UNKNOWN. It is
    FOREIGN if `sighting.receiver` is also the sender: that member runs elsewhere, so the record is outdated.
    """
    if not sighting.receiver or has_listed_address(config, sighting):
        return Relation.OWN
    return Relation.FOREIGN if sighting.sender == sighting.receiver else Relation.UNKNOWN


def _inferred(config: NodeConfig, sighting: Sighting) -> Relation:
    """The relation of a cluster that has sent no tokens, inferred from its members' IDs.

    A founder's ID derives from its URL and the token. If no ID derives from this node's token, that proves nothing
    after a move or a restore.
    """
    members = {**sighting.removed, **sighting.urls}
    if any(id == member_id(urls.split(","), config.initial_cluster_token) for id, urls in members.items()):
        return Relation.OWN
    is_as_founded = sighting.is_first_membership and sighting.history_id == cluster_id(list(members))
    return Relation.FOREIGN if is_as_founded else Relation.UNKNOWN
