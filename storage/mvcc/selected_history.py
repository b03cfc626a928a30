"""Reads the changes of some key ranges from the history, in revision order and in steps.

    by revision   scan `r`, and drop the other changes    costs every change of the revisions, with its value
    by key        search `h` for the positions, then      costs a row for each key that the ranges have had since the
                  fetch these `r` rows                    compaction, and one for each change in them

Table `r` has the changes by *position* (revision and sub-revision), and `h` indexes them by key (storage.row_keys).

Which is cheaper is not known in advance. So the read begins by revision, and each row that it drops earns the *search*
in `h` the *credit* to read as much. Once the search is complete, the read continues by key. It costs at most about
twice the cheaper way.

A read holds no cursor between its steps. The caller must stop once its next revision is compacted: later changes keep
both of their rows, so the positions stay valid until then. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from storage import protobuf, row_keys
from storage.engine.base import Engine
from storage.mvcc.history import Change, changes_in
from storage.mvcc.range_tombstones import RangeTombstone, RangeTombstones, tombstone_of

FIRST_ROWS = 64
"""The credit, in rows, with which the search by key starts. It is lower if the read has few revisions. The search of a
narrow range completes within it, so that no revision is scanned."""
STEP_ROWS = 200
"""The most rows that the search by key reads in one step."""
ROW_BYTES: Final = 256
"""The number of bytes that cost as much to read as one row."""
DROPPED_BYTES = 16 << 10
"""The bytes of other changes after which a step by revision ends, so that the search by key can use its credit."""
SKIPPED_MAX = 4
"""The number of unneeded versions of a key after which the search seeks past the others."""
POSITIONS_MAX = 10_000
"""The most positions of selected changes that the search keeps. The newer ones are dropped when it has found twice as
many or is complete, and the read then ends early, at the revision of the last one kept."""

_RANGE: Final = struct.Struct("<II???")


class Selected(NamedTuple):
    """A key range [start, end) whose changes are wanted. An empty `end` means unbounded. The flags say whether puts,
    deletions and previous values are wanted."""

    start: bytes
    end: bytes
    puts: bool
    deletions: bool
    prev: bool


def pack(selection: Iterable[Selected]) -> bytes:
    """Encode a selection. The ranges are sorted, so their order does not affect the result."""
    return b"".join(
        [
            _RANGE.pack(len(wanted.start), len(wanted.end), wanted.puts, wanted.deletions, wanted.prev)
            + wanted.start
            + wanted.end
            for wanted in sorted(selection)
        ]
    )


def unpack(packed: bytes) -> list[Selected]:
    selection = []
    at = 0
    while at < len(packed):
        start_size, end_size, puts, deletions, prev = _RANGE.unpack_from(packed, at)
        middle = at + _RANGE.size + start_size
        at = middle + end_size
        selection.append(Selected(packed[middle - start_size : middle], packed[middle:at], puts, deletions, prev))
    return selection


class SelectedHistory:
    """One read of the selected changes of revisions `first` to `last`. `covered` is the revision up to which they have
    been returned, and the read is complete when that has reached `last`. The read lowers `last` if it finds too many
    changes."""

    def __init__(
        self, engine: Engine, tombstones: RangeTombstones, selection: Sequence[Selected], first: int, last: int
    ) -> None:
        self._engine = engine
        self._tombstones = tombstones
        self._selection = selection
        self._with_prev = [wanted for wanted in selection if wanted.prev]
        self.covered = first - 1
        self.last = last
        self.overhead = 0
        """The cost of the last step in rows, apart from the changes that it returned."""
        self._credit = min(FIRST_ROWS, 8 + 2 * (last - first))  # the rows that the search may read
        self._unsearched = list(selection)
        self._resume = b""  # the `h` key at which the search of _unsearched[-1] continues
        self._positions = [
            (tombstone.main, tombstone.sub)
            for tombstone in tombstones.all
            if first <= tombstone.main <= last and self._hit(tombstone)
        ]
        self._exhausted_at = 0  # the revision up to which the step's rows have been consumed entirely

    def step(self, cost_max: int) -> list[Change]:
        """The next selected changes, as storage.mvcc.history.events returns them, but possibly none. Advances `covered`
        by at least one revision."""
        self.overhead = 0
        self._exhausted_at = 0
        if self._unsearched:
            self._search()
        rows = self._by_revision(min(cost_max, DROPPED_BYTES)) if self._unsearched else self._by_key()
        changes = changes_in(self._engine, self._tombstones, rows, cost_max, self._wants_prev)
        # If the size limit has left rows unconsumed, only the revisions that were returned are covered.
        self.covered = self._exhausted_at or changes[-1].revision
        return changes

    def _wants_prev(self, revision: int, event: bytes) -> bool:
        """Whether the previous value of a selected change is wanted."""
        count = len(self._with_prev)
        return count == len(self._selection) or (count > 0 and _selects(self._with_prev, event))

    def _hit(self, tombstone: RangeTombstone) -> bool:
        """Whether the tombstone overlaps a selected range whose deletions are wanted."""
        for wanted in self._selection:
            begins_before_end = tombstone.end is None or wanted.start < tombstone.end
            if wanted.deletions and begins_before_end and (not wanted.end or tombstone.start < wanted.end):
                return True
        return False

    def _by_revision(self, max_bytes: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the selected `r` rows by scanning the revisions. Each other row adds to the credit of the search by
        key. The scan ends between two revisions once it has dropped `max_bytes`."""
        start, end = row_keys.revision_key(self.covered + 1, 0), row_keys.revision_key(self.last + 1, 0)
        dropped = 0
        final = 0  # the revision in which `dropped` has reached the limit
        for row, event in self._engine.scan(start, end):
            if final and row_keys.revision_position(row)[0] != final:
                self._exhausted_at = final
                return
            if protobuf.is_range_tombstone(event):
                is_selected = self._hit(tombstone_of(event, row_keys.revision_position(row)[1]))
            else:
                is_selected = _selects(self._selection, event)
            if is_selected:
                yield row, event
            else:
                cost = 1 + len(event) // ROW_BYTES
                dropped += cost * ROW_BYTES
                self._credit += cost
                self.overhead += cost
                if dropped >= max_bytes:
                    final = row_keys.revision_position(row)[0]
        self._exhausted_at = self.last

    def _by_key(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield the `r` rows at the positions that the search has found, oldest first."""
        positions = self._positions
        while positions and positions[-1][0] <= self.covered:
            positions.pop()
        for at in range(len(positions) - 1, -1, -1):
            row = row_keys.revision_key(positions[at][0], positions[at][1])
            event = self._engine.get(row)
            assert event is not None, "a readable revision has lost a change"
            yield row, event
        self._exhausted_at = self.last

    def _search(self) -> None:
        """Continue the search in `h` for the selected changes, for as many rows as `_credit` and STEP_ROWS allow. When
        the search is complete, `_positions` is in descending order."""
        while self._unsearched and self.overhead < min(self._credit, STEP_ROWS):
            self._resume = self._search_range(self._unsearched[-1], min(self._credit, STEP_ROWS))
            if not self._resume:
                self._unsearched.pop()
        self._credit -= self.overhead
        if not self._unsearched or len(self._positions) > 2 * POSITIONS_MAX:
            # Keep the oldest POSITIONS_MAX positions that are still needed, and end the read at the newest of them.
            positions = sorted({position for position in self._positions if position[0] > self.covered}, reverse=True)
            if len(positions) > POSITIONS_MAX:
                self.last = min(self.last, positions[-POSITIONS_MAX][0])
            self._positions = [position for position in positions if position[0] <= self.last]

    def _search_range(self, selected: Selected, overhead_max: int) -> bytes:
        """Collect the positions of one range's changes from `h`, until a seek is due or `overhead_max` is reached.
        Returns the `h` key at which to continue, or b"" at the end of the range."""
        end = row_keys.history_start(selected.end) if selected.end else row_keys.HISTORY_END
        owner = b""
        skipped = 0
        self.overhead += 1
        for row, head in self._engine.scan(self._resume or row_keys.history_start(selected.start), end):
            self.overhead += 1 + len(row) // ROW_BYTES
            main, sub = row_keys.history_position(row)
            key = row[: -row_keys.POSITION_SIZE]
            if key != owner:
                owner = key
                skipped = 0
            if self.covered < main <= self.last:
                # The `h` row of a deletion has an empty `head`.
                if selected.puts if head else selected.deletions:
                    self._positions.append((main, sub))
            else:
                skipped += 1
                if skipped >= SKIPPED_MAX:
                    # Seek past the versions that are too new or, if they are too old, to the next key.
                    return key + row_keys.history_bound(self.last) if main > self.last else row_keys.older_end(row)
            if self.overhead >= overhead_max:
                return row + b"\0" if main > self.covered else row_keys.older_end(row)
        return b""


def _selects(selection: Sequence[Selected], event: bytes) -> bool:
    key = protobuf.event_key(event)
    is_deletion = protobuf.is_deletion(event)
    for wanted in selection:
        if (
            wanted.start <= key
            and (not wanted.end or key < wanted.end)
            and (wanted.deletions if is_deletion else wanted.puts)
        ):
            return True
    return False
