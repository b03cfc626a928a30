"""Keeps a restarted apply process from serving older state than clients have already seen.

The process opens the store as of the last flush, which can be older than what this member has revealed to clients. The
high-water *mark* (cluster/apply/proposer/high_water.py) records how far it had applied, and raft replays the log up to
there without a leader (the message Replay). The mark is *exact* unless it is only a lower bound (see below).

    start ──▶ requests are held ──the store reaches the mark──▶ requests are accepted; reads of the store still wait
          ──a read index is applied, or `wait_ticks` pass and the store has reached the mark──▶ recovered

A lost store cannot reach the mark without a snapshot, and no store can while raft is down. So requests are held for at
most `wait_ticks`. Status and Hello then respond with the revision of the mark, and reads of the store time out instead
of returning stale data. All other responses with a revision need a commit or a read index.

Until the store reaches the mark, it can have auth disabled, outdated permissions or outdated members. Writes are
checked when they are applied, and reads when they are served. The other calls that depend on this state are refused
(`needs_current_store` in the method table). A newly added member has no mark, and is treated in the same way until it
has applied its own addition.

The store of a member that its peers have not admitted is empty or a backup, and may be no state of the cluster at all.
So the wait for a leader begins with the admission, and reads of the store wait until then, however long that takes.

After a reboot the mark is only a lower bound, so requests are held until a read index is applied. Without a leader, the
member continues after `wait_ticks` from the commit index in its WAL, as etcd does. Only in this case can the revision
decrease: after a power loss, by the last entries that were applied. Pure.
"""

from __future__ import annotations

from typing import Final

from cluster.apply.proposer.raft_client import RaftClient
from cluster.apply.reads.read_index import PendingReads
from cluster.ipc.transport import ClientFrame
from kvorum import errors
from storage.keyspace import Keyspace
from storage.log import configuration

RECOVERY_ELECTIONS = 3
"""The number of election timeouts after which a restarted process continues without a leader."""
HELD_BYTES_MAX = 8 << 20
"""The total size of held requests above which they are accepted without further waiting."""
_FRAME_OVERHEAD_BYTES: Final = 128
BEHIND: Final = "kvorum: this member is rebuilding its store"


class Recovery:
    """Holds requests after a start, and decides when the recovery ends.

    `wait_ticks` is how long the process waits for a leader, and holds requests.
    """

    def __init__(self, keyspace: Keyspace, raft: RaftClient, reads: PendingReads, wait_ticks: int) -> None:
        self._wait_ticks = wait_ticks
        self._keyspace = keyspace
        self._raft = raft
        self._reads = reads
        self._mark = raft.high_water
        self._mark.advance(*keyspace.applied, keyspace.revision)
        self._held: list[ClientFrame] = []
        self._held_bytes = 0
        self._holding = True
        self._unadmitted_at = 0  # the last tick at which raft reported that this member was not admitted
        self.active = True
        """Whether frames must still pass through `accept`. Once this is False, it would only return its argument."""

    @property
    def busy(self) -> bool:
        """Whether the recovery has ended while requests are still held, so that the next turn of the event loop should
        follow at once."""
        return self.active and bool(self._held) and not self._reads.recovering

    @property
    def behind(self) -> bool:
        """Whether the store lacks entries that this member has applied before, or the entry that added this member."""
        return self.active and not (self._replayed and self._is_member)

    def require_current_store(self) -> None:
        """Raise Unavailable if the store is too old to check or serve a request."""
        if self.behind:
            raise errors.Unavailable(BEHIND)

    def accept(self, frames: list[ClientFrame]) -> list[ClientFrame]:
        """Hold or release this turn's frames, after its entries were applied. Returns those to serve now, in order.

        This also ends the recovery if no leader has appeared in time, and makes the high-water mark exact once the
        store is known to be current.
        """
        keyspace = self._keyspace
        raft = self._raft
        mark = self._mark
        waited = raft.ticks > self._wait_ticks
        if raft.first_status is not None and not raft.is_admitted:
            self._unadmitted_at = raft.ticks
        waited_for_leader = raft.is_admitted and raft.ticks - self._unadmitted_at > self._wait_ticks
        if waited_for_leader and self._replayed and self._is_member:
            self._reads.end_recovery()
        self.active = self._reads.recovering
        # A member that started in term 0 has never had an entry, so it cannot have revealed one.
        has_empty_log = raft.first_status is not None and raft.first_status.term == 0
        if not self.active or (has_empty_log and not mark.exact):
            mark.settle(*keyspace.applied, keyspace.revision)
        if not self._holding:
            return frames
        self._held += frames
        self._held_bytes += sum([len(client.frame) + _FRAME_OVERHEAD_BYTES for client in frames])
        # Hold the frames until the time is up, the store has reached an exact mark, or too many bytes are held.
        if not (waited or (mark.exact and self._replayed) or self._held_bytes > HELD_BYTES_MAX):
            return []
        held = self._held
        self._held = []
        self._holding = False
        return held

    @property
    def _is_member(self) -> bool:
        return self._raft.member_id in configuration.members(self._keyspace.membership.configuration)

    @property
    def _replayed(self) -> bool:
        """Whether the store has applied every entry that this member is known to have revealed."""
        applied = self._keyspace.applied[0]
        first = self._raft.first_status
        # A mark that is only a lower bound does not suffice: the store must also reach raft's first commit index.
        return applied >= self._mark.index and (self._mark.exact or (first is not None and applied >= first.commit))
