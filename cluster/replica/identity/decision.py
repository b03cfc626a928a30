"""Decides whether a member founds a cluster, joins one, waits or refuses to run.

Raft relies on every member to remember its votes and acknowledgements. A member that has lost its disk doesn't.
Example: members 1 and 2 of three hold a committed entry. Member 2 loses its disk and comes back, and member 1 is down.
With the vote of 2, member 3 becomes the leader without the entry. And a founder that has lost its disk could begin a
second cluster. So an empty member participates only when the evidence shows that this log is its first one.

An *empty* member has never voted or acknowledged anything with its present log. A *founder* is a member whose ID comes
from --initial-cluster, and not from a running cluster. An *introduction* is the message in which a member tells a peer
the ID of its log. A peer *objects* if it has recorded another log for that member (the response REPLACED), or an entry
that the member has lost. A *sighting* is evidence of a running cluster, such as a message that was meant for another
cluster or member.

**Joining never admits a member that has lost a log.** Each log has a random ID, which a peer records before it responds
to an introduction. An empty member joins once more than half of the other voters have recorded its log. Two such sets
have a peer in common, which has recorded the first log and responds to the second with REPLACED. Learners and removed
members do not count, but their objections do. The rule also lets a member start for the first time long after the
others. If the cluster works without it, more than half of its peers are running. If the cluster does not, the member
waits, because a peer that is down may have recorded an earlier log.

**Founding needs a majority of empty members, and no sign of a running cluster.** A bare majority first waits for the
others. Each of its members has been recorded by half of its peers, so it cannot join again if it loses its log.

**One loss cannot be detected:** a majority is empty, and all members with data stay silent for longer than that wait.
This looks like a new cluster. To make it rarer, a member introduces itself until every peer has responded, and stops if
one that its store does not know objects. With --auto-join a founder takes no silent peer for empty, so all listed
members must have lost their data.

**An old copy** of a log has the same ID as the log. But members exchange the durable indexes of their stores, and a
response includes the last one that the peer has received. This detects a copy that is older than the last flush of the
store, provided that one peer's raft process has been running since.

A crash between any two steps is harmless. The ID of a log is durable before it is sent, and a repeated introduction
gets the same response. If a recorded member loses its log before it has voted or acknowledged anything, it is refused,
although admitting it would be safe.

tests/replica/identity/test_decision.py tries every combination of the inputs. Pure.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

from cluster.config.urls import without_scheme
from cluster.ipc.peer_messages import Verdict
from cluster.ipc.sighting import Relation, Sighting
from cluster.replica.identity.evidence import Evidence, Settings

LISTEN_SECONDS: Final = 0.7
"""How long an empty founder listens for a running cluster at least: a peer's longest reconnect interval
(cluster/ipc/sockets.py), plus the time to connect."""


class Action(Enum):
    CONTINUE = auto()
    """Participate with the log that the member has."""
    JOIN = auto()
    """Participate with an empty log in a cluster that has begun."""
    FOUND = auto()
    """Participate in the first election of a new cluster."""
    WAIT = auto()
    """Gather more evidence."""
    APPLY = auto()
    """Ask the cluster for a new ID (auto_join/)."""
    REFUSE = auto()
    """Exit with an error instead of participating."""


class Reason(Enum):
    """The reason for a decision.
    The texts for the operator are in refusals.py, lookout.py and auto_join/applicant.py."""

    PARTICIPATED = "it has participated with this log"
    RECORDED = "enough peers have recorded this log as its first"
    NOBODY_HAS_DATA = "enough founders are empty, and no cluster has appeared"

    TOO_FEW_RESPONSES = "a peer that has not responded may know an earlier log"
    EXPECTS_CLUSTER = "--initial-cluster-state is existing"
    CLUSTER_EXISTS = "its cluster has changed its members, so it has been founded"
    CONTACTED = "a member with data has contacted it"
    OWN_CLUSTER = "it has sighted its own cluster"
    UNKNOWN_CLUSTER = "it has sighted a cluster that may be its own"
    OTHER_CLUSTER = "another cluster still runs"
    LISTENING = "a cluster may not have reached it yet"

    BARRED = "it has found that it cannot keep its ID"
    OTHER_LOG = "a peer knows another log of it"
    OLD_COPY = "a peer knows that it had more entries"
    DISPLACED = "its cluster has no member with its ID"
    HAS_GROWN = "it lists only itself, but another member has it in its cluster"


class Decision(NamedTuple):
    action: Action
    reason: Reason
    witness: int = 0
    """The member whose message has caused a refusal."""


def decide(evidence: Evidence, settings: Settings) -> Decision:
    """What the member does now. The first rule that applies wins."""
    # With --auto-join, a member that cannot keep its ID applies for a new one, instead of refusing to run.
    if settings.auto_join and not evidence.is_admitted:
        if needs_new_id(evidence, settings):
            return Decision(Action.APPLY, Reason.BARRED if evidence.is_barred else Reason.EXPECTS_CLUSTER)
        if evidence.has_objection:
            return Decision(Action.APPLY, Reason.OTHER_LOG)
        if evidence.displaced_by is not None:
            return Decision(Action.APPLY, Reason.DISPLACED)
    elif (refusal := _refusal(evidence)) is not None:
        return refusal
    if evidence.is_admitted or not evidence.is_empty:
        return Decision(Action.CONTINUE, Reason.PARTICIPATED)
    if evidence.started:  # the peers that have responded that they have data
        return _join(evidence, settings)
    return _found(evidence, settings)


def needs_new_id(evidence: Evidence, settings: Settings) -> bool:
    """Whether a member with --auto-join can never participate under its present ID, whatever evidence follows.

    That is so if it has found that its cluster runs and cannot admit it with an empty log (`is_barred`). It is also so
    if it has derived the ID from --initial-cluster, although it is told to join an existing cluster.
    """
    return settings.auto_join and (evidence.is_barred or (settings.is_founder and settings.expects_cluster))


def campaigns_first(decision: Decision, evidence: Evidence, own: int) -> bool:
    """Whether member `own` campaigns at once. A new cluster has no leader to wait for, so the founder with the lowest
    ID does."""
    return decision.action is Action.FOUND and all(peer > own for peer in evidence.responses)


def _refusal(evidence: Evidence) -> Decision | None:
    """The decision to refuse, if the evidence proves that the member has lost data; otherwise None.

    There is one exception. A member that has data keeps running if a peer that its store lists knows another log of it,
    because stopping would not bring the lost log back.
    """
    for peer, response in evidence.responses.items():
        if response.verdict is Verdict.REPLACED:
            if evidence.is_empty or response.is_from_unknown_peer:
                return Decision(Action.REFUSE, Reason.OTHER_LOG, peer)
        elif response.lost_entry:
            return Decision(Action.REFUSE, Reason.OLD_COPY, peer)
    if not evidence.is_empty:
        return None
    if evidence.displaced_by is not None:
        return Decision(Action.REFUSE, Reason.DISPLACED, evidence.displaced_by.sender)
    if evidence.outsider is not None and not evidence.peers and not evidence.cluster_exists:
        return Decision(Action.REFUSE, Reason.HAS_GROWN, evidence.outsider)
    return None


# ---- some peer has data


def _join(evidence: Evidence, settings: Settings) -> Decision:
    """The decision of an empty member that has found a peer with data: join once enough peers have recorded its log,
    and wait until then. For a founder with --auto-join, every peer must have responded, unless more than half of the
    peers have responded that they have data."""
    if _counts_on_no_silent_peer(settings):
        is_recorded = not evidence.silent or len(evidence.started) > len(evidence.peers) // 2
    else:
        is_recorded = _is_recorded_by_enough_voters(evidence)
    return Decision(Action.JOIN, Reason.RECORDED) if is_recorded else _wait(Reason.TOO_FEW_RESPONSES)


def _counts_on_no_silent_peer(settings: Settings) -> bool:
    """Whether the member must assume that a peer which has not responded has data. That holds for a founder with
    --auto-join, where wiping a member is routine, so an empty majority is no sign of a new cluster."""
    return settings.auto_join and settings.is_founder


def _is_recorded_by_enough_voters(evidence: Evidence) -> bool:
    """Whether more than half of the other voters have responded, or all peers while the voters are unknown."""
    responded = len([voter for voter in evidence.voters if voter in evidence.responses])
    if evidence.knows_voters:
        return responded > len(evidence.voters) // 2
    return 0 < responded == len(evidence.voters)


# ---- no peer that has responded has data


def _found(evidence: Evidence, settings: Settings) -> Decision:
    """The decision of an empty member none of whose responding peers has data: found a cluster, or wait for the first
    reason that forbids it."""
    if not settings.may_found:
        return _wait(Reason.EXPECTS_CLUSTER)
    if evidence.cluster_exists or evidence.has_heard_of_change:
        return _wait(Reason.CLUSTER_EXISTS)
    obstacle = cluster_in_the_way(evidence, settings)
    if obstacle is not None:
        return _wait(obstacle)
    # Each peer that has responded explains one connection at the peer port. Any other may be a running cluster's.
    unexplained = evidence.connections - (len(evidence.peers) - len(evidence.silent))
    if not has_listened(settings, evidence.ticks, unexplained):
        return _wait(Reason.LISTENING)
    if not _has_enough_founders(evidence, settings):
        return _wait(Reason.TOO_FEW_RESPONSES)
    return Decision(Action.FOUND, Reason.NOBODY_HAS_DATA)


def _has_enough_founders(evidence: Evidence, settings: Settings) -> bool:
    """Whether enough empty peers have responded to found a cluster. With --auto-join, all must have. Otherwise more
    than half of the other voters suffice, and so does a bare majority of all members that has waited for
    `patience_ticks`."""
    if _counts_on_no_silent_peer(settings):
        return not evidence.silent
    has_waited = evidence.has_empty_majority and evidence.empty_majority_ticks >= settings.patience_ticks
    return not evidence.peers or has_waited or _is_recorded_by_enough_voters(evidence)


def cluster_in_the_way(evidence: Evidence, settings: Settings) -> Reason | None:
    """Why a running cluster keeps this member from founding one; None if there is no such cluster. Only a foreign
    cluster ceases to be an obstacle when it falls silent."""
    if evidence.was_contacted:
        return Reason.CONTACTED
    if any(cluster.relation is Relation.OWN for cluster in evidence.clusters):
        return Reason.OWN_CLUSTER
    if doubts(evidence):
        return Reason.UNKNOWN_CLUSTER
    sighted_at = evidence.other_sighted_at
    if sighted_at is not None and evidence.ticks - sighted_at < settings.silence_ticks:
        return Reason.OTHER_CLUSTER
    return None


def doubts(evidence: Evidence) -> list[Sighting]:
    """The sighted clusters that may or may not be this member's own, and so keep it from founding one.

    A cluster is left out once this member and the other founders occupy the addresses of all its members, because it
    must be gone then. So a new cluster can replace an old one, of any release, one host at a time.
    """
    unknown = [cluster.sighting for cluster in evidence.clusters if cluster.relation is Relation.UNKNOWN]
    return [sighting for sighting in unknown if not _is_replaced(sighting, evidence.founder_addresses)]


def _is_replaced(sighting: Sighting, founder_addresses: set[str]) -> bool:
    for urls in sighting.urls.values():
        if founder_addresses.isdisjoint([without_scheme(url) for url in urls.split(",")]):
            return False
    return bool(sighting.urls)


def has_listened(settings: Settings, ticks: int, unexplained: int) -> bool:
    """Whether a cluster that knows this member's address would have sent it a message after `ticks`.

    A cluster may have grown, so that a wiped founder lists none of its members. But they redial its address within
    LISTEN_SECONDS, and then send a message every few ticks, also without a leader. So the member listens for that long,
    and then for as long as its peer port has `unexplained` connections. The upper limit keeps a port scanner or a load
    balancer's probe from delaying a new cluster forever.
    """
    return ticks >= settings.listen_ticks_min and (unexplained <= 0 or ticks >= settings.listen_ticks_max)


def _wait(reason: Reason) -> Decision:
    return Decision(Action.WAIT, reason)
