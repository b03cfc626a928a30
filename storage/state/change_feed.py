"""Reads the change feed (docs/internals/protocol.md): the events in the `r` rows, merged with the journal by revision.

    r        5.0   6.0  6.1           7.0
    journal      5:time      6:lease ended      7:compacted

An `r` row holds one event of a key, by revision and sub-revision. The *journal* holds all other changes, such as those
of leases and users. A *history* is one unbroken journal, and has an ID (storage.state.journal). A client continues the
feed from the *position* in its last response.

Events are passed on unparsed. Compacted events are read too, until their rows are deleted in the background.

A history's ID cannot reveal that all data directories were replaced by older copies. So a position also has checksums
of the last event and journal row before it, and is refused if they differ here, or if this store has not come that far.
The store must therefore be as recent as a linearizable read. Pure.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from typing import Final
from zlib import crc32

from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import protobuf, row_keys
from storage.engine.base import Engine
from storage.state import journal
from storage.state.journal import ROW_HEAD, JournalState
from storage.store_state import State

BYTES_MAX: Final = 1 << 20
EVENTS_MAX = 10_000
ROWS_MAX = 1000
"""The most journal rows in one response. With BYTES_MAX and EVENTS_MAX, it keeps a response so small that it can be
built at once without delaying other requests."""

_CURSOR: Final = struct.Struct(">QQIII")
"""The layout of ChangePosition.cursor: the offset of the next journal row; the offset and checksum of the previous one;
the sub-revision and checksum of the last event. A checksum of 0 is not checked."""


class ChangeFeed:
    """Builds one response of the change feed. `oldest` is the first revision from which the store has every event."""

    def __init__(self, engine: Engine, state: State, journal_state: JournalState, oldest: int) -> None:
        self._engine = engine
        self._state = state
        self._journal = journal_state
        self._oldest = oldest
        self._position = pb.ChangePosition()
        self._offset = 0
        self._row_offset = 0
        self._row_crc = 0
        self._event_sub = 0
        self._event_crc = 0

    def current(self) -> pb.ChangesResponse:
        """A response without changes, whose position is that after the last commit."""
        state = self._state
        position = self._position
        position.history = self._journal.history
        position.revision = state.revision
        position.index = state.applied
        position.time_ms = self._journal.rings.fine_ms
        row = self._engine.get(journal.row_key(self._journal.last))
        assert row is not None, "the journal has lost its newest row"
        self._pass_row(self._journal.last, row)
        first = row_keys.revision_key(state.revision, 0)
        end = row_keys.revision_key(state.revision + 1, 0)
        last = next(self._engine.scan(first, end, reverse=True), None)
        if last is not None:
            self._event_sub = row_keys.revision_position(last[0])[1]
            self._event_crc = crc32(last[1])
        return self._response([], False)

    def after(self, position: pb.ChangePosition, max_bytes: int) -> pb.ChangesResponse:
        """A response with the changes after `position`, up to about `max_bytes`. Raises HistoryChanged, ChangesDropped
        or Malformed."""
        self._seek(position)
        max_bytes = min(max_bytes or BYTES_MAX, BYTES_MAX)
        here = self._position
        first = row_keys.revision_key(here.revision + 1, here.sub_revision)
        end = row_keys.revision_key(self._state.revision + 1, 0)
        events = self._engine.values(first, end).next_batch(EVENTS_MAX, max_bytes)
        # The last revision that `events` covers entirely. Journal rows of later revisions wait for the next response.
        complete = self._position_after(events)[0]
        parts: list[bytes] = []
        at = 0
        size = 0
        rows = 0
        for key, row in self._engine.scan(journal.row_key(self._offset), journal.ROWS_END):
            revision, index = ROW_HEAD.unpack_from(row)
            # If the row is older than the position although it is stored after it, the position is of another history.
            if revision < here.revision + (here.sub_revision > 0) or index < here.index:
                raise errors.HistoryChanged
            if revision > complete:
                break
            if size >= max_bytes or rows >= ROWS_MAX:
                return self._response(parts, True)
            # Send the row in one response with the events before it. Otherwise a response could end between the
            # deletion of a lease's keys and the end of the lease.
            until = _count_upto(events, revision, at + revision - here.revision)
            if until > at:
                parts.append(self._pass_events(events[at:until]))
                at = until
                size = size + len(parts[-1])
            parts.append(row[ROW_HEAD.size :])
            self._pass_row(journal.row_offset(key), row)
            here.index = index
            opening = pb.ChangeList.FromString(parts[-1]).changes[0]  # a time is always the first change of its entry
            here.time_ms = opening.time_ms or here.time_ms
            size = size + len(row)
            rows = rows + 1
        if at < len(events) and size < max_bytes:
            parts.append(self._pass_events(events[at:]))
        more = here.revision < self._state.revision
        if not more:
            here.index = self._state.applied
        return self._response(parts, more)

    def _response(self, parts: list[bytes], more: bool) -> pb.ChangesResponse:
        position = self._position
        position.cursor = _CURSOR.pack(self._offset, self._row_offset, self._row_crc, self._event_sub, self._event_crc)
        return pb.ChangesResponse(changes=b"".join(parts), position=position, more=more)

    # ---- moving the position

    def _pass_row(self, offset: int, row: bytes) -> None:
        self._offset = offset + len(row)
        self._row_offset = offset
        self._row_crc = crc32(row)

    def _pass_events(self, events: list[bytes]) -> bytes:
        """Advance the position past `events`, which must directly follow it, and return them as an encoded
        ChangeList."""
        here = self._position
        here.revision, here.sub_revision, self._event_sub = self._position_after(events)
        self._event_crc = crc32(events[-1])
        changes = pb.ChangeList()
        changes.changes.add().events.extend(events)
        encoded: bytes = changes.SerializeToString()
        return encoded

    def _position_after(self, events: list[bytes]) -> tuple[int, int, int]:
        """Compute where the position would be after `events`, which must directly follow it. Returns the last complete
        revision, how many events of the next revision are passed, and the last event's sub-revision. Raises
        HistoryChanged if `events` is empty although the store has a later revision."""
        here = self._position
        if not events:
            if here.revision < self._state.revision:  # the next event does not exist
                raise errors.HistoryChanged
            return here.revision, 0, 0
        main = _revision_of(events[-1])
        # Count the passed events of the last event's revision, including those of earlier responses. That revision is
        # complete if the store has no further event of it.
        count = len(events) - _count_upto(events, main - 1, main - 1 - here.revision)
        if main == here.revision + 1:
            count += here.sub_revision
        if self._engine.get(row_keys.revision_key(main, count)) is None:
            return main, 0, count - 1
        return main - 1, count, count - 1

    # ---- checking a client's position

    def _seek(self, position: pb.ChangePosition) -> None:
        """Move to a client's position. Raises Malformed, HistoryChanged if it does not match this store, or
        ChangesDropped if the changes after it are gone."""
        state = self._state
        revision = position.revision
        sub = position.sub_revision
        if revision < 1 or len(position.cursor) not in (0, _CURSOR.size) or (sub and not position.cursor):
            raise errors.Malformed
        main = revision + (sub > 0)  # the revision of the last event before the position
        if position.history != self._journal.history or position.index > state.applied or main > state.revision:
            raise errors.HistoryChanged
        self._position.CopyFrom(position)
        if position.cursor:
            self._offset, self._row_offset, self._row_crc, self._event_sub, self._event_crc = _CURSOR.unpack(
                position.cursor
            )
        else:
            self._seek_entry(position.index, revision)
        if self._offset > self._journal.end:
            raise errors.HistoryChanged
        # Check the position's checksums against the journal row and the event before it, if these are still stored.
        if self._row_offset >= self._journal.start:
            self._check(journal.row_key(self._row_offset), self._row_crc)
        if main >= self._oldest:
            self._check(row_keys.revision_key(main, self._event_sub), self._event_crc)
        if self._offset < self._journal.start or revision + 1 < self._oldest:
            raise errors.ChangesDropped
        # A position inside a revision must be followed by another event of that revision.
        if sub and self._engine.get(row_keys.revision_key(main, sub)) is None:
            raise errors.HistoryChanged

    def _check(self, key: bytes, crc: int) -> None:
        if crc and crc32(self._engine.get(key) or b"") != crc:
            raise errors.HistoryChanged

    def _seek_entry(self, index: int, revision: int) -> None:
        """Find the journal offset for a position that has no cursor, by a binary search, and move there. That is past
        the rows of the log entries up to `index`, after which the store had `revision`. If `index` is 0, it is past the
        rows up to `revision`. Raises ChangesDropped or HistoryChanged."""
        # Which number in a row's head the search compares: 0 is the revision, and 1 the entry's index.
        column, bound = (0, revision) if not index and revision > 1 else (1, index)
        low, high = self._journal.start, self._journal.end
        before: tuple[int, bytes] | None = None
        while low < high:
            middle = (low + high) // 2
            row = self._engine.first(journal.row_key(middle), journal.row_key(high))
            if row is None or ROW_HEAD.unpack_from(row[1])[column] > bound:
                high = middle
            else:
                before = (journal.row_offset(row[0]), row[1])
                low = before[0] + len(row[1])
        if before is None:  # the row was trimmed from the journal, or the history began later
            raise errors.ChangesDropped
        if ROW_HEAD.unpack_from(before[1])[0] > revision:
            raise errors.HistoryChanged
        self._pass_row(before[0], before[1])


def _revision_of(event: bytes) -> int:
    revision: int = protobuf.parse_event(event).kv.mod_revision
    return revision


def _count_upto(events: list[bytes], revision: int, least: int) -> int:
    """How many of `events` belong to revisions up to `revision`. `least` is a known lower bound,
    which is usually exact."""
    if least >= len(events) or _revision_of(events[least]) > revision:
        return least
    return bisect_right(events, revision, lo=least, key=_revision_of)
