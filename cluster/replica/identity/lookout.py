"""Keeps a node without a history of its own from founding a cluster beside a running one.

Such a node is empty, or has only restored --initial-backup. It hears of a cluster because the members send to every
peer address that they know, and because it asks the listed members that do not respond to its introduction:

    its own cluster, in which its ID is valid   ──▶ it founds nothing, and waits for its admission (bootstrap.py)
    its own cluster, under another identity     ──▶ it founds nothing, and applies (--auto-join) or is refused
    a foreign cluster                           ──▶ it founds nothing until that cluster has fallen silent
    an unknown cluster                          ──▶ it founds nothing, and keeps asking its members

cluster/ipc/sighting.py tells them apart. A doubt also ends when the node's fellow founders have taken the addresses of
all members of that cluster, so a new cluster can replace one of any release host after host.

All of this outlasts a restart: a contact under the present identity is in peers.json, and the others are in
contacts.json (known_clusters.py). A crash before such a write is like a message that was lost.

A member that an operator has restored, and one that has imported etcd's data, have a history and no lookout. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Protocol

from cluster.config.node import NodeConfig
from cluster.config.urls import peer_address, without_scheme
from cluster.datadir.files import CONTACTS
from cluster.ipc.sighting import Relation, Sighting, has_token
from cluster.replica.identity.known_clusters import KnownClusters
from cluster.replica.links.interface import Logger

ROUND_TICKS: Final = 2
"""The time between two inquiries."""
QUIET_TICKS: Final = 15
"""A reason for waiting is logged once it has lasted this long, and then every REPEAT_TICKS. A cluster that seems to be
another one has sent its membership and its token by then."""
REPEAT_TICKS: Final = 600
BEGIN_AGAIN: Final = (
    "To replace that cluster by a new one, give all new members another --initial-cluster-token, with which no member "
    "of that cluster has ever been started"
)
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
    """Acts for a founder with an empty log, until it is admitted.

    Args:
      silence_ticks: another cluster counts as running for this long after a sighting.
      is_provisional: see cluster/datadir/provisional.py. Otherwise the member has helped to found its cluster.
    """

    def __init__(
        self,
        config: NodeConfig,
        inquiries: Inquiries,
        contacts: Contacts,
        known: KnownClusters,
        logger: Logger,
        *,
        silence_ticks: int,
        is_provisional: bool,
    ) -> None:
        self._config, self._inquiries, self._contacts, self._logger = config, inquiries, contacts, logger
        self._silence_ticks, self._is_provisional = silence_ticks, is_provisional
        self._own = next(member for member in config.members if member.id == config.member_id)
        self._was_contacted = is_provisional and config.member_id in contacts
        self._known = known
        self._silent = [member.id for member in config.peers]
        self._others: dict[int, int] = {}  # the members of other clusters, with the tick of their last sighting
        self._urls: dict[int, str] = {}  # of those members, as far as they are known
        self._callers: dict[int, int] = {}  # those that have sent to this address, and are asked for their token
        self._ticks = 0
        self._blocked_ticks = 0
        self._reported = ""

    @property
    def may_found(self) -> bool:
        return not (self._was_contacted or self._known.that_are(Relation.OWN) or self._doubts() or self._others)

    def on_contact(self, log_id: int) -> None:
        """A member with data has sent a message for this member's present identity. `log_id` is that of its own log."""
        if self._is_provisional:
            self._was_contacted = True
            self._contacts.record(self._config.member_id, log_id)

    def recognizes(self, sighting: Sighting) -> bool:
        """Whether the cluster is this node's own. Otherwise it is noted as another one, and so are founders that have
        not begun: they are no contact to remember."""
        sender = sighting.sender
        expects_cluster = self._config.initial_cluster_state == "existing"
        if sighting.has_begun and (self._known.add(sighting) is Relation.OWN or expects_cluster):
            self._others.pop(sender, None)
            return True
        self._others[sender] = self._ticks
        if sighting.receiver and has_token(self._config):
            self._callers[sender] = self._ticks
        if sender in sighting.urls:
            self._urls[sender] = sighting.urls[sender]
        return False

    def has_place(self, sighting: Sighting) -> bool:
        """Whether the cluster has a member with this node's present identity."""
        return sighting.history_id == self._config.history_id and self._config.member_id in sighting.urls

    def refusal(self, sighting: Sighting) -> str:
        """The error for a member that has no place in its cluster, and cannot apply for one."""
        remedy = f"{self._how_to_join(sighting)}. {BEGIN_AGAIN}"
        former = self._former_id(sighting)
        if not former:
            return (
                f"the others in --initial-cluster already form a cluster, which doesn't know this member. To join it, "
                f"run {remedy}"
            )
        return (
            f"member {former:x} has already been bootstrapped: member {sighting.sender:x} has this peer address in its "
            "cluster, whose data this member lacks. If it was just added, start with --initial-cluster-state existing. "
            "Otherwise start it with the --data-dir and --wal-dir that it had last, and check that they are mounted. "
            f"If they are lost, run {remedy}"
        )

    def tick(self, silent: Sequence[int], *, has_waited: bool) -> list[Sighting]:
        """Make the inquiries that are due, and return the responses. `silent`: the listed members that have not
        responded to the introduction. `has_waited`: they have had time for that."""
        self._silent = list(silent)
        self._ticks += 1
        self._others = self._recent(self._others)
        self._callers = self._recent(self._callers)
        self._urls = {id: urls for id, urls in self._urls.items() if id in self._others}
        if self._ticks % ROUND_TICKS == 0:
            self._inquiries.inquire(self._addresses(has_waited=has_waited))
        return list(self._inquiries.sightings())

    def close(self) -> None:
        self._inquiries.close()

    def report(self) -> None:
        """Call it at each tick, to log why no cluster begins."""
        self._blocked_ticks = 0 if self.may_found else self._blocked_ticks + 1
        reason = self._reason() if self._blocked_ticks >= QUIET_TICKS else ""
        if reason and (reason != self._reported or self._blocked_ticks % REPEAT_TICKS == QUIET_TICKS):
            self._logger.warn(f"this member is empty and waits: {reason}")
        self._reported = reason

    def _reason(self) -> str:
        if self._was_contacted:
            return f"{_CONTACTED}. {BEGIN_AGAIN}"
        forget = f"delete {self._config.data_dir}/{CONTACTS} and restart this member"
        if self._known.that_are(Relation.OWN):
            return f"{_CONTACTED}. {BEGIN_AGAIN}. If it is gone for good, {forget}"
        if doubts := self._doubts():
            sighting = doubts[0]
            members = ", ".join(sorted(sighting.urls.values())) or f"member {sighting.sender:x}"
            return (
                f"it has seen a cluster ({members}), and cannot tell whether that is its own. To join it, run "
                f"{self._how_to_join(sighting)}. To replace it, stop all of its members. Then {forget}, unless "
                "the new members take all of those addresses"
            )
        running = ", ".join(sorted(self._urls.get(id, f"member {id:x}") for id in self._others))
        return (
            f"another cluster still runs ({running}). The new cluster begins when those members have stopped. To join "
            "that cluster instead, start this member with its --initial-cluster-token. Or run "
            "`kvorumctl member remove` for the member at its peer URL, if there is one, and start it with the "
            "settings that `kvorumctl member add` prints"
        )

    def _how_to_join(self, sighting: Sighting) -> str:
        former = self._former_id(sighting)
        remove = f"`kvorumctl member remove {former:x}` and then " if former else ""
        add = f"`kvorumctl member add {self._config.name} --peer-urls={','.join(self._own.peer_urls)}`"
        return f"{remove}{add} on a running member, and start this one with the settings that it prints"

    def _doubts(self) -> list[Sighting]:
        return [sighting for sighting in self._known.that_are(Relation.UNKNOWN) if not self._is_replaced(sighting)]

    def _is_replaced(self, sighting: Sighting) -> bool:
        """Whether a founder of this node's cluster runs at an address of each member."""
        founders = [member for member in self._config.members if member.id not in self._silent]
        taken = {without_scheme(url) for member in founders for url in member.peer_urls}
        remaining = [urls for urls in sighting.urls.values() if taken.isdisjoint(map(without_scheme, urls.split(",")))]
        return bool(sighting.urls) and not remaining

    def _recent(self, ticks: dict[int, int]) -> dict[int, int]:
        return {id: tick for id, tick in ticks.items() if self._ticks - tick < self._silence_ticks}

    def _addresses(self, *, has_waited: bool) -> list[str]:
        doubts = self._doubts()
        members = [urls for id, urls in self._urls.items() if id in self._callers]
        members += [urls for sighting in doubts for urls in sighting.urls.values()]
        addresses = [peer_address(url) for urls in members for url in urls.split(",")]
        if has_waited or doubts:  # an inquiry is a connection, for which a peer that has just started listens longer
            silent = [member for member in self._config.peers if member.id in self._silent]
            addresses = [address for member in silent for address in member.addresses] + addresses
        return [address for address in dict.fromkeys(addresses) if address not in self._own.addresses]

    def _former_id(self, sighting: Sighting) -> int:
        """The cluster's member at this node's address; 0 if it has none."""
        if sighting.receiver:
            return sighting.receiver
        for id, urls in sighting.urls.items():
            if not set(self._own.peer_urls).isdisjoint(urls.split(",")):
                return id
        return 0
