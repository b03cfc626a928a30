"""Gathers evidence of running clusters for a founder without data, and logs why it founds none.

A *founder* is a member whose ID comes from --initial-cluster. It is *admitted* when it may take part in Raft. Its
*introduction* tells a peer the ID of its log. A *token* is an --initial-cluster-token.

A founder without data is empty, or has only restored --initial-backup. A member that an operator has restored, and one
that has imported etcd's data, have no lookout. Evidence arrives in two ways: the members of a cluster send to every
peer address that they know, and the lookout asks those in --initial-cluster that do not respond to the introduction.

    a message for this member's ID   ──▶ `was_contacted`, stored in peers.json
    any other message or response    ──▶ a sighting. cluster/ipc/sighting.py tells whose cluster it is, and
                                         known_clusters.py stores it as a `Contact` in contacts.json

A crash before such a write is like a message that was lost. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Protocol

from cluster.config.initial_cluster import Member
from cluster.config.node import NodeConfig
from cluster.config.urls import peer_address, without_scheme
from cluster.datadir.files import CONTACTS
from cluster.ipc.sighting import Relation, Sighting, has_token
from cluster.replica.identity.decision import Reason, doubts
from cluster.replica.identity.evidence import Evidence
from cluster.replica.identity.known_clusters import KnownClusters
from cluster.replica.identity.refusals import BEGIN_AGAIN, how_to_join, without_place
from cluster.replica.links.interface import Logger

ROUND_TICKS: Final = 2
"""The ticks between two rounds of JOIN requests, which ask other nodes for their cluster's membership."""
QUIET_TICKS: Final = 15
"""How long a reason for waiting must last before it is logged. The delay gives a cluster that seems foreign the time to
send its membership and tokens, which may show that it is the node's own. The line is repeated every REPEAT_TICKS."""
REPEAT_TICKS: Final = 600
_CONTACTED: Final = "a member of its cluster has contacted it, so it begins no new cluster. Start the other members"


class Inquiries(Protocol):
    """The lookout's connections to the peer ports of others."""

    def inquire(self, addresses: Sequence[str]) -> None:
        """Send a JOIN request to these addresses, and close the connections to all others. It may get lost."""
        ...

    def sightings(self) -> Iterable[Sighting]: ...
    def close(self) -> None: ...


class Contacts(Protocol):
    """The part of cluster.datadir.peer_logs.PeerLogs that is used here."""

    def __contains__(self, member: int) -> bool: ...
    def record(self, peer: int, log_id: int) -> int | None: ...


class Lookout:
    """Watches for running clusters on behalf of a founder with an empty log, until the founder is admitted.

    It adds its findings to `evidence`, beginning with those that earlier starts have stored.

    Args:
      silence_ticks: for how long after a sighting another cluster counts as running.
      is_provisional: the member has not been part of a cluster that has begun (cluster/datadir/provisional.py).
        Otherwise it has helped to found its cluster.
    """

    def __init__(
        self,
        config: NodeConfig,
        evidence: Evidence,
        inquiries: Inquiries,
        contacts: Contacts,
        known: KnownClusters,
        logger: Logger,
        *,
        silence_ticks: int,
        is_provisional: bool,
    ) -> None:
        self._config = config
        self._evidence = evidence
        self._inquiries = inquiries
        self._contacts = contacts
        self._known = known
        self._logger = logger
        self._silence_ticks = silence_ticks
        self._is_provisional = is_provisional
        self._own = next(member for member in config.members if member.id == config.member_id)
        self._others: dict[int, int] = {}  # the members of other clusters, with the tick of their last sighting
        self._urls: dict[int, str] = {}  # of those members, as far as they are known
        self._callers: dict[int, int] = {}  # those that have sent to this address, and are asked for their token
        self._blocked_ticks = 0
        self._reported = ""
        evidence.was_contacted = is_provisional and config.member_id in contacts
        evidence.clusters = known.present
        evidence.founder_addresses = _addresses_of([self._own])

    def on_contact(self, log_id: int) -> None:
        """Record that a member with data has sent a message for this member's present ID. `log_id` is that of this
        member's log."""
        if self._is_provisional:
            self._evidence.was_contacted = True
            self._contacts.record(self._config.member_id, log_id)

    def has_place(self, sighting: Sighting) -> bool:
        """Whether the cluster has a member with this node's present ID."""
        return sighting.history_id == self._config.history_id and self._config.member_id in sighting.urls

    def recognizes(self, sighting: Sighting) -> bool:
        """Record the sighting, and return whether the cluster is this node's own. With --initial-cluster-state
        existing, every cluster that has begun counts as its own. Founders that still wait for their first election
        count as another cluster, and their sighting is not stored on disk."""
        if sighting.has_begun:
            relation = self._known.add(sighting)
            self._evidence.clusters = self._known.present
            if relation is Relation.OWN or self._config.initial_cluster_state == "existing":
                self._others.pop(sighting.sender, None)
                return True
        self._record_other(sighting)
        return False

    def _record_other(self, sighting: Sighting) -> None:
        """Record that a member of another cluster runs now, and its URLs if the sighting has them. If it has called
        this node, and this node has a token, it will be asked for its own token."""
        sender = sighting.sender
        now = self._evidence.ticks
        self._evidence.other_sighted_at = now
        self._others[sender] = now
        if sighting.receiver and has_token(self._config):
            self._callers[sender] = now
        if sender in sighting.urls:
            self._urls[sender] = sighting.urls[sender]

    def tick(self, *, has_waited: bool) -> list[Sighting]:
        """Forget the members that were not sighted lately, send the JOIN requests that are due, and return the
        sightings from the responses that have arrived. `has_waited` says that the members in --initial-cluster have had
        time to respond to the introduction, so that the silent ones are asked too."""
        evidence = self._evidence
        silent = evidence.silent
        evidence.founder_addresses = _addresses_of(member for member in self._config.members if member.id not in silent)
        self._others = self._recent(self._others)
        self._callers = self._recent(self._callers)
        self._urls = {id: urls for id, urls in self._urls.items() if id in self._others}
        if evidence.ticks % ROUND_TICKS == 0:
            self._inquiries.inquire(self._addresses(has_waited=has_waited))
        return list(self._inquiries.sightings())

    def close(self) -> None:
        self._inquiries.close()

    def _recent(self, ticks: dict[int, int]) -> dict[int, int]:
        return {id: tick for id, tick in ticks.items() if self._evidence.ticks - tick < self._silence_ticks}

    def _addresses(self, *, has_waited: bool) -> list[str]:
        """The peer addresses to which JOIN requests go.

        They are those of other clusters' members that have called this node, and of the members of sighted clusters
        that may be this node's own (`unknown`). If there is such a cluster, or with `has_waited`, the silent members in
        --initial-cluster are asked too.
        """
        unknown = doubts(self._evidence)
        members = [urls for id, urls in self._urls.items() if id in self._callers]
        members += [urls for sighting in unknown for urls in sighting.urls.values()]
        addresses = [peer_address(url) for urls in members for url in urls.split(",")]
        # Don't ask the listed members early: a founder that sees an unexplained connection delays the founding.
        if has_waited or unknown:
            silent = [member for member in self._config.peers if member.id in self._evidence.silent]
            addresses = [address for member in silent for address in member.addresses] + addresses
        return [address for address in dict.fromkeys(addresses) if address not in self._own.addresses]

    # ---- what the operator reads

    def refusal(self, sighting: Sighting) -> str:
        """The error message for a member whose own cluster, as this sighting shows, has no member with its ID."""
        return without_place(self._config, sighting)

    def report(self, obstacle: Reason | None) -> None:
        """Log which cluster keeps this member from founding one, if any does. Call it at each tick."""
        self._blocked_ticks = 0 if obstacle is None else self._blocked_ticks + 1
        text = self._explain(obstacle) if obstacle is not None and self._blocked_ticks >= QUIET_TICKS else ""
        if text and (text != self._reported or self._blocked_ticks % REPEAT_TICKS == QUIET_TICKS):
            self._logger.warn(f"this member is empty and waits: {text}")
        self._reported = text

    def _explain(self, obstacle: Reason) -> str:
        if obstacle is Reason.CONTACTED:
            return f"{_CONTACTED}. {BEGIN_AGAIN}"
        forget = f"delete {self._config.data_dir}/{CONTACTS} and restart this member"
        if obstacle is Reason.OWN_CLUSTER:
            return f"{_CONTACTED}. {BEGIN_AGAIN}. If that cluster is gone for good, {forget}"
        if obstacle is Reason.UNKNOWN_CLUSTER:
            sighting = doubts(self._evidence)[0]
            members = ", ".join(sorted(sighting.urls.values())) or f"member {sighting.sender:x}"
            return (
                f"it has seen a cluster ({members}), and cannot tell whether that is its own. To join it, run "
                f"{how_to_join(self._config, sighting)}. To replace it, stop all of its members. Then {forget}, unless "
                "the new members take all of those addresses"
            )
        running = ", ".join(sorted(self._urls.get(id, f"member {id:x}") for id in self._others))
        return (
            f"another cluster still runs ({running}). The new cluster begins when those members have stopped. To join "
            "that cluster instead, start this member with its --initial-cluster-token. Or run "
            "`kvorumctl member remove` for the member at its peer URL, if there is one, and start it with the "
            "settings that `kvorumctl member add` prints"
        )


def _addresses_of(members: Iterable[Member]) -> set[str]:
    return {without_scheme(url) for member in members for url in member.peer_urls}
