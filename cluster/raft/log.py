"""The replicated log: the terms of all entries and the newest entries in memory, older entries on disk.

       prev      first_index                                                          last_index
        |            |                                                                     |
        v            v                                                                     v
    [ gone ] | 1@1  2@1  3@1  4@2  5@2  6@2 | 7@2  8@4  9@4  10@4 | 11@4  12@4 | 13@4  14@4 ]
             |<------ read from the store ->|<-- tail, in memory --------------------------|
             |<------ on disk (stable) --------------------------->|<- being  ->|<- unsaved, not yet
                              ^ committed                             written      handed out -->

Terms are kept as runs (first index, term), because they never decrease along the log. So the log knows the term of any
entry without reading it.

If the tail exceeds its limit, its oldest entries are dropped, but none after `stable_index`. So an entry that is read
from the store is on disk and is not being replaced: replacing an entry lowers `stable_index` and makes the tail begin
at or before it.

Entries that the member's key-value store holds durably can be released (log compaction). `prev` then moves forward,
and the disk may reuse their space at any time. A snapshot replaces the whole log (`restore`).

The log also knows the configuration of the cluster at each of its entries (membership.py).

Entries up to `committed` are never truncated. An assertion checks this. Pure: the store is passed in.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise
from typing import Final, Protocol

from cluster.raft.membership import Configurations
from storage.log.configuration import Configuration
from storage.log.entry import Entry

_EMPTY = Configuration()

ENTRY_OVERHEAD_BYTES: Final = 32
"""The size that is counted for each entry in addition to its data, so that many tiny entries are limited, too."""


def entry_bytes(entry: Entry) -> int:
    return len(entry.data) + ENTRY_OVERHEAD_BYTES


class LogStore(Protocol):
    """The entries on disk."""

    def read(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Entries from `first` to at most `last`: as many as fit into max_bytes, but at least one.

        The log asks only for entries that were reported durable and have not been replaced since.
        """
        ...


class Log:
    """The Raft log. Indexes begin at 1. Index 0 with term 0 is the position before the first entry.

    Args:
      prev: (index, term) of the entry before the first one in the log; (0, 0) if nothing was released.
      terms: runs (first index, term) of the entries, ascending in both.
      last_index: the newest entry on disk; prev's index if there is none.
      configuration: the newest configuration in the store. Empty for a member that joins a cluster and learns it from
        the log.
      configured_at: the index of its entry; prev's by default.
      changes: the later entries of kind CONFIG, ascending.
      memory_bytes_max: the approximate size limit of the tail, without entries that are not stable yet.
    """

    def __init__(
        self,
        store: LogStore,
        *,
        prev: tuple[int, int] = (0, 0),
        terms: Sequence[tuple[int, int]] = (),
        last_index: int = 0,
        configuration: Configuration = _EMPTY,
        configured_at: int | None = None,
        changes: Sequence[Entry] = (),
        memory_bytes_max: int = 16 << 20,
    ) -> None:
        self._store = store
        self._prev_index, self._prev_term = prev
        self._run_first = [first for first, _ in terms]
        self._run_term = [term for _, term in terms]
        self.last_index = last_index
        self.stable_index = last_index
        self.configurations = Configurations(
            self._prev_index if configured_at is None else configured_at, configuration, changes
        )
        self.committed = self._prev_index
        self._unsaved = last_index + 1
        self._tail: list[Entry] = []
        self._tail_first = last_index + 1
        self._tail_bytes = 0
        self._memory_bytes_max = memory_bytes_max
        assert bool(terms) == (last_index > self._prev_index), (prev, terms, last_index)
        if terms:
            assert self._run_first[0] == self._prev_index + 1, (prev, terms)
            assert self._run_term[0] >= self._prev_term, (prev, terms)
            assert self._run_first[-1] <= last_index, (terms, last_index)
            for runs in (self._run_first, self._run_term):
                assert all(a < b for a, b in pairwise(runs)), terms

    @property
    def first_index(self) -> int:
        """The index of the oldest entry; last_index + 1 if there is none."""
        return self._prev_index + 1

    @property
    def last_term(self) -> int:
        return self._run_term[-1] if self._run_term else self._prev_term

    @property
    def durably_committed(self) -> int:
        """The highest index that is both committed and on this member's disk."""
        return min(self.committed, self.stable_index)

    @property
    def memory_bytes(self) -> int:
        """The size of the entries that are kept in memory, as `entry_bytes` counts it."""
        return self._tail_bytes

    @property
    def has_unsaved(self) -> bool:
        return self._unsaved <= self.last_index

    def term(self, index: int) -> int:
        """The term of an entry between prev and last_index, both included."""
        assert self._prev_index <= index <= self.last_index, (self._prev_index, index, self.last_index)
        if self._run_first and index >= self._run_first[-1]:
            return self._run_term[-1]
        run = bisect_right(self._run_first, index) - 1
        return self._run_term[run] if run >= 0 else self._prev_term

    def matches(self, index: int, term: int) -> bool:
        """Whether the log contains this entry. False for entries before prev, which are no longer known."""
        return self._prev_index <= index <= self.last_index and self.term(index) == term

    def find_conflict_by_term(self, index: int, term: int) -> int:
        """The highest index, at most `index`, where this log may agree with another one that has `term` at `index`.

        Terms never decrease along a log, so up to that index the other log has no entry of a higher term (Raft paper
        5.3, the optimization for rejected AppendEntries). An index before prev is returned unchanged, because nothing
        is known about it.
        """
        if index <= self._prev_index:
            return index
        index = min(index, self.last_index)
        # Skip back over the entries whose term is above `term`: they begin with the run after this one.
        run = bisect_right(self._run_term, term) - 1
        if run + 1 < len(self._run_first):
            index = min(index, self._run_first[run + 1] - 1)
        return index

    def slice(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """The entries from `first` to at most `last`: as many as fit into max_bytes, but at least one. The list is
        empty if first > last."""
        assert first > self._prev_index, (first, self._prev_index)
        assert last <= self.last_index, (last, self.last_index)
        if first > last:
            return []
        tail_first = self._tail_first
        entries: list[Entry] = []
        size = 0
        if first < tail_first:
            stored_last = min(last, tail_first - 1)
            entries = self._store.read(first, stored_last, max_bytes)
            assert entries[0].index == first, (first, stored_last)
            assert entries[-1].index <= stored_last, (entries[-1].index, stored_last)
            if entries[-1].index < stored_last or stored_last == last:
                return entries
            # The entries from the disk reach up to the tail, so continue in memory.
            size = sum(map(entry_bytes, entries))
            first = tail_first
        for entry in self._tail[first - tail_first : last + 1 - tail_first]:
            size += entry_bytes(entry)
            if size > max_bytes and entries:
                break
            entries.append(entry)
        return entries

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, which follow the last one."""
        for entry in entries:
            last_term = self.last_term
            assert entry.index == self.last_index + 1, (entry.index, self.last_index)
            assert entry.term >= last_term, (entry.term, last_term)
            if entry.term > last_term or not self._run_term:
                self._run_first.append(entry.index)
                self._run_term.append(entry.term)
            if entry.kind:  # CONFIG; NORMAL is 0
                self.configurations.add(entry)
            self._tail.append(entry)
            self._tail_bytes += entry_bytes(entry)
            self.last_index = entry.index

    def maybe_append(self, index: int, term: int, entries: Sequence[Entry]) -> int | None:
        """Append the entries that a leader sent to follow `index`@`term`. Returns the last index at which the two logs
        now agree, or None if this log lacks `index`@`term`.

        Entries that are already here stay. Only a conflicting entry truncates the log, so a delayed message removes
        nothing (Raft paper, figure 2, AppendEntries 3 and 4).
        """
        if not self.matches(index, term):
            return None
        for at, entry in enumerate(entries):
            if entry.index > self.last_index:
                self.append(entries[at:])
                break
            if self.term(entry.index) != entry.term:
                self._truncate(entry.index)
                self.append(entries[at:])
                break
        return index + len(entries)

    def _truncate(self, index: int) -> None:
        """Remove entry `index` and all after it."""
        assert index > self.committed, (index, self.committed)
        while self._run_first and self._run_first[-1] >= index:
            self._run_first.pop()
            self._run_term.pop()
        cut = max(index - self._tail_first, 0)
        self._tail_bytes -= sum(map(entry_bytes, self._tail[cut:]))
        del self._tail[cut:]
        self._tail_first = min(self._tail_first, index)
        self.configurations.truncate(index)
        self.last_index = index - 1
        self.stable_index = min(self.stable_index, index - 1)
        self._unsaved = min(self._unsaved, index)

    def commit_to(self, index: int) -> None:
        """Raise the commit index. A lower one changes nothing."""
        if index > self.committed:
            assert index <= self.last_index, (index, self.last_index)
            self.committed = index

    def next_unsaved_entries(self) -> list[Entry]:
        """Return the entries that have not been handed out for writing yet, and mark them as handed out. After a
        truncation, the first can have the index of an entry that an earlier call returned, and replaces it."""
        entries = self._tail[self._unsaved - self._tail_first :]
        self._unsaved = self.last_index + 1
        return entries

    def release(self, index: int) -> None:
        """Compact the log up to `index`. The WAL may delete these entries at any time."""
        assert index <= min(self.committed, self.stable_index), (index, self.committed, self.stable_index)
        if index <= self._prev_index:
            return
        self._prev_index, self._prev_term = index, self.term(index)
        released_runs = bisect_right(self._run_first, index)  # the last of these runs may continue after `index`
        next_run_first = self._run_first[released_runs] if released_runs < len(self._run_first) else self.last_index + 1
        # If the run that contains `index` does continue, keep it, and let it begin at the new first entry.
        if released_runs and next_run_first > index + 1:
            released_runs -= 1
            self._run_first[released_runs] = index + 1
        del self._run_first[:released_runs]
        del self._run_term[:released_runs]
        self.configurations.release(index)

    def restore(self, index: int, term: int, configuration: Configuration) -> None:
        """Restart the log after `index`@`term`, which is committed and which this log doesn't contain."""
        assert index > self.committed, (index, self.committed)
        self._prev_index, self._prev_term = index, term
        self._run_first = []
        self._run_term = []
        self.last_index = index
        self.stable_index = index
        self.committed = index
        self._tail = []
        self._tail_bytes = 0
        self._unsaved = self._tail_first = index + 1
        self.configurations = Configurations(index, configuration)

    def stable_to(self, index: int) -> None:
        """Mark the entries up to `index` as durable.
        The caller must ensure that none was replaced since it was written."""
        assert index < self._unsaved, (index, self._unsaved)
        if index > self.stable_index:
            self.stable_index = index
        if self._tail_bytes > self._memory_bytes_max:
            self._trim()

    def _trim(self) -> None:
        """Drop the oldest stable entries from memory, until the tail is an eighth below its limit. The margin keeps
        trimming infrequent."""
        target = self._memory_bytes_max - self._memory_bytes_max // 8
        count = 0
        for entry in self._tail:
            if self._tail_bytes <= target or entry.index > self.stable_index:
                break
            self._tail_bytes -= entry_bytes(entry)
            count += 1
        del self._tail[:count]
        self._tail_first += count
