"""The identity of this member's cluster: the fingerprints of the tokens with which its members have run.

A *token* is an --initial-cluster-token, and a *founder* is a member with which the cluster began.

Most clusters have one token. There are more if a restore or an added member had another one, and any of them may be in
the settings of a machine that loses its disk. Members append the set to the membership that they send, and each keeps
the union in DATA-DIR/tokens.json. So it reaches members that join, also those that joined with an earlier release.

An empty node takes a set without its token as proof of a foreign cluster (cluster/ipc/sighting.py). A member therefore
sends none until it has a founder's token. Losing the file is harmless for the same reason.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from cluster.config.node import NodeConfig
from cluster.datadir import files, member_file, ownership, records
from cluster.datadir.unusable import UnusableDataDir
from cluster.ipc.sighting import own_token
from cluster.runtime import log
from kvorum import etcd_pb2 as pb
from storage.log.configuration import decode

TOKENS_MAX: Final = 64
"""The limit on a cluster's tokens. A member that knows of more sends none, and so claims no identity."""


class ClusterTokens:
    """The token fingerprints of this member's cluster, as far as it knows them.

    Args:
      own: the token of this member's settings.
      known: the tokens known so far. Unless it is empty, it must include a founder's.
      record: stores a new set.
    """

    def __init__(self, own: str, known: Iterable[str], record: Callable[[list[str]], None]) -> None:
        self._own = own
        self._record = record
        self._tokens: set[str] = set()
        self.field = b""
        """The tokens as an encoded protobuf field, to be appended to an encoded membership."""
        self._add(set(known))

    def learn(self, data: bytes) -> bytes:
        """Add the tokens in a peer's encoded membership to the known ones, and store the set if it has grown. Returns
        the membership without the tokens. Raises UnusableDataDir."""
        # A peer that sends exactly the known tokens needs no decoding.
        if self.field and data.endswith(self.field):
            return data.removesuffix(self.field)
        text = pb.Membership.FromString(decode(data, joins=True)[1]).tokens
        if self._add(set(text.split())):
            self._record(sorted(self._tokens))
        return data.removesuffix(_encode(text))

    def _add(self, tokens: set[str]) -> bool:
        """Add these tokens and this member's own, unless all of them are known. Returns whether the set has changed."""
        if tokens <= self._tokens or len(self._tokens) > TOKENS_MAX:
            return False
        self._tokens |= {self._own, *tokens}
        self.field = _encode(" ".join(sorted(self._tokens))) if len(self._tokens) <= TOKENS_MAX else b""
        return True


def load(node: NodeConfig) -> ClusterTokens:
    """Load the cluster's tokens that tokens.json records for this member. The member's own token is added if the
    cluster is known to have been founded with it. Raises UnusableDataDir."""
    owner = f"{node.history_id:x}/{node.member_id:x}"  # 0.6.0 leaves the file behind when it discards a member

    def decode_own(content: dict[str, Any]) -> list[str]:
        return [str(token) for token in content.get(owner, ())]

    def record(tokens: list[str]) -> None:
        records.write(node.data_dir, files.TOKENS, {owner: tokens})

    try:
        known = records.read(node.data_dir, files.TOKENS, decode_own) or []
    except UnusableDataDir as unusable:
        log.warn(f"{unusable}. The other members will send the cluster's tokens again")
        known = []
    if _has_founders_token(node):
        known.append(own_token(node))
    return ClusterTokens(own_token(node), known, record)


def _has_founders_token(node: NodeConfig) -> bool:
    """Whether the cluster is known to have been founded with the node's token: the member was restored from a snapshot,
    or its ID derives from the token. A member that has got its ID from the running cluster may have any token, even if
    it is a founder that started late."""
    identity = member_file.read(node.data_dir, files.MEMBER)
    is_restored = identity is not None and identity.adopted is not None
    return is_restored or ownership.derives_id(ownership.own_entry(node), node.initial_cluster_token)


def _encode(text: str) -> bytes:
    return pb.Membership(tokens=text).SerializeToString()
