"""Keeps a node without a history of its own from founding a cluster beside a running one.

Such a node is empty, or has only restored --initial-backup. It hears of a cluster because the members send to every
peer address that they know, and because it asks the listed members that do not respond to its introduction:

    its own cluster, in which its ID is valid   ──▶ it founds nothing, and waits for its admission (bootstrap.py)
    its own cluster, under another identity     ──▶ it founds nothing, and applies (--auto-join) or is refused
    another cluster                             ──▶ it founds nothing until that cluster has fallen silent

cluster/ipc/sighting.py tells its own cluster from another. The first two results are durable: the first in peers.json,
because the member must be able to start again, and the second in refused.json. A crash before that write is like a
message that was lost. The third leaves no record, so a new cluster can replace an old one host after host.

A member that an operator has restored, and one that has imported etcd's data, have a history and no lookout. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, Protocol

from cluster.config.node import NodeConfig
from cluster.config.urls import peer_address
from cluster.ipc.sighting import Sighting, has_token, is_own_cluster
from cluster.replica.links import Logger

ROUND_TICKS: Final = 2
"""The time between two inquiries."""
QUIET_TICKS: Final = 15
"""A reason for waiting is logged once it has lasted this long, and then every REPEAT_TICKS. A cluster that seems to be
another one has sent its membership and its token by then."""
REPEAT_TICKS: Final = 600
BEGIN_AGAIN: Final = "To replace that cluster by a new one, give all new members another --initial-cluster-token"


class Inquiries(Protocol):
    """The lookout's connections to the peer ports of others."""

    def inquire(self, addresses: Sequence[str]) -> None:
        """Send a JOIN request to these addresses, and close the connections to all others. It may get lost."""
        ...

    def sightings(self) -> Iterable[Sighting]: ...


class Contacts(Protocol):
    """The part of cluster.replica.peer_logs.PeerLogs that is used here."""

    def __contains__(self, member: int) -> bool: ...
    def record(self, peer: int, log_id: int) -> int | None: ...


class Lookout:
    """Acts for a founder with an empty log, until it is admitted.

    Args:
      silence_ticks: another cluster counts as running for this long after a sighting.
      is_provisional: the member has never been admitted. Otherwise it has helped to found its cluster.
    """

    def __init__(
        self,
        config: NodeConfig,
        inquiries: Inquiries,
        contacts: Contacts,
        logger: Logger,
        *,
        silence_ticks: int,
        is_provisional: bool,
    ) -> None:
        self._config, self._inquiries, self._contacts, self._logger = config, inquiries, contacts, logger
        self._silence_ticks, self._is_provisional = silence_ticks, is_provisional
        self._own = next(member for member in config.members if member.id == config.member_id)
        self._was_contacted = is_provisional and config.member_id in contacts
        self._own_histories: set[int] = set()
        self._others: dict[int, int] = {}  # the members of other clusters, with the tick of their last sighting
        self._urls: dict[int, str] = {}  # of those members, as far as they are known
        self._callers: dict[int, int] = {}  # those that have sent to this address, and are asked for their token
        self._ticks = 0
        self._blocked_ticks = 0

    @property
    def may_found(self) -> bool:
        return not self._was_contacted and not self._others

    def on_contact(self, log_id: int) -> None:
        """A member with data has sent a message for this member's present identity. `log_id` is that of its own log."""
        if self._is_provisional:
            self._was_contacted = True
            self._contacts.record(self._config.member_id, log_id)

    def recognizes(self, sighting: Sighting) -> bool:
        """Whether the cluster is this node's own. Otherwise it is noted as another one."""
        sender = sighting.sender
        if sighting.history_id in self._own_histories or is_own_cluster(self._config, sighting):
            self._own_histories.add(sighting.history_id)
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
        add = f"`kvorumctl member add {self._config.name} --peer-urls={','.join(self._own.peer_urls)}`"
        rest = f"on a running member, and start this one with the settings that it prints. {BEGIN_AGAIN}"
        former = sighting.receiver or self._member_at_own_address(sighting)
        if not former:
            return (
                f"the others in --initial-cluster already form a cluster, which doesn't know this member. To join it, "
                f"run {add} {rest}"
            )
        return (
            f"member {former:x} has already been bootstrapped: member {sighting.sender:x} has this peer address in its "
            "cluster, whose data this member lacks. If it was just added, start with --initial-cluster-state existing. "
            "Otherwise start it with the --data-dir and --wal-dir that it had last, and check that they are mounted. "
            f"If they are lost, run `kvorumctl member remove {former:x}` and then {add} {rest}"
        )

    def tick(self, silent: Sequence[int]) -> list[Sighting]:
        """Ask these listed members, and the members of other clusters that have called. Returns the responses."""
        self._ticks += 1
        self._others = self._recent(self._others)
        self._callers = self._recent(self._callers)
        self._urls = {id: urls for id, urls in self._urls.items() if id in self._others}
        if self._ticks % ROUND_TICKS == 0:
            self._inquiries.inquire(self._addresses(silent))
        return list(self._inquiries.sightings())

    def report(self) -> None:
        """Call it at each tick, to log why no cluster begins."""
        self._blocked_ticks = 0 if self.may_found else self._blocked_ticks + 1
        if self._blocked_ticks % REPEAT_TICKS != QUIET_TICKS:
            return
        if self._was_contacted:
            self._logger.warn(
                "this member is empty and waits: a member of its cluster has contacted it, so it begins no new "
                f"cluster. Start the other members. {BEGIN_AGAIN}"
            )
            return
        running = ", ".join(sorted(self._urls.get(id, f"member {id:x}") for id in self._others))
        self._logger.warn(
            f"this member is empty and waits: another cluster still runs ({running}). The new cluster begins when "
            "those members have stopped. To join that cluster instead, start this member with its "
            "--initial-cluster-token, or with the settings that `kvorumctl member add` prints"
        )

    def _recent(self, ticks: dict[int, int]) -> dict[int, int]:
        return {id: tick for id, tick in ticks.items() if self._ticks - tick < self._silence_ticks}

    def _addresses(self, silent: Sequence[int]) -> list[str]:
        listed = [address for member in self._config.peers if member.id in silent for address in member.addresses]
        calling = [
            peer_address(url) for id, urls in self._urls.items() if id in self._callers for url in urls.split(",")
        ]
        return list(dict.fromkeys([*listed, *calling]))

    def _member_at_own_address(self, sighting: Sighting) -> int:
        for id, urls in sighting.urls.items():
            if not set(self._own.peer_urls).isdisjoint(urls.split(",")):
                return id
        return 0
