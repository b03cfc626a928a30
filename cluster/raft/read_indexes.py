"""A member's part in linearizable reads: it requests, confirms and returns read indexes.

A leader confirms its leadership for a batch of reads with one *round* of heartbeats (reads.py). In a small cluster it
may also *offer* a follower to commit entries by itself (offers.py). While the leader has not committed them too, the
offer is *open*, and a read may have to wait for the highest offered index, which is the read's *bound*.

A follower's read needs the leader's bound, and a majority that was in the leader's term after the read arrived
(docs/internals/consensus.md has the argument). The follower asks for both at once:

    follower ─┬─ READ_INDEX ───▶ leader ─┬─ the two are a majority ──▶ READ_INDEX_REPLY, or READ_BOUND
              │                          └─ else ─┬──────────────────▶ UNCONFIRMED_BOUND ──┐
              │                                   └─ a round ────────▶ READ_INDEX_REPLY    ├─▶ the follower counts
              └─ CONFIRM_TERM ─▶ other voters ───────────────────────▶ CONFIRM_TERM_REPLY ─┘

The first result ends the read, so the round covers for voters that the follower cannot reach.

`ReadIndexes` is the base class of `Raft` (core.py). Pure.
"""

from __future__ import annotations

import random
from collections.abc import Collection

from cluster.raft.config import Config
from cluster.raft.elections import Elections
from cluster.raft.leadership import Leadership
from cluster.raft.log import Log
from cluster.raft.message import Message, MessageType
from cluster.raft.quorum import Voters
from cluster.raft.reads import Forwarded, Reads
from storage.log.entry import HardState


class ReadIndexes(Elections):
    """One member's part in linearizable reads. `Raft` describes the arguments."""

    def __init__(self, config: Config, log: Log, hard_state: HardState, rng: random.Random) -> None:
        super().__init__(config, log, hard_state, rng)
        self._leading: Leadership | None = None
        self._reads = Reads(rng.getrandbits(63))
        self._checked_round = 0  # the round that a majority had confirmed at the last quorum check
        self._asks_voters = True  # False while the leader sends no unconfirmed bounds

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

        The request itself confirms the term. If the sender and this leader are a majority, the leader responds at once,
        or sends the bound in advance if an offer is open. Otherwise it sends the bound for the sender to confirm. A
        request that is not finished by this waits for the next round. It is rejected if this member does not lead, or
        has too many reads.
        """
        leading = self._leading
        if leading and self._committed_in_term():
            bound = self.read_bound
            if not self._confirms_alone(m.sender):
                if leading.has_slow_rounds:
                    self._send_unconfirmed_bound(m, bound)
            elif bound == self.log.committed:
                self._send_bound(MessageType.READ_INDEX_REPLY, m, bound)
                return
            elif leading.offers.has_reported(m.sender):  # the round is then needed only if the disks stall
                self._send_bound(MessageType.READ_BOUND, m, bound)
        if not leading or not self._reads.add(m.sender, m.context):
            self._reject_read(m)

    def _send_bound(self, type: MessageType, request: Message, bound: int) -> None:
        self._send(Message(type, request.sender, self.id, self.term, bound, context=request.context))

    def _send_unconfirmed_bound(self, request: Message, bound: int) -> None:
        m = Message(MessageType.UNCONFIRMED_BOUND, request.sender, self.id, self.term, bound, context=request.context)
        m.hint = self.voters.fingerprint
        self._send(m)

    def _confirms_alone(self, follower: int) -> bool:
        """Whether the leader and `follower` together are a majority, so that its reads need no other voter."""
        return self._is_majority(self.voters, (self.leader, follower))

    def _is_majority(self, voters: Voters, members: Collection[int]) -> bool:
        """Whether `members` suffice to confirm the term for a follower's read."""
        return voters.is_majority(members)

    def _reject_read(self, m: Message) -> None:
        self._send(Message(MessageType.READ_INDEX_REPLY, m.sender, self.id, self.term, context=m.context, reject=True))

    # At a follower

    def _forward_reads(self, deadline: int) -> None:
        """Ask the leader for a read index for all waiting reads, and the other voters to confirm the term.
        The reads fail at the tick `deadline`."""
        request = self._reads.forward(deadline)
        self._send(Message(MessageType.READ_INDEX, self.leader, self.id, self.term, context=request))
        if self._asks_voters and not self._confirms_alone(self.id):
            for voter in self.voters:
                if voter != self.id and voter != self.leader:
                    self._send(Message(MessageType.CONFIRM_TERM, voter, self.id, self.term, context=request))

    def _on_confirm_term(self, m: Message) -> None:
        """Confirm that this member is still in the sender's term. It must have heard from that term's leader, whose
        heartbeats would reveal that it runs on an old copy of its data."""
        if self.leader:
            self._send(Message(MessageType.CONFIRM_TERM_REPLY, m.sender, self.id, self.term, context=m.context))

    def _on_confirm_term_reply(self, m: Message) -> None:
        self._reads.add_confirmer(m.context, m.sender)
        self._complete_bounded_reads()

    def _on_read_index_reply(self, m: Message) -> None:
        if self._reads.lacks_bound(m.context):
            self._asks_voters = False
        contexts = self._reads.complete(m.context)
        if m.reject:
            self._out.failed_reads += contexts
        else:
            self._out.reads += [(context, m.index) for context in contexts]

    def _on_read_bound(self, m: Message) -> None:
        self._reads.set_bound(m.context, m.index, None)
        self._complete_bounded_reads()

    def _on_unconfirmed_bound(self, m: Message) -> None:
        if m.sender == self.leader and self._has_voters_of(m):
            self._asks_voters = True
            self._reads.set_bound(m.context, m.index, self.voters)
            self._complete_bounded_reads()

    def _has_voters_of(self, bound: Message) -> bool:
        """Whether this member has the voters that the leader had when it sent `bound`. Only their majority counts."""
        return bound.hint == self.voters.fingerprint

    def _complete_bounded_reads(self) -> None:
        if self._reads.has_bounds:
            self._out.reads += self._reads.complete_up_to(self.log.committed, self._is_confirmed)

    def _is_confirmed(self, request: Forwarded) -> bool:
        """Whether a majority has confirmed the term for `request`. The leader has done so by sending the bound, and
        this member by sending the request."""
        voters = request.voters
        return voters is None or self._is_majority(voters, [self.leader, self.id, *request.confirmers])
