"""Recognizes a crashed leader by its connections, so that its replacement need not wait for the election timeout.

A closed connection proves nothing: proxies and firewalls close them too. A follower gives its leader up only if all of
this has happened since the leader's last message:

    the evidence                                        what it rules out
    the leader's connection to this member is closed    a closed proxy or firewall before the leader's port
    REFUSALS attempts to connect found its port closed  resets, dropped connections, failed handshakes, a busy leader
    the connections to a majority have stayed open      a failure of this member's network, or of a proxy for all links

Even then it only asks for pre-votes, which the members that still have the leader ignore. So a majority must reach this
conclusion, each member by itself. A silent machine refuses nothing, and neither does a proxy before a dead leader:
these take the election timeout. cluster/raft/elections.py has the election that follows.

A raft process can be back before its port was found closed. So one that may have led its last term campaigns as soon as
it can, which tells its followers that it leads no longer.

Safety does not depend on any of this: neither reads nor leases assume that time passes between two leaders. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.ipc.message_types import PeerLost
from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from cluster.raft.quorum import VoteResult

REFUSALS: Final = 3
"""How many attempts to connect must find the leader's port closed before it counts as crashed. The attempts take 35 ms
(cluster/ipc/sockets.py). That is long enough for a failure of this member's own network to show on its connections to
the other members too."""


class CrashDetector:
    def __init__(self, core: Raft) -> None:
        self._core = core
        self._refusals: dict[int, int] = {}  # since the leader's last message, for each member whose connection failed
        # The term that this member may have led before its restart, or 0: it has voted for itself in that term, and has
        # an entry of it.
        self._led_term = core.term if core.vote == core.id and core.log.last_term == core.term else 0

    def on_message(self, m: Message) -> None:
        """Observe a message before the core gets it. A pre-vote request from the leader shows that it no longer leads,
        so this member campaigns at once. Any other message from the leader, or any message while there is no leader,
        clears the evidence of a crash."""
        core = self._core
        if m.sender == core.leader and m.type is MessageType.PRE_VOTE and m.term > core.term:
            core.replace_leader()
        elif self._refusals and (m.sender == core.leader or not core.leader):
            self._refusals.clear()

    def on_lost(self, lost: PeerLost) -> None:
        self._refusals[lost.member] = self._refusals.get(lost.member, 0) + lost.refusals
        if lost.member == self._core.leader and self._has_crashed(lost.member):
            self._core.replace_leader()

    def _has_crashed(self, leader: int) -> bool:
        voters = self._core.voters
        connected = {voter: voter not in self._refusals for voter in voters}
        return self._refusals[leader] >= REFUSALS and voters.vote_result(connected) is VoteResult.WON

    def campaign_after_restart(self) -> None:
        """Campaign once if this member may have led its last term before a restart, which tells its followers that it
        leads no longer. Call this when the member may have become eligible, that is, allowed to campaign."""
        core = self._core
        if self._led_term and core.eligible:
            if core.term == self._led_term and not core.leader and len(core.voters) > 1:
                core.replace_leader()
            self._led_term = 0
