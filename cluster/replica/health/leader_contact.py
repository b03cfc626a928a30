"""Measures for how long this member has been *out of touch*: unable to learn of new commits, or to apply them.

Raft's own `leader` is too coarse for that. A member that is cut off keeps it for one to two election timeouts, and a
follower that is cut off together with its leader for up to four. So the time is counted from the last evidence:

  a leader     the tick by which a majority had last responded. If that is long ago, it tells the other members
  a follower   the tick of the leader's last message, unless the leader reports that no majority responds
  any member   the last tick at which its store had all entries known to be committed, or applied one of them. This
               covers a full or hanging disk, and the wait for a snapshot

The result only makes clients move to another member (cluster/serving/availability.py). Safety does not depend on it.
Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.ipc.message_types import NEVER_IN_TOUCH
from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType

SILENCE_TICKS: Final = 3
"""How long a majority must be silent before the leader tells the other members so, which it then does at every tick.
After such a report, a follower does not count the leader's messages as contact for the same number of ticks."""


class LeaderContact:
    def __init__(self, core: Raft) -> None:
        self._core = core
        self._now = 0
        self._contact_at = -NEVER_IN_TOUCH
        self._led_term = 0
        self._responded_at: dict[int, int] = {}  # while leading: the tick of each member's last message
        self._distrusted_until = 0  # until then, the leader's messages are no evidence
        self._leader_commit = 0
        self._applied = 0
        self._applied_at = 0
        self._commit = 0  # the highest known commit index
        self._commit_at = 0  # the tick at which it last rose

    @property
    def out_of_touch(self) -> int:
        """The ticks since this member could last both learn of new commits and apply them; at most NEVER_IN_TOUCH."""
        return min(self._now - min(self._contact_at, self._applied_at), NEVER_IN_TOUCH)

    @property
    def leaderless(self) -> int:
        """The ticks since the last contact with a leader that has a majority, whatever the state of the store;
        at most NEVER_IN_TOUCH."""
        return min(self._now - self._contact_at, NEVER_IN_TOUCH)

    def is_overtaken(self, ticks: int, *, is_leader_healthy: bool) -> bool:
        """Whether this member's store is stuck while the cluster goes on: it has lacked committed entries for `ticks`
        without applying any.

        An entry that stops the stores of all members must not count. So unless the leader is healthy, the time counts
        only up to the last new commit, because only a working apply process proposes new entries.
        """
        return (self._now if is_leader_healthy else self._commit_at) - self._applied_at >= ticks

    def on_message(self, m: Message) -> None:
        """Record a message that the core has just processed."""
        core = self._core
        if m.term != core.term:
            return
        if core.leader == core.id:
            self._responded_at[m.sender] = self._now
        elif m.sender == core.leader:
            if m.type is MessageType.APPEND:
                self._leader_commit = m.commit
            if self._now >= self._distrusted_until:
                self._contact_at = self._now

    def check_election(self) -> None:
        """If this member has just been elected, record that as contact with a majority, whose votes it has received."""
        core = self._core
        if core.leader == core.id and core.term != self._led_term:
            self._led_term = core.term
            self._contact_at = self._now

    def on_quorum_silence(self, sender: int, ticks: int) -> None:
        if sender == self._core.leader:
            self._contact_at = min(self._contact_at, self._now - min(ticks, NEVER_IN_TOUCH))
            self._distrusted_until = self._now + SILENCE_TICKS

    def on_snapshot_needed(self, index: int) -> None:
        """Record that the entries up to `index`, which this member lacks and the leader no longer has,
        are committed."""
        self._leader_commit = index

    def on_applied(self, index: int) -> None:
        if index != self._applied:
            self._applied = index
            self._applied_at = self._now

    def tick(self) -> int:
        """Advance the time, and update the evidence of contact and of the store's progress. If this member leads and no
        majority has responded for at least SILENCE_TICKS, returns the length of that silence, which the caller reports
        to the other members. Otherwise returns 0."""
        core = self._core
        self.check_election()
        self._now += 1
        commit = max(core.commit, self._leader_commit)
        if commit > self._commit:
            self._commit = commit
            self._commit_at = self._now
        if self._applied >= commit:
            self._applied_at = self._now
        if core.leader != core.id:
            return 0
        self._responded_at[core.id] = self._now
        self._leader_commit = 0
        # The leader's last contact is the latest tick at or after which a majority, itself included, has responded.
        self._contact_at = max(self._contact_at, core.voters.quorum_value(self._responded_at))
        silence = self._now - self._contact_at
        return silence if silence >= SILENCE_TICKS else 0
