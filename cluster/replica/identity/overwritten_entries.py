"""Notices that the leader has other entries in the place of those that this follower has committed.

That happens only if a majority has gone back to older copies than this member, and has elected a leader without it. The
Raft core assumes that committed entries are equal in all logs. It would acknowledge the leader's entries, although this
member's store has applied different ones.

    an append contradicts the log ──▶ suspected ──heartbeats at `stop_ticks` ticks──▶ LogLost
                                         └──a heartbeat commits that entry, or a new term──▶ healthy

Meanwhile the member takes no append and no read index. A heartbeat commits only what the member has acknowledged to
this leader, so the real leader's next one refutes a false message.

The majority may also use a term again. Only the data of the entries shows that, and only if the leader sends one that
this member has. The first leader after the rollback does so, because it begins at the start of its term. It may
not do so again, so the refusal is recorded for later starts. A restart or another leader during the suspicion can still
hide the difference. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.datadir.files import REFUSED
from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from cluster.replica.identity.refusals import LogLost

_READ_INDEXES: Final = (MessageType.READ_INDEX_REPLY, MessageType.READ_BOUND, MessageType.UNCONFIRMED_BOUND)


class OverwrittenEntries:
    def __init__(self, core: Raft, stop_ticks: int) -> None:
        self._core = core
        self._stop_ticks = stop_ticks
        self.applied = 0
        """The store's applied index when the apply process connected to this one. The core's commit index can be lower
        after a restart."""
        self._term = 0  # the following attributes are about this term
        self._index = 0  # of the entry that was contradicted; 0 without a suspicion
        self._has_new_heartbeat = False
        self._suspected_ticks = 0

    def withholds(self, m: Message) -> bool:
        """Update the suspicion with the message `m`, and return whether the core must not get it. An append that
        contradicts a committed entry starts a suspicion, and a heartbeat that commits that entry ends it. Meanwhile,
        appends and the leader's read indexes are withheld. `m` must be of the present term or a later one."""
        if m.type is MessageType.APPEND:
            if not self._index or m.term != self._term:
                self._term = m.term
                self._index = self._other_term(m) or self._other_data(m)
                self._suspected_ticks = 0
            return self._index != 0
        if not self._index or m.term != self._term:
            return False
        if m.type is MessageType.HEARTBEAT:
            self._has_new_heartbeat = True
            if m.commit >= self._index:
                self._index = 0
        return m.type in _READ_INDEXES and m.sender == self._core.leader

    def _other_term(self, m: Message) -> int:
        """The index of the last committed entry that the append `m` covers, if its term in `m` contradicts this
        member's log; otherwise 0."""
        log = self._core.log
        committed = min(max(log.committed, self.applied), log.last_index)
        if m.index > committed:
            return 0
        count = min(len(m.entries), committed - m.index)
        index = m.index + count
        term = m.entries[count - 1].term if count else m.log_term
        released = log.first_index - 1
        # A compacted entry's term is unknown, but cannot be above that of the last compacted one.
        agrees = term <= log.term(released) if index < released else term == log.term(index)
        return 0 if agrees else index

    def _other_data(self, m: Message) -> int:
        """The index of the last entry that both the append and the log have, if the two copies have the same term and
        different data; otherwise 0."""
        log = self._core.log
        count = min(len(m.entries), log.last_index - m.index)
        if count <= 0:
            return 0
        entry = m.entries[count - 1]
        if entry.index < log.first_index or entry.term != log.term(entry.index):
            return 0
        return 0 if log.slice(entry.index, entry.index, 0)[0].data == entry.data else entry.index

    def tick(self) -> None:
        """Count a tick in which the leader has sent a heartbeat while a contradiction stands. Raises LogLost after
        `stop_ticks` such ticks."""
        if not self._index or not self._has_new_heartbeat:
            return
        self._has_new_heartbeat = False
        self._suspected_ticks += 1
        if self._suspected_ticks >= self._stop_ticks:
            raise LogLost(
                f"the leader has another entry {self._index} than this member: the members run on copies of "
                "their data from different times. This directory may have writes that the others lack, so keep it. To "
                f"continue with the others' data, run `kvorumctl member remove {self._core.id:x}` and add a new one. "
                "If they have no quorum, restore a backup. To keep this member's data instead, stop the others. If "
                f"you can give them their newest data back, do so, remove {REFUSED} from this member's data directory, "
                "and start all members. Otherwise start this one with --force-new-cluster, which loses the writes "
                "that only the others have",
                by_peers=True,
                is_intact=True,
            )
