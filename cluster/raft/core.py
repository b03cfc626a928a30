"""The consensus core: one member of a Raft cluster, without a clock, a disk or a network.

    Raft            messages, commits, and changes of the membership
      Elections     terms, votes and roles: a base class                              elections.py
      ReadIndexes   linearizable reads: a base class                                  read_indexes.py, reads.py
      Leadership    leader state: the followers' progress, and replication            leadership.py
      Log           the entries, and the configurations among them                    log.py, membership.py
      Writes        what goes to the disk, and the messages that wait for it          writes.py
      Offers        a leader's permissions for followers to commit by themselves      offers.py

`step` (a peer's message), `tick`, `propose`, `read_index`, `campaign`, `transfer_leadership`, `change`, `restore` and
`appended` are the inputs. They change this object and queue the results. `ready` returns all results since the last
call. Everything that happened between two calls shares one write, one append per peer and one round of heartbeats.

The protocol is that of the Raft paper (Ongaro, Ousterhout: "In Search of an Understandable Consensus Algorithm", here
"the paper") and of Ongaro's dissertation. Its safety also rests on these rules:

- *No message claims something that is not on this member's disk yet* (writes.py).
- *A leader counts its own copy of an entry only when it is durable*, like any other member's. A completed write counts
  only if the member is still in the term of that write and still has its last entry. Otherwise the write of a replaced
  entry could mark its unwritten replacement as durable (ABA).
- *Only entries of the leader's own term are committed by counting* (paper 5.4.2, figure 8).
- *Timeouts keep a leader stable, but reads never rely on them.* Pre-vote keeps a partitioned member from disrupting the
others, and check-quorum makes a partitioned leader step down. Reads are always confirmed by a majority (reads.py).
- *A change of the membership takes effect when it is committed, and there is one at a time* (membership.py). Until a
  new leader has committed an entry of its own term, it assumes that its log holds an uncommitted change. A member uses
  the new configuration as soon as it knows the commit, and never campaigns, counts votes or serves reads under one that
  it knows to be replaced. A removed leader commits its own removal, sends the commit index to the others, asks the most
  up-to-date one to take over, and steps down.

A forwarded proposal, a read or any message may be lost, and the caller retries. If it knows of a loss, `resend` repeats
the pending requests except proposals, which the core does not keep.

Every decision that safety depends on is a small method, so that tests can replace it with a wrong one. Pure.
"""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence

from cluster.raft.config import Config
from cluster.raft.elections import Role
from cluster.raft.leadership import Leadership, TransferRefused
from cluster.raft.log import Log
from cluster.raft.membership import Change, ChangeKind, ChangeRefused, changed, leave_joint
from cluster.raft.message import DropReason, Message, MessageType, ProposalDropped
from cluster.raft.progress import Progress
from cluster.raft.read_indexes import ReadIndexes
from cluster.raft.ready import Append, Ready, SnapshotMetadata
from cluster.raft.succession import Succession
from cluster.raft.writes import written_bytes
from storage.log.configuration import Configuration, encode, members
from storage.log.entry import Entry, EntryKind, HardState

__all__ = [
    "Append",
    "Change",
    "ChangeKind",
    "ChangeRefused",
    "Config",
    "ProposalDropped",
    "Raft",
    "Ready",
    "Role",
    "SnapshotMetadata",
    "TransferRefused",
]


class Raft(ReadIndexes):
    """The Raft state machine of one member. Not thread-safe.

    Args:
      log: the log on disk, and the configuration at its beginning. Only this object uses it from now on.
      hard_state: the latest hard state on disk; HardState() for a new member.
      rng: draws election timeouts and the initial read request number. It must not repeat after a restart.
    """

    def __init__(self, config: Config, log: Log, hard_state: HardState, rng: random.Random) -> None:
        super().__init__(config, log, hard_state, rng)
        self.succession = Succession(config, log)
        self._ticks = 0
        self._heartbeat_elapsed = 0
        self._acknowledged = 0  # the last index acknowledged to the leader of this term
        self._offer = 0  # the highest index that the leader of this term has offered
        self._handlers = {
            MessageType.PRE_VOTE: self._on_vote,
            MessageType.PRE_VOTE_REPLY: self._on_vote_reply,
            MessageType.VOTE: self._on_vote,
            MessageType.VOTE_REPLY: self._on_vote_reply,
            MessageType.APPEND: self._on_append,
            MessageType.APPEND_REPLY: self._on_append_reply,
            MessageType.HEARTBEAT: self._on_heartbeat,
            MessageType.HEARTBEAT_REPLY: self._on_heartbeat_reply,
            MessageType.COMMIT: self._on_commit,
            MessageType.TIMEOUT_NOW: self._on_timeout_now,
            MessageType.PROPOSE: self._on_propose,
            MessageType.PROPOSE_REPLY: self._on_propose_reply,
            MessageType.READ_INDEX: self._on_read_index,
            MessageType.READ_INDEX_REPLY: self._on_read_index_reply,
            MessageType.COMMITTED: self._on_committed,
            MessageType.OFFER: self._on_offer,
            MessageType.REPORT: self._on_report,
            MessageType.READ_BOUND: self._on_read_bound,
            MessageType.UNCONFIRMED_BOUND: self._on_unconfirmed_bound,
            MessageType.CONFIRM_TERM: self._on_confirm_term,
            MessageType.CONFIRM_TERM_REPLY: self._on_confirm_term_reply,
        }
        self._reset(self.term)

    # State

    @property
    def commit(self) -> int:
        return self.log.committed

    @property
    def applicable(self) -> int:
        """The highest index that can be applied. Entries up to it are committed and durable on this member, so that
        after a crash the store is not ahead of the log.

        A membership change also waits until the commit index on disk covers it. An operator who sees a member removal
        succeed may shut that member down, so the remaining members must not forget the removal.
        """
        return min(self.log.durably_committed, self.writes.unproven_change - 1)

    @property
    def transferee(self) -> int:
        """The member that this leader is transferring the leadership to; 0 if there is none."""
        return self._leading.transferee if self._leading else 0

    @property
    def alone(self) -> bool:
        """Whether this member is the leader of a single-member cluster with no membership change pending. Until a
        change is proposed, only this member serves clients."""
        leading = self._leading
        return bool(
            leading
            and members(self.configuration) == [self.id]
            and self._committed_in_term()
            and self._may_change(leading)
        )

    @property
    def has_ready(self) -> bool:
        """Whether `ready` would return anything. A new commit index does not count: check `applicable` for that."""
        out = self._out
        return bool(
            out.messages
            or self.writes.due(self.term, self.vote)
            # A leader opens no round for reads until it has committed an entry of its term.
            or (self._reads.waiting and (not self._leading or self._committed_in_term()))
            or (self._leading and self._leading.due)
            or out.reads
            or out.failed_reads
            or out.rejected
            or out.snapshots
        )

    @property
    def waits_for_disk(self) -> bool:
        """Whether a write is in flight whose completion should wake the process, because `appended` would
        then have an effect.

        A leader's own write has no effect while it still needs its followers' responses for a commit, unless it lets
        followers commit by themselves (offers.py).
        """
        in_flight = self.writes.in_flight
        # `offers.near` lists the followers that the leader has chosen to commit by themselves.
        if not in_flight or self._leading is None or self._leading.offers.near:
            return bool(in_flight)
        if self.log.committed > self.log.stable_index or self._leading.waits_for_own_disk:
            return True
        return any(append.messages for append in in_flight)  # held back before this member became the leader

    def agreed_index(self, term: int) -> int:
        """The index up to which this member's log certainly agrees with that of the leader of `term`, judged by this
        member's own state: the term of its last entry, its commit index, and what it has acknowledged."""
        if self.log.last_term == term:
            return self.log.last_index
        acknowledged = self._acknowledged if term == self.term else 0
        return max(self.log.committed, acknowledged)

    # Inputs

    def step(self, message: Message) -> None:
        """Process a peer's message. A stale message, or one for another member, changes nothing.

        Check a message from the network with `validation.validate_message` first. An invalid one can fail an assertion
        here.
        """
        if message.to != self.id or message.sender == self.id:
            return
        if message.term > self.term:
            if not self._on_higher_term(message):
                return
        elif message.term < self.term:
            self._on_lower_term(message)
            return
        self._handlers[message.type](message)

    def tick(self) -> None:
        """Advance the logical clock by one tick, and fail the forwarded reads that have timed out.

        A member that does not lead campaigns if its election timeout has passed. A leader sends its periodic
        heartbeats. Once per election timeout it also abandons a pending transfer, and steps down unless a majority has
        been active.
        """
        self._ticks += 1
        self._elapsed += 1
        self._out.failed_reads += self._reads.expire(self._ticks)
        self.succession.tick(self.other_voters())
        leading = self._leading
        if leading is None:
            self._tick_election()
            return
        if self._elapsed >= self.config.election_ticks:
            self._elapsed = 0
            leading.transferee = 0  # the transfer took too long: accept proposals again
            if not leading.check_quorum():
                self._become_follower(self.term)
                return
            self._fail_stalled_reads(leading)
            self._leave_joint()  # in case a leadership transfer delayed it
        self._heartbeat_elapsed += 1
        if self._heartbeat_elapsed >= self.config.heartbeat_ticks:
            self._heartbeat_elapsed = 0
            self._reads.round += 1  # a round without reads, to measure which members respond, and how fast
            leading.heartbeat(self._reads.round)

    def set_distances(self, distances: Mapping[int, float]) -> None:
        """Record the leader's measured round trips to the members that respond, by member id, and choose the followers
        that get offers (offers.py). A member that does not lead ignores this. Safety does not depend on the values."""
        if self._leading:
            self._leading.set_distances(distances)
            candidates = {member: distances[member] for member in distances if self._may_commit_alone(member)}
            self._leading.offers.choose(candidates)

    def propose(self, data: bytes, context: int = 0) -> None:
        """Append `data`, which must not be empty, to the log of the leader.

        The proposal has succeeded only once its entry is committed. It may get lost on its way to the leader.
        If the leader refuses it, `Ready.rejected` has `context`.

        Raises:
          ProposalDropped: the proposal is certainly not in the log.
        """
        if not data:
            raise ValueError("only a new leader appends an empty entry")
        if self._leading:
            reason = self._leading.propose(data)
            if reason is not None:
                raise ProposalDropped(reason)
        elif self.leader:
            self._send(Message(MessageType.PROPOSE, self.leader, self.id, self.term, context=context, data=data))
        else:
            raise ProposalDropped(DropReason.NO_LEADER)

    def resend(self, member: int) -> None:
        """Repeat the requests for which `member` owes a response, because messages to or from it may have been lost: a
        leader's heartbeat, a follower's read index requests, or a candidate's vote request. Proposals are not repeated.
        This is safe at any time, because Raft tolerates duplicates."""
        if self._leading:
            self._leading.resend(member, self._reads.round)
        elif member == self.leader:
            for request in self._reads.requests():
                self._send(Message(MessageType.READ_INDEX, member, self.id, self.term, context=request))
        else:
            self._repeat_vote_request(member)

    def transfer_leadership(self, to: int) -> None:
        """Transfer the leadership to the voter `to`, as soon as its log is complete.

        The leader refuses proposals meanwhile, and gives up after an election timeout. A second call for another member
        replaces the first. A transfer to the leader itself does nothing. Raises TransferRefused.
        """
        if self._leading is None:
            raise TransferRefused("not the leader")
        if self._leading.transfer(to):
            self._elapsed = 0  # the transfer has a whole election timeout

    def other_voters(self) -> dict[int, Progress]:
        """The progress of the other voters, among which `succession` chooses. Empty unless this member leads."""
        return self._leading.other_voters() if self._leading else {}

    def best_successor(self) -> int:
        """The voter that ranks first as this leader's successor (succession.py).
        0 if no other voter has responded lately."""
        return self.succession.best(self.other_voters(), self.transferee)

    def change(self, changes: Sequence[Change], context: bytes = b"") -> int:
        """Propose a membership change. Only the leader can do this. `context` is stored in the entry.

        The change is complete when its entry is committed, which all members learn from the log. If more than one voter
        changes, the entry makes the configuration joint, and the leader adds a second entry that ends this. Without
        changes, the entry only stores the context.

        Returns the index of the entry. Like any entry, it may get lost if the leader changes.
        Raises:
          ChangeRefused: nothing was appended. Only one change at a time is possible, and one voter must remain.
        """
        leading = self._leading
        if leading is None:
            raise ChangeRefused("not the leader")
        if leading.transferee:
            raise ChangeRefused("leadership is being transferred")
        if not self._may_change(leading):
            raise ChangeRefused("another change may be pending")
        entry = self._configuration_entry(changed(self.configuration, changes), context)
        if written_bytes(entry) + self.config.reserve_bytes > self.writes.free_bytes:
            raise ChangeRefused(DropReason.NO_SPACE)
        self._append_configuration(leading, entry)
        return entry.index

    def match(self, member: int) -> int:
        """The match index of `member`: its log is known to agree with the leader's up to there. It shows whether a
        learner has caught up."""
        return self._leading.match(member) if self._leading else 0

    def snapshot_ended(self, member: int) -> None:
        """Report that the snapshot which `Ready.snapshots` requested for `member` was restored or has failed.

        Call this once for each such request, whichever member sent the snapshot. The leader learns from `member` itself
        how long its log is. If it still lacks the beginning of the log after the next heartbeat, `Ready.snapshots`
        names it again.
        """
        if self._leading:
            self._leading.snapshot_ended(member)

    def restore(self, snapshot: SnapshotMetadata) -> bool:
        """Replace the log with a snapshot, which must be durable beside the store in use.

        Returns True if the log now restarts after the snapshot. The caller then replaces the store as soon as the
        `Append` with this snapshot is durable; writes.py explains the order. Returns False if the snapshot is old or
        the log contains its last entry; the caller then discards it. In both cases the leader is sent this member's
        commit index.
        """
        restores = self._should_restore(snapshot)
        if restores:
            if snapshot.term > self.term or self.role is not Role.FOLLOWER:
                self._become_follower(max(self.term, snapshot.term))
            self.log.restore(*snapshot)
            self._switch_configuration()
            self.writes.restore(snapshot)
        if self.leader not in (0, self.id):
            self._hold(Message(MessageType.APPEND_REPLY, self.leader, self.id, self.term, index=self.log.committed))
        return restores

    def announce_log_start(self, to: int) -> None:
        """Tell member `to` that the last entry which this member has compacted away is committed.

        This member needs a snapshot that reaches that entry. While there is no leader, `to` may have the entry without
        knowing that it is committed. It would then not apply the entry, and could not provide such a snapshot.
        """
        self._send_committed(to, self.log.first_index - 1)

    def release(self, index: int) -> None:
        """Compact the log up to `index`. This member's store must have applied these entries durably.

        A member that still lacks some of them will need a snapshot, which costs more than entries. So keep some for
        slow members, and don't release entries after a snapshot that is on its way to a member.
        """
        self.log.release(index)
        if self._leading:
            self._leading.released()

    def appended(self, append: Append) -> None:
        """Report that `append` is durable.
        Call this once for each Append, in the order in which `ready` returned them."""
        self._out.messages += self.writes.complete(append)
        if not self._is_current(append):
            return
        self.log.stable_to(append.last_index)
        if self._leading:
            self._leading.set_own_match(self.log.stable_index)
            self._advance_commit(self._leading)
            self._send_offers(self.log.stable_index)
        elif self.role is Role.CANDIDATE:
            # This write held the candidate's vote for itself. The requests for votes leave only now, so the others get
            # a whole timeout to respond.
            self._elapsed = 0
            self._record_vote(self.id, True)
        else:
            self._take_offer()

    def _is_current(self, append: Append) -> bool:
        """Whether this member is still in the term of the completed write `append`, and its log still has the write's
        last entry. The index alone could belong to a replaced entry (ABA)."""
        return append.term == self.term and self.log.matches(append.last_index, append.last_term)

    def ready(self) -> Ready:
        """Return all results since the last call. Each call costs messages and a write, so process all inputs first."""
        if self._leading:
            self._open_round(self._leading)
            self._leading.replicate()
        elif self._reads.waiting:
            self._forward_reads(self._ticks + self.config.election_ticks)
        out = self._out
        self._out = Ready()
        self.writes.prepare(self.term, self.vote, out)
        return out

    # Terms and roles

    def _on_lower_term(self, message: Message) -> None:
        """Respond to a message of a lower term, so that its sender learns the current term or can retry."""
        if message.type in (MessageType.APPEND, MessageType.HEARTBEAT):
            # This member may be a candidate that the others ignore, because they follow a leader of a lower term. That
            # leader must learn of our term, or this member can never rejoin.
            self._send(Message(MessageType.APPEND_REPLY, message.sender, self.id, self.term))
        elif message.type is MessageType.PRE_VOTE:
            self._send(Message(MessageType.PRE_VOTE_REPLY, message.sender, self.id, self.term, reject=True))
        elif message.type is MessageType.PRE_VOTE_REPLY:
            self._inform_refuser(message)
        elif message.type is MessageType.PROPOSE:
            self._reject_proposal(message, DropReason.NO_LEADER)
        elif message.type is MessageType.READ_INDEX:
            self._reject_read(message)
        elif message.type is MessageType.COMMITTED:
            self._on_committed(message)

    def _reset(self, term: int) -> None:
        super()._reset(term)
        self._acknowledged = 0
        self._offer = 0
        self._heartbeat_elapsed = 0
        self._leading = None
        self._asks_voters = True
        self._out.failed_reads += self._reads.drop(self.id)

    def _become_leader(self) -> None:
        super()._become_leader()
        self._leading = Leadership(
            self.config,
            self.voters,
            members(self.configuration),
            self.term,
            self.log,
            self.writes,
            self._send,
            self._request_snapshot,
        )
        # Until an entry of this term is committed, the leader can neither commit earlier entries nor serve reads
        # (paper 8).
        self.log.append([Entry(self.term, self.log.last_index + 1, EntryKind.NORMAL, b"")])
        self._leading.last_change = self.log.last_index  # an earlier uncommitted entry may be a change

    # Following

    def _follow(self, message: Message) -> None:
        """Accept the sender as the leader of this term."""
        assert self.leader in (0, message.sender), (
            f"two leaders in term {self.term}: {self.leader} and {message.sender}"
        )
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term)
        self.leader = message.sender
        self._elapsed = 0

    def _on_append(self, message: Message) -> None:
        """Append the leader's entries as far as they fit on the disk, advance the commit index, and acknowledge once
        they are durable. If the log lacks the preceding entry, reject the append, with a hint where the logs may agree.
        """
        self._follow(message)
        log = self.log
        entries = self.writes.entries_that_fit(message.entries)
        if message.index < log.committed:
            matched: int | None = log.committed  # an old message; committed entries are the same in all logs
        else:
            matched = log.maybe_append(message.index, message.log_term, entries)
        if matched is not None:
            self._commit_to(min(message.commit, matched))  # after `matched` the leader's log may be different
            if len(entries) < len(message.entries) and matched <= self._acknowledged:
                return  # nothing new to acknowledge: the leader sends the rest again with its next heartbeat
            self._acknowledged = matched
            self._hold(Message(MessageType.APPEND_REPLY, message.sender, self.id, self.term, index=matched))
            return
        hint = log.find_conflict_by_term(message.index, message.log_term)
        reply = Message(MessageType.APPEND_REPLY, message.sender, self.id, self.term, index=message.index, reject=True)
        reply.hint = hint
        reply.log_term = log.term(hint)
        self._send(reply)

    def _on_heartbeat(self, message: Message) -> None:
        self._on_commit(message)
        leader = message.sender
        context = message.context
        # `force` asks for a report of what is on this member's disk. While a restore is being written, the log in
        # memory does not show that.
        if message.force and not self.writes.is_restoring:
            self._send(Message(MessageType.REPORT, leader, self.id, self.term, self._reported(), context=context))
        else:
            self._send(Message(MessageType.HEARTBEAT_REPLY, leader, self.id, self.term, context=context))

    def _reported(self) -> int:
        """The index that a follower reports in response to a heartbeat: its last durable entry, or 0 if that is not of
        this term. The follower cannot have committed more through the leader's offers, even before a crash (offers.py).
        """
        stable = self.log.stable_index
        return stable if self.log.matches(stable, self.term) else 0

    def _on_offer(self, message: Message) -> None:
        self._offer = max(self._offer, message.index)
        self._take_offer()

    def _take_offer(self) -> None:
        """Commit the entries that the leader has offered, as far as they are on this member's disk (offers.py)."""
        if self._offer > self.log.committed:
            self.learn_commit(min(self._offer, self.log.stable_index), self.term)

    def _on_commit(self, message: Message) -> None:
        self._follow(message)
        assert message.commit <= self.log.last_index, f"acknowledged and lost: {message.commit} > {self.log.last_index}"
        self._commit_to(message.commit)

    def _on_committed(self, message: Message) -> None:
        self.learn_commit(message.index, message.log_term)

    def learn_commit(self, index: int, term: int) -> None:
        """Commit up to the entry `index`@`term`, which is known to be committed, if the log contains it."""
        if self._leading is None and self.log.matches(index, term):
            self._commit_to(index)

    def _commit_to(self, index: int) -> None:
        log = self.log
        if index > log.committed:
            log.commit_to(index)
            self._complete_bounded_reads()
        if log.configurations.next <= log.committed:
            self._switch_configuration()

    # Membership

    def _switch_configuration(self) -> None:
        """Use the newest committed configuration from now on. If this member is no longer a voter, it stops leading or
        campaigning. A leader that remains checks its commits and reads again, against the new majority."""
        writes = self.writes
        configurations = self.log.configurations
        # Keep the store from applying the change until the commit index on disk covers it (`applicable`).
        writes.unproven_change = min(writes.unproven_change, configurations.next)
        self.configuration = configurations.commit(self._effective_up_to())
        self.voters = self._voters()
        leading = self._leading
        if leading is None:
            if self.role is not Role.FOLLOWER and self._was_removed():
                self._become_follower(self.term)
            return
        leading.switch_configuration(self.voters, members(self.configuration))
        if self._was_removed():
            leading.resign(self.best_successor())
            self._become_follower(self.term)
            return
        if leading.transferee not in self.voters.incoming:
            leading.transferee = 0
        self._advance_commit(leading)  # a majority may be smaller now
        self._confirm_reads(leading)

    def _effective_up_to(self) -> int:
        """The index up to which membership changes are in force. A change takes effect when it is committed, not when
        it is in the log."""
        return self.log.committed

    def _was_removed(self) -> bool:
        """Whether this member is no longer a voter, and so must not lead."""
        return self.id not in self.voters

    def _may_change(self, leading: Leadership) -> bool:
        """Whether a membership change is allowed, which requires that no earlier one can still be uncommitted."""
        return leading.last_change <= self.log.committed

    def _leave_joint(self) -> None:
        """Append the entry that ends a joint configuration, unless it is in the log already."""
        leading = self._leading
        if not (leading and self.configuration.auto_leave):
            return
        if not leading.transferee and self._may_change(leading):
            self._append_configuration(leading, self._configuration_entry(leave_joint(self.configuration)))

    def _configuration_entry(self, configuration: Configuration, context: bytes = b"") -> Entry:
        return Entry(self.term, self.log.last_index + 1, EntryKind.CONFIG, encode(configuration, context))

    def _append_configuration(self, leading: Leadership, entry: Entry) -> None:
        self.writes.free_bytes -= written_bytes(entry)
        leading.last_change = entry.index
        self.log.append([entry])

    # Snapshots

    def _request_snapshot(self, member: int, index: int) -> None:
        self._out.snapshots.append((member, index))

    def _should_restore(self, snapshot: SnapshotMetadata) -> bool:
        """Whether the snapshot must replace the log, which is so only if the log lacks the snapshot's last entry. An
        older state never replaces committed entries. If the log has that entry, commit up to it instead."""
        log = self.log
        if self._leading or snapshot.index <= log.committed or snapshot.term < log.term(log.committed):
            return False
        if log.matches(snapshot.index, snapshot.term):
            self._commit_to(snapshot.index)
            return False
        return True

    # Leading

    def _on_propose(self, message: Message) -> None:
        reason = self._leading.propose(message.data) if self._leading else DropReason.NO_LEADER
        if reason is not None:
            self._reject_proposal(message, reason)

    def _reject_proposal(self, message: Message, reason: DropReason) -> None:
        reply = Message(
            MessageType.PROPOSE_REPLY, message.sender, self.id, self.term, context=message.context, reason=reason
        )
        self._send(reply)

    def _on_propose_reply(self, message: Message) -> None:
        assert message.reason is not None
        self._out.rejected.append((message.context, message.reason))

    def _on_append_reply(self, message: Message) -> None:
        leading = self._leading
        if leading and leading.on_append_reply(message):
            self._on_new_match(leading, message.sender)

    def _on_report(self, message: Message) -> None:
        leading = self._leading
        if leading and leading.on_report(message):
            self._on_new_match(leading, message.sender)
        self._on_heartbeat_reply(message)

    def _on_new_match(self, leading: Leadership, member: int) -> None:
        self._advance_commit(leading)
        if member == leading.transferee:
            leading.finish_transfer()

    def _advance_commit(self, leading: Leadership) -> None:
        """Commit up to the highest entry that a majority has on disk, if it is of this term. Then end a joint
        configuration, and finish the reads that waited for the commit."""
        index = self._durable_at_majority(leading)
        if index > self.log.committed and self._may_commit_by_counting(index):
            leading.committed(index)
            self._commit_to(index)
            if self.voters.joint:
                self._leave_joint()
            self._confirm_reads(leading)

    def _send_offers(self, index: int) -> None:
        """Offer the entries up to `index` to the followers that may commit them by themselves (offers.py)."""
        leading = self._leading
        if leading and self._may_offer(leading) and leading.voters_keep_up:
            for member in leading.offers.recipients():
                if self._may_commit_alone(member):
                    leading.offer(member, index)

    def _may_offer(self, leading: Leadership) -> bool:
        """Whether the leader may let followers commit by themselves (offers.py). No membership change may be pending,
        so that the present voters are the ones whose majority counts for every entry in the log."""
        return self._may_change(leading)

    def _may_commit_alone(self, follower: int) -> bool:
        """Whether `follower` and the leader together are a majority, so that the follower may commit the entries that
        both have on disk, without waiting for the leader's commit index (offers.py)."""
        return self.voters.enough_others == 1 and follower in self.voters

    def _durable_at_majority(self, leading: Leadership) -> int:
        return leading.durable_at_majority()

    def _may_commit_by_counting(self, index: int) -> bool:
        """Whether the entry at `index` is committed once a majority has it, which holds only for entries of this term.
        An entry of an earlier term may still be replaced (paper 5.4.2, figure 8)."""
        return self.log.term(index) == self.term

    def _on_heartbeat_reply(self, message: Message) -> None:
        if self._leading:
            self._leading.on_heartbeat_reply(message, self._reads.round)
            self._confirm_reads(self._leading)
