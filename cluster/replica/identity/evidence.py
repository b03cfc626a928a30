"""The inputs of the decision whether a member may take part in Raft (decision.py): its settings, and its evidence.

participation.py, lookout.py and auto_join/applicant.py add to the evidence, and none of them clears a finding. Two
kinds of field can still lose information. A peer's newer response replaces its last one, and `clusters` has a limit.
And `connections`, `empty_majority_ticks` and `founder_addresses` are readings of the present.

A member is *admitted* when the decision lets it participate in Raft. It is *provisional* until then, and until its
cluster has begun. A *founder* has its ID from --initial-cluster. An *introduction* tells a peer the ID of the member's
log. A *sighting* is a message that shows a running cluster (cluster/ipc/sighting.py). Pure.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cluster.datadir.contacts import Contact
from cluster.ipc.peer_messages import Verdict
from cluster.ipc.sighting import Sighting

PATIENCE_ELECTIONS: Final = 3
"""How many election timeouts a new cluster waits for missing members, and for the silence of another cluster."""


class Settings(NamedTuple):
    """The inputs of the decision that come from the operator's settings.

    Attributes:
      patience_ticks: how long a majority of empty founders waits for the others.
      silence_ticks: another cluster counts as running for this long after a sighting.
      listen_ticks_min, listen_ticks_max: how long a founder listens for a cluster before it founds one.
      is_founder: the member's ID comes from --initial-cluster, and not from a running cluster.
      expects_cluster: --initial-cluster-state is existing, or --initial-cluster has the member at another address.
      may_found: the member may begin a new cluster. False if it expects one, is provisional and was not restored.
      auto_join: the member has --auto-join and is provisional, so it can apply for a new ID.
    """

    patience_ticks: int
    silence_ticks: int
    listen_ticks_min: int = 0
    listen_ticks_max: int = 0
    is_founder: bool = True
    expects_cluster: bool = False
    may_found: bool = True
    auto_join: bool = False


class Response(NamedTuple):
    """A peer's response to this member's introduction.

    Attributes:
      lost_entry: the index of an entry that this member had according to the peer, and that its log lacks; otherwise 0.
      is_from_unknown_peer: the peer has never been a member according to this member's store.
    """

    verdict: Verdict
    lost_entry: int = 0
    is_from_unknown_peer: bool = False

    @property
    def objects(self) -> bool:
        """Whether the peer has known this member with data that it no longer has."""
        return self.verdict is Verdict.REPLACED or self.lost_entry != 0


@dataclass
class Evidence:
    """What a member knows about itself and about the clusters around it. The defaults are those of a first start."""

    # ---- its own past

    is_empty: bool = True
    """Whether the member has never voted or acknowledged anything with this log.
    A log that was just restored is empty, too."""
    is_admitted: bool = False
    """Whether the member has begun to participate since this process started."""
    is_barred: bool = False
    """Whether the member must never participate under its present ID, because it has found that its cluster already
    runs and cannot admit it with an empty log. Stored in refused.json."""

    # ---- the newest membership that it knows

    peers: list[int] = field(default_factory=list)
    voters: list[int] = field(default_factory=list)
    """The peers that vote; all peers while that is unknown."""
    knows_voters: bool = True
    """Whether the voters are known. False for an added member until a peer has sent it the membership."""
    cluster_exists: bool = False
    """Whether this member was added to a cluster, or knows a membership other than the first one."""

    # ---- its peers

    responses: dict[int, Response] = field(default_factory=dict)
    """Each peer's last response to this member's introduction."""
    was_contacted: bool = False
    """Whether a member with data has sent a message to this member's present ID while this one was provisional. The
    cluster then exists, and must not be founded again. Stored in peers.json."""
    has_heard_of_change: bool = False
    """Whether a message has shown that the cluster has changed its members, and so has been founded."""
    outsider: int | None = None
    """The ID of a member that has sent a message to this member's present ID, but is not among its known peers. That
    shows that the cluster has grown."""

    # ---- clusters that do not know its ID

    clusters: list[Contact] = field(default_factory=list)
    """The running clusters that the member has sighted, also at earlier starts. Stored in contacts.json."""
    displaced_by: Sighting | None = None
    """A sighting which shows that the member's own cluster runs, but has no member with the present
    ID; None without one."""
    other_sighted_at: int | None = None
    """The tick of the last sighting of a cluster that is not known to be the member's own."""
    founder_addresses: set[str] = field(default_factory=set)
    """The peer addresses of this member, and of the other members in --initial-cluster that had responded to its
    introduction by the last tick."""

    # ---- time

    ticks: int = 0
    """How long the member has waited for its admission."""
    empty_majority_ticks: int = 0
    """How long the member has belonged to a majority of empty members without a break."""
    connections: int = 0
    """The number of connections at the peer port."""

    @property
    def silent(self) -> list[int]:
        """The peers that have not responded."""
        return [peer for peer in self.peers if peer not in self.responses]

    @property
    def started(self) -> list[int]:
        """The peers that have responded that their logs are not empty."""
        return [peer for peer, response in self.responses.items() if response.verdict is Verdict.STARTED]

    @property
    def has_objection(self) -> bool:
        return any(response.objects for response in self.responses.values())

    @property
    def has_empty_majority(self) -> bool:
        """Whether all peers that have responded are empty, and are a majority together with this member."""
        is_majority = len(self.responses) + 1 > (len(self.peers) + 1) // 2
        return is_majority and not self.started and not self.has_objection

    def use_members(self, peers: Iterable[int], voters: Collection[int], *, has_changed: bool) -> None:
        """Record the newest membership. `voters` is empty if they are unknown. `has_changed` says that it is not the
        cluster's first membership."""
        self.peers = sorted(peers)
        self.voters = [peer for peer in self.peers if peer in voters or not voters]
        self.knows_voters = bool(voters)
        self.cluster_exists = has_changed or not voters

    def tick(self) -> None:
        """Record that the member has waited for another tick."""
        self.ticks += 1
        self.empty_majority_ticks = self.empty_majority_ticks + 1 if self.has_empty_majority else 0
