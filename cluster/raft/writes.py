"""What a member writes to its disk, and the messages that must wait until it is durable.

    hold(message) ─▶ prepare() ─▶ Append ─▶ disk ─▶ complete() ─▶ the held messages, to be sent

**No message claims something that is not on this member's disk yet.** Votes, acknowledgements and requests for votes
are held back until everything that happened before them is durable. This includes vote requests because a candidate
could otherwise send them, crash before its term is durable, come back with a shorter log, campaign in the same term
again, and win with the responses to the first request.

A leader sends its appends before its own write. Its term and vote were durable before it could win, so after a crash it
can't send other entries in the same term.

**The commit index on disk is a hint** that saves work after a restart. It is written together with other data. If it is
too low, the next leader corrects it. It is never written before the entries that it covers, so after a torn write the
commit index is not beyond the log. Only a membership change forces a separate write of the commit index, and the store
applies the change after that write: an operator who sees a member removal succeed may shut that member down, and
without the hint the others might wait for its vote. The safety of elections doesn't depend on the hint (membership.py).

**A snapshot replaces the log and the store** in these steps. The right column shows how the member recovers from a
crash:

    1  the snapshot is durable beside the store           log and store as before; apply offers the snapshot again
    2  `Raft.restore`; `Append.snapshot` is written       the same, until the write is durable
    3  the snapshot replaces the store                    the log begins after the store's last entry: do step 3 again
    4  later entries are applied                          an ordinary restart

The member acknowledges the new log to the leader only after step 2 is durable. A member discards old log entries only
if its own store holds them durably, so it never needs a snapshot because of a crash.

**A full disk stops no member.** A leader refuses proposals. A follower appends the entries that fit on its disk and
does not acknowledge the others, so the leader resends them, one message with each heartbeat. Both continue with what
needs little or no space: heartbeats, reads, votes, and the empty entry of a new leader, without which it could not
serve reads.

Pure.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from cluster.raft.log import Log
from cluster.raft.membership import NEVER
from cluster.raft.message import Message, MessageType
from cluster.raft.ready import Append, Ready, SnapshotMetadata
from storage.log.entry import Entry, HardState

WRITTEN_BYTES: Final = 56
"""The WAL's maximum overhead for an entry, in addition to its data."""


def written_bytes(entry: Entry) -> int:
    return len(entry.data) + WRITTEN_BYTES


class Writes:
    """The writes of one member: what is new, what is in flight, and the messages that wait for them."""

    def __init__(self, log: Log, hard_state: HardState) -> None:
        """Start from `hard_state`, which is the one on disk."""
        self._log = log
        self._hard_state = hard_state  # the last one handed to the WAL
        self._snapshot: SnapshotMetadata | None = None
        self.held: list[Message] = []
        """Messages that wait for the next write."""
        self.in_flight: deque[Append] = deque()
        self.free_bytes = 1 << 62
        """The bytes that certainly fit on the disk.
        The caller sets it before the inputs of each turn of its event loop; new entries reduce it."""
        since = log.configurations.since
        self.unproven_change = since if max(hard_state.commit, log.first_index - 1) < since else NEVER
        """The index of the first membership change that is in force but not covered by the commit index on disk; NEVER
        if there is none. The store must not apply it yet."""

    def hold(self, m: Message) -> None:
        """Send `m` when everything that has happened until now is durable. An acknowledgement replaces an earlier one
        of the same term to the same leader."""
        last = self.held[-1] if self.held and m.type is MessageType.APPEND_REPLY else None
        if (
            last is not None
            and last.type is MessageType.APPEND_REPLY
            and (last.to, last.term) == (m.to, m.term)
            and last.index <= m.index
        ):
            self.held.pop()
        self.held.append(m)

    def withdraw(self, type: MessageType) -> None:
        """Don't send the messages of this type that still wait."""
        for messages in (self.held, *[append.messages for append in self.in_flight]):
            messages[:] = [m for m in messages if m.type is not type]

    def due(self, term: int, vote: int) -> bool:
        """Whether `prepare` would produce a write or a message."""
        state = self._hard_state
        return bool(
            self.held
            or self._log.has_unsaved
            or (term, vote) != (state.term, state.vote)
            or self._snapshot
            or self._must_write_commit()
        )

    def _must_write_commit(self) -> bool:
        """Whether the commit index needs a write of its own,
        which is the case only if it covers a new membership change."""
        if self.unproven_change == NEVER:
            return False
        return self._hard_state.commit < self._log.configurations.since <= self._log.durably_committed

    def prepare(self, term: int, vote: int, out: Ready) -> None:
        """Put the next write into `out`, with the held messages. If there is nothing to write, the messages wait for
        the newest write in flight, or are sent at once."""
        log = self._log
        written = self._hard_state
        snapshot = self._snapshot
        entries = log.next_unsaved_entries()
        held = self.held
        self.held = []
        if not (entries or snapshot or self._must_write_commit()) and (term, vote) == (written.term, written.vote):
            if self.in_flight:
                self.in_flight[-1].messages += held
            else:
                out.messages += held
            return
        # Durable entries stay durable, so this commit index is never beyond the log on disk. A snapshot's index is not
        # on disk yet.
        state = HardState(term, vote, log.durably_committed if snapshot is None else written.commit)
        changed = state if state != written else None
        out.append = Append(changed, entries, held, term, log.last_index, log.last_term, snapshot)
        self._hard_state = state
        self._snapshot = None
        self.in_flight.append(out.append)

    def complete(self, append: Append) -> list[Message]:
        """Record that `append` is durable. Returns the messages that waited for it."""
        oldest = self.in_flight.popleft()
        assert append is oldest, "appends complete in the order of submission"
        if append.hard_state is not None and append.hard_state.commit >= self._log.configurations.since:
            self.unproven_change = NEVER
        return append.messages

    def restore(self, snapshot: SnapshotMetadata) -> None:
        """Make the next write restart the log on disk after `snapshot`. The snapshot's configuration is known to be
        committed, so it needs no write of the commit index."""
        self._snapshot = snapshot
        self.unproven_change = NEVER

    @property
    def is_restoring(self) -> bool:
        """Whether a snapshot has replaced the log in memory, and the write that records this is not durable yet."""
        return self._snapshot is not None or any(append.snapshot is not None for append in self.in_flight)

    def entries_that_fit(self, entries: tuple[Entry, ...]) -> tuple[Entry, ...]:
        """Return the longest prefix of `entries` that fits on the disk, and subtract its size from `free_bytes`. Empty
        entries, and those that the log already has, always fit."""
        size = sum(written_bytes(entry) for entry in entries)
        if size <= self.free_bytes:
            self.free_bytes -= size
            return entries
        for at, entry in enumerate(entries):
            if entry.data and not self._log.matches(entry.index, entry.term):  # else it needs no space
                size = written_bytes(entry)
                if size > self.free_bytes:
                    return entries[:at]
                self.free_bytes -= size
        return entries
