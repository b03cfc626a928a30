"""The core's output: messages to send, records to write, and the results of reads and proposals.

    ready() ─▶ Ready ─┬─▶ messages, reads, ...            at once
                      └─▶ append ─▶ disk ─▶ appended() ─▶ the messages that waited for it, in the next Ready

Each turn of the event loop makes one `Ready` and at most one `Append`. They are not dataclasses, because mypyc leaves
the __init__ of a dataclass to the interpreter. Pure.
"""

from __future__ import annotations

from typing import NamedTuple

from cluster.raft.message import Message
from storage.log.configuration import Configuration
from storage.log.entry import Entry, HardState


class SnapshotMetadata(NamedTuple):
    """What a snapshot of the store contains: everything up to entry `index`@`term`.
    `configuration` is in force there."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int
    configuration: Configuration


class Append:
    """What to write to the log. Write appends in the order in which `ready` returned them, and give each to `appended`
    when it is durable.

    Write `entries` and `hard_state` (None: unchanged), then sync. If the first entry has an index that was written
    before, it replaces that entry and all after it.

    If there is a `snapshot`, it comes first: the log restarts after it, and all earlier content is gone. When this
    is durable, the snapshot replaces the store (`Raft.restore`).

    Don't send `messages`. The core holds them back until `appended`, and may still add some.

    `term`, `last_index` and `last_term` describe the log with this write.
    """

    __slots__ = ("entries", "hard_state", "last_index", "last_term", "messages", "snapshot", "term")

    def __init__(
        self,
        hard_state: HardState | None,
        entries: list[Entry],
        messages: list[Message],
        term: int,
        last_index: int,
        last_term: int,
        snapshot: SnapshotMetadata | None = None,
    ) -> None:
        self.hard_state = hard_state
        self.entries = entries
        self.messages = messages
        self.term = term
        self.last_index = last_index
        self.last_term = last_term
        self.snapshot = snapshot


class Ready:
    """The core's output since the previous Ready.

    messages: send them now. They claim nothing about this member's disk.
    append: write it; None if there is nothing to write.
    reads: (context, index): serve the read when everything up to index is applied.
    failed_reads: contexts of reads that have failed. Retry with a new context. Each context given to
      `read_index` appears exactly once, here or in reads.
    rejected: (context, reason): the leader refused a forwarded proposal. The proposal is not in the log, unless the
      network delivered it twice: the leader may have accepted the other copy.
    snapshots: (member, index): this member leads, and its log no longer has the entries that `member` lacks. `member`
      needs a snapshot of any member's store that has applied at least `index`. This is reported once, and if necessary
      again after `Raft.snapshot_ended`.
    """

    __slots__ = ("append", "failed_reads", "messages", "reads", "rejected", "snapshots")

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.append: Append | None = None
        self.reads: list[tuple[int, int]] = []
        self.failed_reads: list[int] = []
        self.rejected: list[tuple[int, str]] = []
        self.snapshots: list[tuple[int, int]] = []
