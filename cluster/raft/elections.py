"""Elections: a member's term, vote and role.

              timeout                 majority would vote            majority voted
    FOLLOWER ---------> PRE_CANDIDATE -------------------> CANDIDATE ---------------> LEADER
        ^                    |                                 |                        |
        +--------------------+---------------------------------+------------------------+
             a leader of this term, or any higher term, or no contact with a quorum for an election timeout

**After a crash of the leader** (`replace_leader`), all followers ask for pre-votes at the same moment, so no random
timeout separates them. For one election timeout they *hurry*, and rank takes the place of chance: the more up-to-date
log, then the higher ID. A pre-candidate withdraws in favor of one of higher rank. It refuses one of lower rank and asks
it in return, because that member may have ignored the first request while it still had a leader. If two become
candidates all the same, which takes more than three voters, the one of higher rank soon tries again. These rules only
withhold or repeat pre-votes, so they cannot affect safety.

`Elections` is a base class of `Raft` (core.py), which adds log replication, reads and membership changes. Pure.
"""

from __future__ import annotations

import random
from enum import IntEnum
from typing import Final

from cluster.raft.config import Config
from cluster.raft.log import Log
from cluster.raft.message import Message, MessageType
from cluster.raft.quorum import VoteResult, Voters
from cluster.raft.ready import Ready
from cluster.raft.writes import Writes
from storage.log.entry import HardState

SPLIT_TICKS: Final = 2
"""The shortened election timeout that ends a split vote after a leader's crash. A candidate uses it once a rival of
lower rank has asked for its vote."""


class Role(IntEnum):
    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


class Elections:
    """One member's part in elections. `Raft` describes the arguments."""

    def __init__(self, config: Config, log: Log, hard_state: HardState, rng: random.Random) -> None:
        assert hard_state.commit <= log.last_index, (hard_state, log.last_index)
        self.config = config
        self.id = config.id
        self.log = log
        # The newest configuration in the log proves that the one before it was committed, whatever the hard state says.
        log.commit_to(max(hard_state.commit, log.configurations.known_committed))
        self.configuration = log.configurations.commit(log.committed)
        """The newest configuration that this member knows to be committed. Immutable: a change replaces it."""
        self.voters = self._voters()
        self.writes = Writes(log, hard_state)
        self.eligible = True
        """Whether this member may campaign. The caller sets it to False while this member could not serve clients."""
        self.role = Role.FOLLOWER
        self.leader = 0
        """The leader of this term; 0 if it is unknown."""
        self.term = hard_state.term
        self.vote = hard_state.vote
        if log.last_term > self.term:
            # A crash tore a write: entries of a new term are on disk, but not the hard state. So this member has not
            # sent anything in that term.
            self.term = log.last_term
            self.vote = 0
        self._rng = rng
        self._elapsed = 0
        self._timeout = 0
        # The ticks left of the fast election after a leader's crash (see the module docstring). They count down only
        # while this member does not lead.
        self._hurry = 0
        self._votes: dict[int, bool] = {}
        self._is_forced = False  # the last candidacy was requested by the leader
        self._out = Ready()

    @property
    def own_vote_pending(self) -> bool:
        """Whether this member is a candidate whose vote for itself is not durable yet,
        so that it has not requested votes."""
        return self.role is Role.CANDIDATE and self.id not in self._votes

    def _voters(self) -> Voters:
        """The members that may vote. Learners are not among them."""
        return Voters(self.configuration.voters, self.configuration.outgoing)

    def campaign(self) -> None:
        """Start an election now, as after an election timeout. A leader ignores this."""
        if self.role is not Role.LEADER:
            self._campaign(pre=True)

    def replace_leader(self) -> None:
        """Give up the leader, which seems to have crashed, and campaign at once. If the leader is alive after all, the
        other members ignore the campaign, and the leader's next message ends it. A leader ignores this call."""
        if self.role is not Role.LEADER:
            self._hurry = self.config.election_ticks
            self._campaign(pre=True)

    def _tick_election(self) -> None:
        """Handle a tick of a member that does not lead: campaign if the election timeout has passed. During the fast
        election after a leader's crash, also repeat the pre-vote requests that have no response."""
        self._hurry = max(0, self._hurry - 1)
        # A candidate that waits for its disk has not requested votes yet. With a slow disk, another term would only
        # make the queue of writes longer.
        if self._elapsed >= self._timeout and not self.own_vote_pending:
            self._campaign(pre=True)
        elif self._hurry and self.role is Role.PRE_CANDIDATE:
            for voter in self.voters:
                if voter not in self._votes:
                    self._request_pre_vote(voter)

    # Terms and roles

    def _on_higher_term(self, m: Message) -> bool:
        """Handle a message whose term is above this member's: become a follower in that term, unless the message is a
        pre-vote request or a granted pre-vote. Returns False, and changes nothing, for an unforced vote or pre-vote
        request that arrives while the leader is active. The caller must ignore that message."""
        if m.type in (MessageType.PRE_VOTE, MessageType.VOTE):
            in_lease = self.leader != 0 and self._elapsed < self.config.election_ticks
            if in_lease and not m.force:
                return False  # dissertation 4.2.3: don't disturb an active leader
            if m.type is MessageType.PRE_VOTE:
                return True  # a pre-vote is for a future term
        if m.type is MessageType.PRE_VOTE_REPLY and not m.reject:
            return True  # a granted pre-vote carries the future term that we asked for
        self._become_follower(m.term)
        return True

    def _reset(self, term: int) -> None:
        """Forget the leader and the votes, at the beginning of a term or a role."""
        assert term >= self.term, (term, self.term)
        if term > self.term:
            self.term = term
            self.vote = 0
        self.leader = 0
        self._elapsed = 0
        ticks = self.config.election_ticks
        alone = len(self.voters) == 1 and self.id in self.voters  # there is no other leader to wait for
        self._timeout = 1 if alone else self._rng.randrange(ticks, 2 * ticks)
        self._votes = {}

    def _become_follower(self, term: int) -> None:
        """Become a follower in `term`. The leader is unknown until a message from it arrives."""
        self.writes.withdraw(MessageType.VOTE)  # a candidate's requests that still wait for the disk
        self._reset(term)
        self.role = Role.FOLLOWER

    def _campaign(self, *, pre: bool, force: bool = False) -> None:
        """Start a pre-vote if `pre`, or else an election in the next term. With `force`, the voters consider the
        request even if they have recently heard from a leader. A member that may not lead becomes a follower instead.
        """
        if not self.eligible or self.id not in self.voters:
            self._become_follower(self.term)
            return
        others = [voter for voter in self.voters if voter != self.id]
        if pre:
            self._reset(self.term)
            self.role = Role.PRE_CANDIDATE
            for voter in others:
                self._request_pre_vote(voter)
            self._record_vote(self.id, True)  # a pre-vote is not binding, so it is not persisted
        else:
            self._reset(self.term + 1)
            self.role = Role.CANDIDATE
            self.vote = self.id
            self._is_forced = force
            for voter in others:
                self._request_vote(voter)

    def _request_vote(self, voter: int) -> None:
        log = self.log
        self._hold(
            Message(MessageType.VOTE, voter, self.id, self.term, log.last_index, log.last_term, force=self._is_forced)
        )

    def _repeat_vote_request(self, member: int) -> None:
        if member not in self.voters or member in self._votes:
            return
        if self.role is Role.PRE_CANDIDATE:
            self._request_pre_vote(member)
        elif self.role is Role.CANDIDATE and not self.own_vote_pending:
            self._request_vote(member)

    def _request_pre_vote(self, voter: int) -> None:
        log = self.log
        self._send(Message(MessageType.PRE_VOTE, voter, self.id, self.term + 1, log.last_index, log.last_term))

    def _become_leader(self) -> None:
        assert self.role is Role.CANDIDATE, self.role
        assert self._votes.get(self.id), "votes were requested before the own vote was on disk"
        self._reset(self.term)
        self.role = Role.LEADER
        self.leader = self.id
        self._hurry = 0

    # Votes

    def _on_vote(self, m: Message) -> None:
        """Grant or refuse a request for a vote or a pre-vote. A granted vote is sent only once it is durable, and a
        pre-vote is not stored. A candidate that may not know that a membership change is committed is first sent the
        commit index."""
        granted = self._may_vote(m) and self._is_up_to_date(m)
        if self._hurry and self._prevails(m):  # after a leader's crash, rank decides between two pre-candidates
            granted = False
        if self._may_lack_change(m, granted):
            self._send_committed(m.sender, min(self.log.committed, m.index))
        if m.type is MessageType.PRE_VOTE:
            term = m.term if granted else self.term
            self._send(Message(MessageType.PRE_VOTE_REPLY, m.sender, self.id, term, reject=not granted))
            return
        reply = Message(MessageType.VOTE_REPLY, m.sender, self.id, self.term, reject=not granted)
        if granted:
            self.vote = m.sender
            self._elapsed = 0
            self._hold(reply)  # after a crash this member could otherwise vote again in this term (paper 5.2)
        else:
            self._send(reply)

    def _prevails(self, m: Message) -> bool:
        """Break the tie between two members that campaign at once after a leader's crash. Returns whether this member
        refuses the request `m`, which it does if both are pre-candidates and it has the higher rank (the more
        up-to-date log, then the higher ID).

        A pre-candidate of higher rank also asks the sender for its pre-vote, and one of lower rank becomes a follower.
        A candidate that outranks a rival candidate shortens its election timeout.
        """
        outranks = (self.log.last_term, self.log.last_index, self.id) > (m.log_term, m.index, m.sender)
        if m.type is MessageType.PRE_VOTE and self.role is Role.PRE_CANDIDATE and m.term == self.term + 1:
            if not outranks:
                self._become_follower(self.term)
            elif m.sender in self.voters:
                self._request_pre_vote(m.sender)
            return outranks
        if m.type is MessageType.VOTE and self.role is Role.CANDIDATE and outranks:
            self._timeout = min(self._timeout, SPLIT_TICKS)
        return False

    def _may_vote(self, m: Message) -> bool:
        """Whether this member is still free to vote for the sender. A member votes once per term, for the first
        candidate that asks, and not if it already knows the term's leader."""
        if m.type is MessageType.PRE_VOTE and m.term > self.term:
            return True
        return self.vote == m.sender or (self.vote == 0 and self.leader == 0)

    def _is_up_to_date(self, m: Message) -> bool:
        """Whether the candidate's log is at least as up to date as this member's,
        which a vote requires (paper 5.4.1)."""
        return (m.log_term, m.index) >= (self.log.last_term, self.log.last_index)

    def _may_lack_change(self, m: Message, granted: bool) -> bool:
        """Whether the candidate that sent `m` may have the newest membership change in its log without knowing that it
        is committed. The candidate would then count removed voters, which may be gone, and could never win. `granted`
        says whether this member grants the request."""
        # A removed member can have a longer log than the candidate, and would then refuse it again and again. A voter
        # informs every pre-candidate whose log reaches the change.
        if self.id not in self.voters:
            return not granted
        return m.type is MessageType.PRE_VOTE and 0 < self.log.configurations.since <= m.index

    def _send_committed(self, to: int, index: int) -> None:
        """Tell a member that entry `index` is committed, unless the log no longer has that entry's term."""
        if index and index >= self.log.first_index - 1:  # the log keeps the term of the last entry that it has released
            term = self.log.term(index)
            self._send(Message(MessageType.COMMITTED, to, self.id, self.term, index=index, log_term=term))

    def _inform_refuser(self, m: Message) -> None:
        """Send the commit index to a member that has refused this member's pre-vote. It may have the most up-to-date
        log without knowing that its promotion is committed. It would then neither vote nor campaign."""
        if m.reject and self.role is Role.PRE_CANDIDATE and self.log.configurations.since:
            self._send_committed(m.sender, self.log.committed)

    def _on_vote_reply(self, m: Message) -> None:
        if m.type is MessageType.VOTE_REPLY:
            asked = self.role is Role.CANDIDATE
        else:
            self._inform_refuser(m)
            # A grant carries the term that was asked for, so one with another term belongs to an earlier campaign.
            asked = self.role is Role.PRE_CANDIDATE and (m.reject or m.term == self.term + 1)
        if asked:
            self._record_vote(m.sender, not m.reject)

    def _record_vote(self, voter: int, granted: bool) -> None:
        """Count a voter's first response, and act if the outcome is decided. A won pre-vote starts the election, and a
        won election makes this member the leader. It becomes a follower if it has lost, or has become ineligible
        meanwhile."""
        self._votes.setdefault(voter, granted)
        vote_result = self._election_outcome()
        if vote_result is VoteResult.LOST:
            self._become_follower(self.term)
        elif vote_result is VoteResult.WON:
            if self.role is Role.PRE_CANDIDATE:
                self._campaign(pre=False)
            elif self.eligible:
                self._become_leader()
            else:
                self._become_follower(self.term)

    def _election_outcome(self) -> VoteResult:
        return self.voters.vote_result(self._votes)

    def _on_timeout_now(self, m: Message) -> None:
        if self.role is Role.FOLLOWER:
            self._campaign(pre=False, force=True)

    # Messages

    def _send(self, m: Message) -> None:
        """Send a message that claims nothing about this member's disk."""
        self._out.messages.append(m)

    def _hold(self, m: Message) -> None:
        """Send a message when everything that has happened until now is durable."""
        self.writes.hold(m)
