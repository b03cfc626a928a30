"""What an empty node learns about a running cluster, and the rule that says whether that cluster is its own.

The cluster's ID cannot decide that: the node derives another one from a shorter or a longer --initial-cluster, and a
restore can keep the ID or change it. --initial-cluster-token decides. A cluster is the node's own in these cases:

  - the node expects an existing cluster;
  - the ID of a present or removed member was derived from the node's token. This works with every release;
  - a member reports the node's token. This covers IDs from a restore with another token, or from etcd. Releases up to
    0.5.0 do not report theirs;
  - the node has no token, so it does not claim to begin another cluster, and the cluster has an address from its list.
    Any other caller has probably dialled an outdated DNS record.

Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256
from typing import NamedTuple

from cluster.config.initial_cluster import DEFAULT_TOKEN, member_id
from cluster.config.node import NodeConfig
from cluster.config.urls import without_scheme
from kvorum import etcd_pb2 as pb


class Sighting(NamedTuple):
    """A message of the running member `sender`, or its response to a JOIN request.

    Attributes:
      receiver: the ID that the cluster has for this node's peer address; 0 in a response.
      urls, removed: the peer URLs of the present and of the removed members, separated by commas. They are empty if the
        message has no membership.
      token: the `token_fingerprint` of the sender; empty if the message has none.
    """

    sender: int
    history_id: int
    receiver: int
    urls: Mapping[int, str]
    removed: Mapping[int, str]
    token: bytes = b""


def from_roster(sender: int, history_id: int, receiver: int, roster: pb.Membership, token: bytes = b"") -> Sighting:
    urls = {member.ID: ",".join(member.peerURLs) for member in roster.members}
    removed = {member.ID: ",".join(member.peerURLs) for member in roster.removed}
    return Sighting(sender, history_id, receiver, urls, removed, token)


def token_fingerprint(token: str) -> bytes:
    """Anyone at the peer port can read it, so it differs from the digest that an application must have."""
    return sha256(b"fingerprint " + token.encode()).digest()[:8]


def has_token(config: NodeConfig) -> bool:
    return config.initial_cluster_token not in ("", DEFAULT_TOKEN)


def is_own_cluster(config: NodeConfig, sighting: Sighting) -> bool:
    """Whether the sighting shows that the cluster is this node's. A later one with more details may still show it."""
    expects_cluster = config.joined or config.initial_cluster_state == "existing"
    return expects_cluster or has_own_token(config, sighting)


def has_own_token(config: NodeConfig, sighting: Sighting) -> bool:
    """Like `is_own_cluster`, by the token alone."""
    token = config.initial_cluster_token
    if not config.snapshot_id and sighting.history_id == config.cluster_id:
        return True
    members = {**sighting.removed, **sighting.urls}
    ids = {sighting.sender, sighting.receiver, *members}
    if any(member.id in ids for member in config.members):
        return True
    if not has_token(config):
        return not sighting.receiver or _has_listed_address(config, members)  # it has asked only the listed members
    if sighting.token == token_fingerprint(token):
        return True
    return any(id == member_id(urls.split(","), token) for id, urls in members.items())


def _has_listed_address(config: NodeConfig, members: Mapping[int, str]) -> bool:
    listed = {without_scheme(url) for member in config.members for url in member.peer_urls}
    return any(without_scheme(url) in listed for urls in members.values() for url in urls.split(","))
