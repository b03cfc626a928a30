"""Membership changes in the raft process, and the shutdown of a removed member.

    client's member   ChangeMembership ──▶ `submit`: strict checks ──▶ the leader's `propose` ──▶ an entry of the log
                      ChangeRefused    ◀── refused, with the reason ◀────────────────────────┘

cluster/apply/membership.py validates the change, and `propose_change` defines when the leader accepts it.

A removed member learns of its removal from its store or, if it was down, from the first voter that it contacts. Before
it stops, it needs time to respond to its clients, and a remaining voter must know of the removal: the others might
still need this member's vote, or its confirmation that the removal is committed.

The member trusts a peer's report only after it has had no leader for longer than an election takes. The peer can be
wrong: an operator may have restarted it with --force-new-cluster while it was partitioned from the others, which still
work. A peer that reports such a restart is not trusted at all here: cluster/replica/identity/second_cluster.py decides.
Pure.
"""

from __future__ import annotations

from cluster.ipc.change_request import ChangeRequest, Refusal
from cluster.raft.core import Raft
from cluster.raft.membership import Change, ChangeKind, ChangeRefused
from cluster.raft.message import DropReason
from cluster.replica.links.interface import Link, Logger
from cluster.replica.peers import Peers

LEADERLESS_ELECTIONS = 3


class MemberRemoved(Exception):
    """Raised when this member does not belong to the cluster any more."""


class MemberChanges:
    """Proposes membership changes, and tracks whether this member was removed. With `strict`, it checks that enough
    members are reachable (--strict-reconfig-check)."""

    def __init__(
        self, core: Raft, link: Link, peers: Peers, logger: Logger, *, strict: bool, election_ticks: int
    ) -> None:
        self._core = core
        self._link = link
        self._peers = peers
        self._logger = logger
        self._strict = strict
        self._election_ticks = election_ticks
        self._applied = 0
        self._led_at = 0  # the last tick in which there was a leader
        self._ticks = 0
        self._removed_at = 0  # the tick in which this member learned that it was removed; 0: it was not
        self._removal_known = False  # a remaining voter knows of the removal
        self._survivors: set[int] = set()  # peers that have left with --force-new-cluster

    def attached(self, applied: int) -> None:
        """Record the applied index of the store that has attached."""
        self._applied = applied

    def submit(self, request_id: int, request: ChangeRequest) -> Refusal | None:
        """Propose a local client's change, or forward it to the leader.
        Returns the reason if this member refuses the change."""
        core = self._core
        refusal = self._peers.check_strict_reconfig(request, self._ticks) if self._strict else None
        if refusal is None and core.leader not in (0, core.id):
            self._link.send_change(core.leader, request_id, request.pack())
            return None
        return refusal or self.propose(request)

    def propose(self, request: ChangeRequest) -> Refusal | None:
        """Propose the change, if this member is the leader. Returns the reason if it is refused."""
        refusal = propose_change(self._core, request, self._peers.newest.base, self._applied)
        if refusal is None:
            kind = request.kind.value if request.kind else "URL"
            self._logger.info(f"proposed a change of member {request.member:x}: {kind}")
        return refusal

    def changed(self) -> None:
        """Handle a new membership: if it omits this member, start the countdown to the shutdown. If it lists this
        member, cancel the countdown, unless a peer has confirmed the removal."""
        if self._peers.was_removed:
            self._removed_at = self._removed_at or self._ticks or 1
        elif not self._removal_known:  # an added or force-restarted member replays memberships that omit it
            self._removed_at = 0

    def on_forced_out(self, sender: int) -> None:
        """Disregard this peer's reports of a removal, including one that has just arrived:
        it has used --force-new-cluster."""
        if sender not in self._survivors and not self._peers.was_removed:
            self._removed_at = 0
            self._removal_known = False
        self._survivors.add(sender)

    def on_removed(self, sender: int, base: int) -> None:
        """Handle a peer's report that this member was removed. `base` is the log index of the peer's member list.

        If this member already knows of its removal, the report confirms that a remaining voter knows too. Otherwise
        the report is believed only if the peer's membership is newer, and this member has had no leader for
        LEADERLESS_ELECTIONS election timeouts.
        """
        if sender in self._survivors and not self._peers.was_removed:
            return
        is_leaderless = self._ticks - self._led_at > LEADERLESS_ELECTIONS * self._election_ticks
        if base > self._peers.newest.base and is_leaderless and not self._removed_at:
            self._logger.info(f"member {sender:x} reports that this member was removed from the cluster")
            self._removed_at = self._ticks or 1
        self._removal_known = self._removed_at > 0

    def tick(self, tick: int) -> None:
        """Advance the time. Raises MemberRemoved once this member has known of its removal for an election timeout, and
        a remaining voter knows of it too."""
        self._ticks = tick
        if self._core.leader:
            self._led_at = tick
        if self._removed_at and self._removal_known and tick - self._removed_at > self._election_ticks:
            raise MemberRemoved("this member has been permanently removed from the cluster")


def propose_change(raft: Raft, request: ChangeRequest, newest: int, applied: int) -> Refusal | None:
    """Append the change to the log. It takes effect when its entry is committed. Returns None on success.

    Args:
      newest: the index of the membership that this member's store has.
      applied: a lower bound of the store's applied index.
    """
    base, kind, member, context = request
    if raft.leader != raft.id or raft.log.configurations.since > max(newest, applied):
        return Refusal.BUSY  # a change was committed that the store doesn't have yet
    if base != newest:
        return Refusal.OUTDATED
    learns = member in raft.configuration.learners
    # A learner is promoted only once it has 90 % of the committed log.
    if kind is ChangeKind.VOTER and learns and raft.match(member) * 10 < raft.commit * 9:
        return Refusal.LEARNER_NOT_READY
    try:
        raft.change([] if kind is None else [Change(kind, member)], context)
    except ChangeRefused as refused:
        return Refusal.NO_SPACE if str(refused) == DropReason.NO_SPACE.value else Refusal.BUSY
    return None
