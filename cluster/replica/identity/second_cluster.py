"""Decides whether a running member that --force-new-cluster has removed must stop, and reports it if it does not.

The flag claims that the other members are lost. Logs cannot verify that, because a real survivor can be as far behind
as an old copy. Time can: if the old cluster has had a leader since the flag was used, it was not lost. So a member
stops only if it has had no leader since then, and the other voters are too few to have had one without it. Otherwise
both clusters continue, and each names the other. cluster/startup/lost_member.py applies this rule before a start.

The *survivor*, the member on which the flag was used, sends the age of the removal, so the clocks of the two members
need not agree. Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from cluster.replica.identity.member_changes import MemberRemoved
from cluster.replica.links.interface import Logger
from cluster.replica.peers import Peers
from cluster.runtime.last_quorum import UNKNOWN, LastQuorum
from kvorum import etcd_pb2 as pb

SILENCE_TICKS = 50
"""For how many ticks after its last message a member of a second cluster stays in the list that
is passed to `record`."""


class SecondCluster:
    """Detects a second cluster that --force-new-cluster has split from this one. With the default arguments it has no
    clock, and never stops the member.

    Args:
      led_ms: when this member last had a leader before this process started; 0 if that is unknown.
      now_ms: the wall clock.
      record: stores the last quorum, and the descriptions of the second cluster's members.
      remedy: what the operator does with this member if the survivor's cluster is the one to keep.
    """

    def __init__(
        self,
        logger: Logger,
        led_ms: int = 0,
        now_ms: Callable[[], int] = lambda: 0,
        record: Callable[[LastQuorum, list[str]], None] = lambda quorum, heard: None,
        remedy: str = "Disable this member",
    ) -> None:
        self._logger = logger
        self._now_ms = now_ms
        self._record = record
        self._remedy = remedy
        self._led_ms = led_ms
        self._quorum = UNKNOWN
        self._ticks = 0
        self._heard: dict[int, tuple[int, str]] = {}  # the tick of each member's last message, and its description

    def tick(self, peers: Peers, *, has_leader: bool) -> None:
        """Note the time and the voters while there is a leader, forget the second cluster's members that have fallen
        silent, and pass both to `record`."""
        self._ticks += 1
        if has_leader:
            self._led_ms = self._now_ms()
            self._quorum = LastQuorum(self._led_ms, peers.newest.voters, peers.urls)
        self._heard = {id: heard for id, heard in self._heard.items() if self._ticks - heard[0] <= SILENCE_TICKS}
        self._record(self._quorum, [text for _, text in self._heard.values()])

    def times(self) -> bytes:
        """The current time and the last time with a leader,
        as fields to append to the Membership of a JOIN response."""
        return pb.Membership(now_ms=self._now_ms(), led_ms=self._led_ms).SerializeToString()

    def on_lost_member(self, peers: Peers, sender: int) -> int:
        """Log a second cluster, because `sender` still runs although this cluster has removed it with
        --force-new-cluster. Returns how many milliseconds ago it was removed."""
        self._report(sender, peers.newest.removed[sender], "was removed by --force-new-cluster, and still runs")
        return max(self._now_ms() - peers.newest.forced_ms[sender], 0)

    def on_forced_out(self, peers: Peers, sender: int, age_ms: int) -> None:
        """Handle the report of `sender` that it removed this member with --force-new-cluster `age_ms` ago.

        Raises MemberRemoved if this member has had no leader since then, and the remaining voters are too few to have
        had one without it. Otherwise the member continues, and logs that there are two clusters.
        """
        voters = peers.newest.voters
        others = voters.intersection(peers.present) - {sender}
        if 0 < self._led_ms < self._now_ms() - age_ms and len(others) <= len(voters) // 2:
            raise MemberRemoved(
                f"this member has been permanently removed from the cluster: member {sender:x} continues without it "
                f"after --force-new-cluster. {self._remedy}"
            )
        advice = f". To keep that member's, do this on each member of this one: {self._remedy}"
        self._report(sender, peers.urls[sender], "has left this cluster with --force-new-cluster", advice)

    def _report(self, member: int, urls: str, what: str, advice: str = "") -> None:
        text = f"member {member:x} at {urls} {what}"
        if member not in self._heard:
            self._logger.error(f"a second cluster has this cluster's ID: {text}. Stop one of the two clusters{advice}")
        self._heard[member] = self._ticks, text
