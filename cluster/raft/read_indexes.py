"""A member's part in linearizable reads: it requests, confirms and returns read indexes.

A leader confirms its leadership for a batch of reads with one *round* of heartbeats (reads.py). In a small cluster it
may also *offer* a follower to commit entries by itself (offers.py). While the leader has not committed them too, the
offer is *open*, and a read may have to wait for the highest offered index, which is the read's *bound*.

`ReadIndexes` is the base class of `Raft` (core.py). Pure.
"""

from __future__ import annotations

import random

from cluster.raft.config import Config
from cluster.raft.elections import Elections
from cluster.raft.leadership import Leadership
from cluster.raft.log import Log
from cluster.raft.message import Message, MessageType
from cluster.raft.reads import Reads
from storage.log.entry import HardState


class ReadIndexes(Elections):
    """One member's part in linearizable reads. `Raft` describes the arguments."""

    def __init__(self, config: Config, log: Log, hard_state: HardState, rng: random.Random) -> None:
        super().__init__(config, log, hard_state, rng)
        self._leading: Leadership | None = None
        self._reads = Reads(rng.getrandbits(63))
        self._checked_round = 0  # the round that a majority had confirmed at the last quorum check

    @property
    def read_round(self) -> int:
        """The newest round of reads that this member has opened as a leader."""
        return self._reads.round

    @property
    def read_bound(self) -> int:
        """The highest index that any member can have committed in this term. Valid only at a leader."""
        return max(self.log.committed, self._leading.offers.highest if self._leading else 0)

    def read_index(self, context: int) -> None:
        """Request the index that this member must have applied before it serves a linearizable read that has arrived.

        The result appears in `Ready.reads`. On failure, `context` appears in `Ready.failed_reads`: immediately if no
        leader is known or too many reads are pending; later if the leader or the term changes, or the leader does not
        respond for an election timeout.

        Args:
          context: 64 bits that identify this request and no other.
        """
        if not self.leader or not self._reads.add(self.id, context):
            self._out.failed_reads.append(context)

    def delayed_reads(self) -> list[tuple[int, int]]:
        """The contexts and bounds of this leader's own reads that a majority has confirmed, but that wait for an open
        offer. The oldest comes first."""
        if self._leading is None or not self._reads.has_rounds:
            return []
        delayed = self._reads.up_to(self._leading.round_at_majority())
        return [(read.context, bound) for read, bound in delayed if read.sender == self.id]

    def _fail_stalled_reads(self, leading: Leadership) -> None:
        """Fail the reads that cannot finish: all of them if nothing is committed in this term yet, and those that have
        waited for an open offer since the last quorum check.

        Call this at each quorum check, so that reads do not pile up while the followers' disks hang or are full.
        """
        if not self._committed_in_term():
            self._out.failed_reads += self._reads.drop(self.id)
        delayed = self._reads.abandon(self._checked_round)
        self._out.failed_reads += [read.context for read in delayed if read.sender == self.id]
        self._checked_round = leading.round_at_majority()

    def _committed_in_term(self) -> bool:
        return self.log.term(self.log.committed) == self.term

    def _open_round(self, leading: Leadership) -> None:
        if self._reads.waiting and self._committed_in_term():
            self._reads.open_round(self.read_bound)
            leading.set_own_read_round(self._reads.round)
            leading.request_confirmation(self._reads.round)
            self._confirm_reads(leading)  # a single voter is a majority

    def _confirm_reads(self, leading: Leadership) -> None:
        """Finish the reads whose round a majority has confirmed, unless they still wait for an open offer. This
        member's own go into `Ready.reads`, and the others' are sent to their members."""
        if not self._reads.has_rounds:
            return
        committed = self.log.committed
        confirmed = leading.round_at_majority()
        reported = leading.offers.reported_round(committed, confirmed)
        for (sender, context), index in self._reads.confirm(confirmed, committed=committed, reported=reported):
            if sender == self.id:
                self._out.reads.append((context, index))
            else:
                m = Message(MessageType.READ_INDEX_REPLY, sender, self.id, self.term, index=index, context=context)
                self._send(m)

    def _on_read_index(self, m: Message) -> None:
        """Handle another member's request for a read index.

        If the sender and this leader are a majority, the request itself confirms the leadership. The leader then
        responds at once, or sends the bound in advance if an offer is open. A request that is not finished by this
        waits for the next round. It is rejected if this member does not lead, or has too many reads.
        """
        leading = self._leading
        if leading and self._confirms_alone(m.sender) and self._committed_in_term():
            bound = self.read_bound
            if bound == self.log.committed:
                self._send(
                    Message(MessageType.READ_INDEX_REPLY, m.sender, self.id, self.term, bound, context=m.context)
                )
                return
            if leading.offers.has_reported(m.sender):  # the round is then needed only if the disks stall
                self._send(Message(MessageType.READ_BOUND, m.sender, self.id, self.term, bound, context=m.context))
        if not leading or not self._reads.add(m.sender, m.context):
            self._reject_read(m)

    def _confirms_alone(self, follower: int) -> bool:
        """Whether the leader and `follower` together are a majority. The follower's request for a read index then
        confirms the leadership, without a round of heartbeats."""
        return self.voters.enough_others == 1 and follower in self.voters

    def _reject_read(self, m: Message) -> None:
        self._send(Message(MessageType.READ_INDEX_REPLY, m.sender, self.id, self.term, context=m.context, reject=True))

    def _on_read_index_reply(self, m: Message) -> None:
        contexts = self._reads.complete(m.context)
        if m.reject:
            self._out.failed_reads += contexts
        else:
            self._out.reads += [(context, m.index) for context in contexts]

    def _on_read_bound(self, m: Message) -> None:
        self._reads.set_bound(m.context, m.index)
        self._complete_bounded_reads()

    def _complete_bounded_reads(self) -> None:
        self._out.reads += self._reads.complete_up_to(self.log.committed)
