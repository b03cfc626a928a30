"""Members that each lack one condition for reads at a follower (docs/internals/consensus.md). The model, reads.pml,
knows the same names."""

from __future__ import annotations

from collections.abc import Collection

from cluster.raft.core import Raft
from cluster.raft.message import Message, MessageType
from cluster.raft.quorum import Voters
from cluster.raft.reads import Forwarded


class NeedsNoConfirmation(Raft):
    """Reads at the leader's unconfirmed bound."""

    def _is_confirmed(self, request: Forwarded) -> bool:
        return True


class CountsLearners(Raft):
    def _is_majority(self, voters: Voters, members: Collection[int]) -> bool:
        return 2 * len(members) > len(voters)


class CountsOneHalf(Raft):
    """Ignores the outgoing voters of a joint configuration."""

    def _is_majority(self, voters: Voters, members: Collection[int]) -> bool:
        return Voters(voters.incoming).is_majority(members)


class CountsInItsOwnConfiguration(Raft):
    def _has_voters_of(self, bound: Message) -> bool:
        return True


class ConfirmsAnOldTerm(Raft):
    def _on_lower_term(self, m: Message) -> None:
        super()._on_lower_term(m)
        if m.type is MessageType.CONFIRM_TERM:
            self._send(Message(MessageType.CONFIRM_TERM_REPLY, m.sender, self.id, m.term, context=m.context))


class TakesOldConfirmations(Raft):
    """Counts a voter's confirmation for all later requests of the term."""

    def _reset(self, term: int) -> None:
        super()._reset(term)
        self._ever_confirmed: set[int] = set()

    def _on_confirm_term_reply(self, m: Message) -> None:
        self._ever_confirmed.add(m.sender)
        super()._on_confirm_term_reply(m)

    def _is_majority(self, voters: Voters, members: Collection[int]) -> bool:
        return super()._is_majority(voters, {*members, *self._ever_confirmed})


class NamesABoundBeforeItsFirstCommit(Raft):
    def _on_read_index(self, m: Message) -> None:
        if self._leading and not self._committed_in_term():
            self._send_unconfirmed_bound(m, self.read_bound)
        super()._on_read_index(m)


class NamesItsCommitIndex(Raft):
    """Leaves its open offers out of an unconfirmed bound."""

    def _send_unconfirmed_bound(self, request: Message, bound: int) -> None:
        super()._send_unconfirmed_bound(request, self.commit)


ALL = [value for value in list(globals().values()) if isinstance(value, type) and Raft in value.__bases__]
