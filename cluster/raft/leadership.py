"""A leader's volatile state, and log replication.

A `Leadership` exists exactly while its member leads, and belongs to one term. It holds everything that a leader must
forget when it steps down: a `Progress` for each member, the pending leadership transfer, and the size of the
uncommitted proposals. The core queries it, and makes the decisions: when to commit, to confirm reads and to step down.

`replicate` runs once for each `Raft.ready` and sends each member what it needs:

    entries, in as many appends as the window allows   they hold the commit index, too
    else a new commit index                            at once, even before the member acknowledges: clients wait
    else an empty append                               if its response is needed to detect a lost message

`switch_configuration` changes the members. A removed member is sent one more append, so that it can learn of its
removal. A member that lacks the beginning of this log needs a snapshot, which the caller of the core transfers.
`request_snapshot` is called once for it.

An *offer* lets a follower that forms a majority with the leader commit entries by itself. It is *open* until the leader
has committed them too (offers.py). A *round* is a numbered set of heartbeats, whose responses confirm the leadership
for linearizable reads (reads.py). A member's *window* is the limit on its unacknowledged appends (`Progress.inflight`).

Pure.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence

from cluster.raft.config import Config
from cluster.raft.log import ENTRY_OVERHEAD_BYTES, Log, entry_bytes
from cluster.raft.message import DropReason, Message, MessageType
from cluster.raft.offers import Offers
from cluster.raft.progress import Inflights, Progress, ProgressState
from cluster.raft.quorum import VoteResult, Voters
from cluster.raft.writes import WRITTEN_BYTES, Writes
from storage.log.entry import Entry, EntryKind

REPEATED_PROBE_BYTES_MAX = 512
"""The size up to which a probe is repeated with its entries; a larger one is repeated as an empty append. A probe is
the append that looks for the point where a member's log agrees with the leader's. It is repeated with every heartbeat,
so the copies of a large one could fill a slow link."""


BACKLOG_HEARTBEATS = 1
"""How many heartbeat intervals an acknowledgement may take beyond the member's round trip. A slower member counts as
having a backlog."""
DISTANCE_STEP = 0.01
"""The largest step, in heartbeat intervals, by which a member's estimated round trip (`Progress.distance_heartbeats`)
moves toward the measured one at each heartbeat. It is small, so that a queue that has just formed, or a late tick,
hardly changes the estimate."""

SLOW_ROUND_SECONDS = 0.001
"""The round trip to a majority from which a round counts as slow. Below it, the messages with which followers confirm
their own reads cost more time than they save."""
SLOWED_ROUND_SECONDS = 0.01
"""The same limit after rounds have been fast with this leader and these voters. It is higher, because a busy CPU slows
them down too, and further messages would add to its load."""


class TransferRefused(ValueError):
    """The error for a leadership transfer that is impossible: this member is not the leader, or the target
    is not a voter."""


class Leadership:
    """One member's leadership of one term.

    `send` is called with each message. None of them claims anything about the leader's own disk. `request_snapshot` is
    called with a member that lacks the beginning of the log, and the index before that beginning.
    """

    def __init__(
        self,
        config: Config,
        voters: Voters,
        members: Sequence[int],
        term: int,
        log: Log,
        writes: Writes,
        send: Callable[[Message], None],
        request_snapshot: Callable[[int, int], None],
    ) -> None:
        self._config = config
        self._id = config.id
        self._voters = voters
        self._term = term
        self._log = log
        self._writes = writes
        self._send = send
        self._request_snapshot = request_snapshot
        self._uncommitted: deque[tuple[int, int]] = deque()  # (index, bytes) of proposals
        self._uncommitted_bytes = 0
        self.transferee = 0
        """The member that is to become the leader; 0 if no transfer is pending."""
        self.last_change = 0
        """The index of the newest entry that may change the configuration.
        No other change is allowed until it is committed."""
        self.offers = Offers()
        self.has_slow_rounds = True
        """Whether the nearest majority is so far away that followers gain from confirming their reads themselves."""
        self._slow_round_seconds = SLOW_ROUND_SECONDS
        # The round and the last index at each recent periodic heartbeat, the newest first.
        self._heartbeats: deque[tuple[int, int]] = deque(maxlen=config.election_ticks)
        self._progress: dict[int, Progress] = {}
        self._set_members(members)
        self._own = self._progress[config.id]
        self._own.match = log.stable_index

    def _set_members(self, members: Sequence[int]) -> None:
        """Keep a `Progress` for exactly these members and the leader. A new member is probed starting at the end of the
        log. It counts as active, because it has had no time to respond yet."""
        known = self._progress
        next = self._log.last_index + 1
        self._progress = {
            id: known.get(id)
            or Progress(
                next, Inflights(self._config.inflight_max, self._config.inflight_bytes_max), recent_active=bool(known)
            )
            for id in sorted({*members, self._id})
        }
        self._peers = [(id, progress) for id, progress in self._progress.items() if id != self._id]

    # Queries

    @property
    def due(self) -> bool:
        """Whether `replicate` would send anything."""
        return any(self._is_due(progress) for _, progress in self._peers)

    def durable_at_majority(self) -> int:
        """The highest index that a majority has on disk."""
        return self._voters.quorum_value({id: progress.match for id, progress in self._progress.items()})

    @property
    def waits_for_own_disk(self) -> bool:
        """Whether the leader's own pending writes would complete a majority for uncommitted entries."""
        match = {id: progress.match for id, progress in self._progress.items()}
        match[self._id] = self._log.last_index
        return self._voters.quorum_value(match) > self._log.committed

    @property
    def has_open_offer(self) -> bool:
        """Whether a follower was offered an entry that this leader has not committed yet (offers.py)."""
        return self.offers.highest > self._log.committed

    @property
    def voters_keep_up(self) -> bool:
        """Whether every other voter is sent new entries at once, and at least one acknowledges them in time. So none is
        being probed, needs a snapshot or has a full window, and not all have a backlog. The leader makes offers only
        then."""
        is_any_prompt = False
        for peer, progress in self._peers:
            if peer not in self._voters:
                continue
            if progress.state is not ProgressState.REPLICATE or progress.inflight.full:
                return False
            if not progress.backlog_heartbeats:
                is_any_prompt = True
        return is_any_prompt

    def round_at_majority(self) -> int:
        """The newest round of reads that a majority has confirmed."""
        return self._voters.quorum_value({id: progress.read_round for id, progress in self._progress.items()})

    def match(self, id: int) -> int:
        """The highest index that member `id` is known to have durably replicated."""
        progress = self._progress.get(id)
        return progress.match if progress else 0

    def other_voters(self) -> dict[int, Progress]:
        """The members that could succeed this leader."""
        return {peer: progress for peer, progress in self._peers if peer in self._voters.incoming}

    def check_quorum(self) -> bool:
        """Return whether a majority has been active since the last call, and clear the members' marks of activity."""
        active = {id: progress.recent_active or id == self._id for id, progress in self._progress.items()}
        for _, progress in self._peers:
            progress.recent_active = False
        return self._voters.vote_result(active) is VoteResult.WON

    def set_own_match(self, index: int) -> None:
        """Record that the leader's log is durable up to `index`. It counts for a commit like any other member's."""
        self._own.match = index

    def set_own_read_round(self, round: int) -> None:
        self._own.read_round = round

    def set_distances(self, distances: Mapping[int, float]) -> None:
        for peer, progress in self._peers:
            progress.distance = distances.get(peer, math.inf)
        voters = sorted([progress.distance for peer, progress in self._peers if peer in self._voters])
        round_seconds = max(voters[: self._voters.enough_others], default=0.0)
        self.has_slow_rounds = round_seconds >= self._slow_round_seconds
        if not self.has_slow_rounds:
            self._slow_round_seconds = SLOWED_ROUND_SECONDS

    # Proposals

    def propose(self, data: bytes) -> DropReason | None:
        """Append an entry to the log. Returns the reason if that is not possible."""
        if self.transferee:
            return DropReason.TRANSFERRING
        written = len(data) + WRITTEN_BYTES
        if written + self._config.reserve_bytes > self._writes.free_bytes:
            return DropReason.NO_SPACE
        size = len(data) + ENTRY_OVERHEAD_BYTES
        if self._uncommitted and self._uncommitted_bytes + size > self._config.uncommitted_bytes_max:
            return DropReason.TOO_MANY_REQUESTS
        index = self._log.last_index + 1
        self._uncommitted.append((index, size))
        self._uncommitted_bytes += size
        self._writes.free_bytes -= written
        self._log.append([Entry(self._term, index, EntryKind.NORMAL, data)])
        return None

    def committed(self, index: int) -> None:
        """Stop counting the proposals up to `index` toward the limit on uncommitted bytes."""
        while self._uncommitted and self._uncommitted[0][0] <= index:
            self._uncommitted_bytes -= self._uncommitted.popleft()[1]

    # Changes of the leader and the members

    def transfer(self, to: int) -> bool:
        """Begin to transfer the leadership to `to`. Returns False if `to` is this member, or is the target of the
        pending transfer. Raises TransferRefused if it is not a voter."""
        if to not in self._voters.incoming:
            raise TransferRefused(f"{to} is not a voter")
        if to in (self.transferee, self._id):
            return False
        self.transferee = to
        self._progress[to].suspect_loss(self._log.last_index)  # don't wait for a heartbeat to find what it lacks
        self.finish_transfer()
        return True

    def finish_transfer(self) -> None:
        """Let the transferee campaign if its log is complete."""
        if self.match(self.transferee) == self._log.last_index:
            self._send(Message(MessageType.TIMEOUT_NOW, self.transferee, self._id, self._term))

    def switch_configuration(self, voters: Voters, members: Sequence[int]) -> None:
        """Replicate to `members`, and count majorities among `voters`."""
        leaving = [(peer, progress) for peer, progress in self._peers if peer not in members]
        if voters.fingerprint != self._voters.fingerprint:
            self._slow_round_seconds = SLOW_ROUND_SECONDS
        self._voters = voters
        self._set_members(members)
        self._send_last_append(leaving)
        for peer, _ in leaving:
            self.offers.on_removed(peer)

    def resign(self, successor: int) -> None:
        """Step down after this member's removal: send the others the commit index, and ask `successor` to take over."""
        self._send_last_append(self._peers)
        if successor:
            self._send(Message(MessageType.TIMEOUT_NOW, successor, self._id, self._term))

    def _send_last_append(self, peers: list[tuple[int, Progress]]) -> None:
        """Send the commit index to `peers`. An append is used, because it can also commit entries that a member has not
        acknowledged yet."""
        for peer, progress in peers:
            if progress.state is not ProgressState.SNAPSHOT:
                self._send_append(peer, progress)

    # Responses

    def on_append_reply(self, m: Message) -> bool:
        """Record a member's acknowledgement or rejection of an append. Returns whether its match index has advanced."""
        progress = self._progress.get(m.sender)
        if progress is None:
            return False
        progress.recent_active = True
        progress.silent_ticks = 0
        if m.reject:
            self._on_reject(m.sender, progress, m)
            return False
        assert m.index <= self._log.last_index, f"{m.sender} acknowledged {m.index} of {self._log.last_index}"
        return self._acknowledge(progress, m.index)

    def _acknowledge(self, progress: Progress, index: int) -> bool:
        grown = progress.maybe_update(index)
        progress.next = max(progress.next, self._log.first_index)  # a stale response may refer to a compacted entry
        return grown

    def _on_reject(self, peer: int, progress: Progress, m: Message) -> None:
        """Handle a member's rejection of an append: move its `next` back to where the two logs may agree, but not
        before the beginning of the leader's log.

        If the member has rejected a probe at that beginning, request a snapshot for it instead. That rejection may be
        stale. The member then accepts the empty append that follows the next heartbeat, and replication resumes.
        """
        released = self._log.first_index - 1
        if progress.state is not ProgressState.REPLICATE and m.index == progress.next - 1 == released:
            progress.become_snapshot()
            if not progress.snapshot_requested:
                progress.snapshot_requested = True
                self._request_snapshot(peer, released)
            return
        progress.maybe_decrease(m.index, self._log.find_conflict_by_term(m.hint, m.log_term))
        progress.next = max(progress.next, released + 1)

    def snapshot_ended(self, peer: int) -> None:
        """Record that the snapshot transfer to `peer` has ended. If the member still lacks the beginning of the log,
        its next rejection requests another snapshot."""
        progress = self._progress.get(peer)
        if progress:
            progress.snapshot_requested = False

    def released(self) -> None:
        """Handle a compaction of the log. A member that needs the compacted entries will reject the next append."""
        for _, progress in self._peers:
            progress.next = max(progress.next, self._log.first_index)

    def on_report(self, m: Message) -> bool:
        """Handle a REPORT, a heartbeat response with the sender's last durable index. It counts as an acknowledgement
        up to that index, but not beyond what the sender was offered. Returns whether the sender's
        match index has advanced."""
        progress = self._progress.get(m.sender)
        if progress is None:
            return False
        self.offers.on_report(m.sender, m.context)
        index = min(m.index, self.offers.offered_to(m.sender))
        return index > progress.match and self._acknowledge(progress, index)

    def on_heartbeat_reply(self, m: Message, newest: int) -> None:
        """Record that the sender is active, and which round of reads it confirms.
        `newest` is the leader's latest round."""
        progress = self._progress.get(m.sender)
        if progress is None:
            return
        # A release before 0.7.0 returns the request for a REPORT (`force`) unread, and cannot take offers.
        if m.force:
            self.offers.on_old_member(m.sender)
        progress.recent_active = True
        progress.silent_ticks = 0
        # Check for lost appends only once per periodic heartbeat: reads cause many additional heartbeats.
        if not progress.heartbeat_acknowledged:
            progress.heartbeat_acknowledged = True
            progress.suspect_loss(self._log.last_index)
        assert m.context <= newest, f"{m.sender} confirms round {m.context} of {newest}"
        progress.read_round = max(progress.read_round, m.context)

    # Sending

    def heartbeat(self, round: int) -> None:
        """Send the periodic heartbeat to all members. The responses also reveal lost appends. `round` is the newest
        round of reads."""
        self._heartbeats.appendleft((round, self._log.last_index))
        for peer, progress in self._peers:
            self._check_backlog(progress)
            progress.heartbeat_acknowledged = False
            self._send_heartbeat(peer, progress, round)

    def _check_backlog(self, progress: Progress) -> None:
        """Update the member's estimated round trip, and mark it as having a backlog if its acknowledgements are
        overdue. The leader makes no offers while all other voters have this mark, as they do if its own link is full.
        The mark lasts for an election timeout, because offers that resumed sooner would bring the backlog back."""
        if progress.read_round and progress.silent_ticks < self._config.election_ticks:  # an outage is no distance
            # The heartbeats that still await a response measure the round trip, in heartbeat intervals.
            unanswered = len([round for round, _ in self._heartbeats if round > progress.read_round])
            distance = progress.distance_heartbeats or float(unanswered)
            progress.distance_heartbeats = distance + max(-DISTANCE_STEP, min(DISTANCE_STEP, unanswered - distance))
        if progress.match < self._due_index(progress):
            progress.backlog_heartbeats = self._config.election_ticks
        elif progress.backlog_heartbeats:
            progress.backlog_heartbeats -= 1

    def _due_index(self, progress: Progress) -> int:
        """The last entry that the member has had time to acknowledge, given its round trip; 0 if that is unknown."""
        heartbeats = self._heartbeats
        if not progress.distance_heartbeats:
            return 0
        age = min(int(progress.distance_heartbeats + 0.5) + BACKLOG_HEARTBEATS, self._config.election_ticks - 1)
        return heartbeats[age][1] if age < len(heartbeats) else 0

    def resend(self, peer: int, round: int) -> None:
        """Send `peer` its periodic heartbeat now. If it is the transferee, also repeat the request to take over."""
        progress = self._progress.get(peer)
        if progress is None:
            return
        self.offers.on_reconnected(peer)
        progress.heartbeat_acknowledged = False
        self._send_heartbeat(peer, progress, round)
        if peer == self.transferee:
            self.finish_transfer()

    def request_confirmation(self, round: int) -> None:
        """Send the heartbeats that confirm the leadership for round `round` of reads, to just enough
        voters for a majority.

        The voters that have confirmed the most recent round are preferred, and among them the nearest. If one does not
        respond, the reads wait for the next periodic heartbeat, and the next round goes to another voter. While an
        offer is open, all voters are asked.
        """
        voters = [(peer, progress) for peer, progress in self._peers if peer in self._voters]
        order = [
            (-progress.read_round, progress.distance, not progress.recent_active, peer) for peer, progress in voters
        ]
        count = len(order) if self.has_open_offer else self._voters.enough_others
        for _, _, _, peer in sorted(order)[:count]:
            self._send_heartbeat(peer, self._progress[peer], round)

    def _send_heartbeat(self, peer: int, progress: Progress, round: int) -> None:
        commit = min(progress.match, self._log.committed)
        progress.sent_commit = max(progress.sent_commit, commit)
        heartbeat = Message(MessageType.HEARTBEAT, peer, self._id, self._term, commit=commit, context=round)
        # `force` asks the member to respond with a REPORT of its last durable index. That is needed in two cases. If
        # some follower is close enough to gain from offers (`offers.near`), it gets them only once it has reported. And
        # while an offer is open, reads wait for the reports.
        heartbeat.force = bool(self.offers.near) or self.has_open_offer
        self._send(heartbeat)

    def offer(self, peer: int, index: int) -> None:
        """Let a member commit up to `index` by itself (offers.py). The member then needs no separate message with that
        commit index."""
        if index > self._log.committed:
            self.offers.record(peer, index)
            self._progress[peer].sent_commit = index
            self._send(Message(MessageType.OFFER, peer, self._id, self._term, index=index))

    def replicate(self) -> None:
        """Send each member the entries, the commit index or the probe that is due for it."""
        for peer, progress in self._peers:
            if self._is_due(progress):
                self._replicate(peer, progress)

    def _is_due(self, progress: Progress) -> bool:
        """Whether `_replicate` has something to send to the member: a probe, if none awaits a response; or, once the
        logs agree, an append that detects a loss, new entries that fit into its window, or a new commit index."""
        log = self._log
        if progress.state is not ProgressState.REPLICATE:
            return not progress.paused
        return (
            progress.append_due
            or (progress.next <= log.last_index and not progress.inflight.full)
            or min(progress.next - 1, log.committed) > progress.sent_commit
        )

    def _replicate(self, peer: int, progress: Progress) -> None:
        """Send one member what is due. A member that is being probed or needs a snapshot gets a single append. Any
        other gets as many new entries as its window allows, an append that detects a loss if one is due, and then the
        commit index, if it has not been sent that yet."""
        if progress.state is not ProgressState.REPLICATE:
            empty = progress.large_probe_sent or progress.state is ProgressState.SNAPSHOT
            entries = self._send_append(peer, progress, empty=empty)
            progress.large_probe_sent |= sum(entry_bytes(entry) for entry in entries) > REPEATED_PROBE_BYTES_MAX
            progress.paused = True
            return
        while progress.next <= self._log.last_index and not progress.inflight.full:
            entries = self._send_append(peer, progress)
            progress.next += len(entries)
            progress.inflight.add(progress.next - 1, sum(entry_bytes(entry) for entry in entries))
            progress.append_due = False
        if progress.append_due:
            progress.append_due = False
            self._send_append(peer, progress)
        commit = min(progress.next - 1, self._log.committed)
        if commit > progress.sent_commit:
            progress.sent_commit = commit
            if commit <= progress.match:
                self._send(Message(MessageType.COMMIT, peer, self._id, self._term, commit=commit))
            else:  # the member may lack the entry, so send its term for the member to check
                term = self._log.term(commit)
                self._send(Message(MessageType.COMMITTED, peer, self._id, self._term, index=commit, log_term=term))

    def _send_append(self, peer: int, progress: Progress, *, empty: bool = False) -> tuple[Entry, ...]:
        """Send one append with the entries from `progress.next` on, up to the size limit, and return those entries. It
        has none if `empty`, or if the member's window is full."""
        log = self._log
        prev = progress.next - 1
        entries: tuple[Entry, ...] = ()
        if not empty and not progress.inflight.full:
            entries = tuple(log.slice(prev + 1, log.last_index, self._config.append_bytes_max))
        self._send(
            Message(
                MessageType.APPEND,
                peer,
                self._id,
                self._term,
                index=prev,
                log_term=log.term(prev),
                commit=log.committed,
                entries=entries,
            )
        )
        progress.sent_commit = max(progress.sent_commit, min(log.committed, prev + len(entries)))
        return entries
