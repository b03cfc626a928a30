"""Exchanges the membership with the peers, and keeps the connections in step with it.

    apply ──the store's membership──▶ ┐         ┌─▶ the connections, the metrics, and the parts that follow the members
    peers ──their newest one────────▶ ┴─ Peers ─┴─▶ peers and joining nodes: the newest one; a removed member: a notice

cluster/replica/peers.py keeps the memberships. In the code, `base` is the index of a membership's log entry, and `data`
is that entry's data. A membership of another *history*, a cluster with the same ID but a different log, is never
adopted (cluster/replica/identity/divergence.py). Changes are proposed in cluster/replica/identity/member_changes.py.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.raft.core import Raft
from cluster.replica.identity.cluster_tokens import ClusterTokens
from cluster.replica.identity.divergence import is_foreign, proves_lost_log
from cluster.replica.identity.member_changes import MemberChanges
from cluster.replica.identity.participation import Participation
from cluster.replica.identity.refusals import already_bootstrapped
from cluster.replica.identity.second_cluster import SecondCluster
from cluster.replica.links.interface import Link
from cluster.replica.peers import Peers, read_membership
from cluster.runtime.log import RateLimited
from cluster.runtime.metrics import RaftMetrics
from kvorum import etcd_pb2 as pb


class MemberExchange:
    """Adopts the memberships of the store and the peers, and prepares the one to send. With `members_unknown`, the
    store's membership may be outdated, so a peer's is not checked against it."""

    def __init__(
        self,
        core: Raft,
        link: Link,
        metrics: RaftMetrics,
        *,
        peers: Peers,
        participation: Participation,
        changes: MemberChanges,
        second_cluster: SecondCluster,
        tokens: ClusterTokens | None,
        record_members: Callable[[dict[int, str]], None] | None,
        implausible: RateLimited,
        members_unknown: bool,
    ) -> None:
        self._core = core
        self._link = link
        self._metrics = metrics
        self._peers = peers
        self._participation = participation
        self._changes = changes
        self._second_cluster = second_cluster
        self._tokens = tokens
        self._record_members = record_members
        self._implausible = implausible
        self._members_unknown = members_unknown

    def on_applied(self, base: int, data: bytes) -> None:
        """Record the membership that this member's store has applied, and connect to its members."""
        self._peers.applied(base, data)
        self._use_members()

    def membership_to_send(self) -> bytes:
        data = self._peers.newest.data
        if not self._participation.has_begun:
            data += pb.Membership(is_founding=True).SerializeToString()
        return data if self._tokens is None else data + self._tokens.field

    def on_members(self, sender: int, base: int, data: bytes) -> None:
        """Adopt the membership that a peer has sent, if it is newer and of this member's history. Raises LogLost if it
        proves that this member has lost a log."""
        core = self._core
        peers = self._peers
        # The sender has appended the fingerprints of its cluster's tokens (cluster_tokens.py).
        if self._tokens is not None:
            data = self._tokens.learn(data)
        if base > 0:  # not the initial membership
            self._participation.on_sign_of_change()
        applicant = self._participation.applicant
        # An empty member with --auto-join whose ID comes from --initial-cluster may have to apply for a new ID.
        if applicant is not None and self._participation.settings.is_founder:
            applicant.on_membership(read_membership(base, data))  # not adopted: only the first members can admit it
            return
        if base == peers.newest.base and data == peers.newest.data:
            return
        received = read_membership(base, data)
        if self._members_unknown or not is_foreign(core, peers.store, received):
            if peers.learn(received):
                self._use_members()
        elif proves_lost_log(core, peers.store, received):
            evidence = f"member {sender:x} has it in a cluster with members that this log has never had"
            raise already_bootstrapped(core.id, evidence, has_served=self._participation.participates)
        else:
            self._implausible.warn(f"ignored member {sender:x}: its membership of entry {base} is of another history")

    def notify_removed(self, member: int) -> None:
        """Tell a removed member of its removal, and first whether --force-new-cluster was the cause. Nothing is sent if
        this member's store lacks the newest membership, or this member was removed itself.

        Only a voter confirms the removal, because the removed member then exits. Candidates ask no learner, so the
        removed member may be the only one that can tell them of the commit.
        """
        peers = self._peers
        if peers.up_to_date and not peers.was_removed:
            if member in peers.newest.forced_ms:
                self._link.send_forced_out(member, self._second_cluster.on_lost_member(peers, member))
            if self._core.id in peers.newest.voters:
                self._link.send_removed(member, peers.newest.base)

    def _use_members(self) -> None:
        """Pass the currently known members on to the decision whether this member may participate, the metrics, the
        connections, the check for this member's removal, and the record for the next start."""
        peers = self._peers
        self._participation.on_members_changed()
        self._metrics.keep(peers.urls)
        self._link.connect(peers.urls, peers.removed)
        self._changes.changed()
        if self._record_members is not None and peers.newest.base > 0:  # member.json has the first membership
            self._record_members(peers.newest.urls)
