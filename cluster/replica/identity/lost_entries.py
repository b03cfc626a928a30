"""Notices that this follower lacks entries that it has acknowledged, as on an old copy of its log.

The commit index of a heartbeat is at most what the follower has acknowledged, and a leader never sends those entries
again. So a follower that has lost them cannot advance in this term:

    a heartbeat assumes a lost entry ──▶ suspected ──such heartbeats in STOP_ELECTIONS election timeouts──▶ LogLost
                                             └──a heartbeat that fits the log, or a new term──▶ healthy

While it suspects a loss, the member does not respond to the leader. A leader that needs it for a majority then steps
down, and the next one sends the entries. So the member stops only if the others can work without it, and can remove it.
Each tick counts once, and the real leader's next heartbeat ends the suspicion, so a burst of false messages stops no
member.

An old copy can also hold entries that were replaced since. A heartbeat names no term for its commit index, so it must
not commit entries that this process has not compared with the leader's. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from cluster.replica.identity.overwritten_entries import OverwrittenEntries
from cluster.replica.identity.refusals import REMEDY, LogLost

STOP_ELECTIONS: Final = 4
"""For how many election timeouts a loss must be suspected before the member stops. A leader without a majority steps
down within two."""


class LostEntries:
    def __init__(self, core: Raft) -> None:
        self._core = core
        self._overwritten = OverwrittenEntries(core, STOP_ELECTIONS * core.config.election_ticks)
        self._term = 0  # the following attributes are about this term
        self._mismatch = (0, 0)  # the index and term of the last entry of the leader that the log did not have
        self._assumed = 0  # the lost entry that the last heartbeat assumed, or 0
        self._has_new_evidence = False
        self._suspected_ticks = 0

    def attached(self, applied: int) -> None:
        self._overwritten.applied = applied

    def screen(self, m: Message) -> Message | None:
        """Look for signs of lost entries in `m`, and return the message that the core may get in its place.

        That is a mere `sign_of_life` if `m` assumes entries that the log lacks, or contradicts committed ones. It is
        `m` without its commit index if that covers entries not yet compared with the leader's. It is None for a
        request to confirm the term during a suspicion: an old copy may also have lost a vote. Otherwise it is `m`. `m`
        must be valid, except that its commit index can be beyond the log.
        """
        core = self._core
        # After an append has contradicted a committed entry, appends and read indexes are kept from the core.
        if m.term >= core.term and self._overwritten.withholds(m):
            return sign_of_life(m)
        if m.type is MessageType.CONFIRM_TERM and self._assumed and m.term == self._term:
            return None
        is_append = m.type is MessageType.APPEND
        if m.term < core.term or not (is_append or m.type is MessageType.HEARTBEAT or m.type is MessageType.COMMIT):
            return m
        if m.term != self._term:
            self._term = m.term
            self._mismatch = (0, 0)
            self._end_suspicion()
        if is_append:
            if not self._lacks(m.index, m.log_term):
                return m
            # A mismatch alone is normal, and the core rejects the append. Remember it, in case a heartbeat commits it.
            self._mismatch = (m.index, m.log_term)
            return sign_of_life(m) if self._assumed else m
        # A heartbeat or COMMIT commits only entries that this member has acknowledged. So entries are lost if its
        # commit index is beyond the log, or covers the leader's entry that the log still lacks.
        index, term = self._mismatch
        is_unverified = m.commit > core.agreed_index(m.term)
        if m.commit > core.log.last_index or (is_unverified and index <= m.commit and self._lacks(index, term)):
            self._assumed = m.commit
            self._has_new_evidence = True
            return sign_of_life(m)
        if m.type is MessageType.HEARTBEAT:
            self._end_suspicion()
        if is_unverified:  # the leader has more entries to send, and their append commits these
            return Message(m.type, m.to, m.sender, m.term, context=m.context, force=m.force)
        return m

    def tick(self) -> None:
        """Count a tick with new evidence of lost or overwritten entries. Raises LogLost once the suspicion has lasted
        for STOP_ELECTIONS election timeouts."""
        core = self._core
        self._overwritten.tick()
        if not self._has_new_evidence or core.term != self._term:
            return
        self._has_new_evidence = False
        self._suspected_ticks += 1
        if self._suspected_ticks >= STOP_ELECTIONS * core.config.election_ticks:
            raise LogLost(
                f"the log lacks entry {self._assumed}, and the leader knows that member {core.id:x} had it: this is an "
                f"old copy of its data. {REMEDY}"
            )

    def _lacks(self, index: int, term: int) -> bool:
        log = self._core.log
        return index > log.committed and not log.matches(index, term)

    def _end_suspicion(self) -> None:
        self._assumed = 0
        self._has_new_evidence = False
        self._suspected_ticks = 0


def sign_of_life(m: Message) -> Message:
    """A substitute for the leader's message `m` that only tells the core who leads, and causes no response. It keeps
    the member from campaigning: one that has lost entries must not help to replace the leader, which has them."""
    return Message(MessageType.COMMIT, m.to, m.sender, m.term)
