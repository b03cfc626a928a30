"""The journal: the changes that are not events of keys, in order, for the change feed (storage.state.change_feed).

    j | offset u64 BE   -> revision u64, entry index u64, ChangeList: one entry's changes after that revision
    m | journal         -> JournalState

A row's offset is the size of all earlier rows, so the journal is trimmed to BYTES_MAX without reading it. A put adds
nothing, apart from a time every times.STEP_MS. Each time is also stored as a *mark*, which maps revisions to times.
The marks are kept in ring buffers, whose state is `Rings` (storage.state.times).

A *history* is an unbroken journal. It begins with the first entry that has a time (storage.proposal_format), and
members add times only once all of them keep a journal. Its ID is a hash of that entry's origin and time, so every
restore gets another. It ends, and its rows and times are deleted, at --force-new-cluster, or when a member
turns out to have run a release without a journal, whose store therefore has a gap.

The rows depend only on the log, and are in the same batch as the changes and the applied index. A crash or a peer's
snapshot therefore has both or neither. Pure.
"""

from __future__ import annotations

import struct
from hashlib import sha256
from typing import Final, NamedTuple

from kvorum import etcd_pb2 as pb
from storage.engine.base import Batch, Engine
from storage.state import times
from storage.state.auth import Auth, describe_change
from storage.state.times import Rings

LEVEL: Final = 3
"""The feature level from which members keep a journal."""
BYTES_MAX = 32 << 20
TRIM_BYTES = 1 << 20
"""The size of the steps in which the journal is trimmed. All members must use the same value,
and the same BYTES_MAX."""
ROW_CHANGES_MAX = 250

ROWS_END: Final = b"k"
ROW_HEAD: Final = struct.Struct("<QQ")
_ROWS: Final = b"j"
_STATE_ROW: Final = b"mjournal"
_STATE: Final = struct.Struct("<16s7Q")
_STEPS_BACK: Final = struct.Struct("<2Q")
"""The layout of the two counters for backward steps of the clock, Rings.back_count and Rings.back_paid_ms. They follow
_STATE in the state row once the clock has gone back."""
_OFFSET: Final = struct.Struct(">Q")


class JournalState(NamedTuple):
    history: bytes = b""
    """The ID of the current history; empty while there is no journal."""
    start: int = 0
    """The offset up to which the journal is trimmed: the rows below it are deleted."""
    last: int = 0
    """The offset of the newest row."""
    end: int = 0
    rings: Rings = Rings()


def stored(engine: Engine) -> JournalState:
    row = engine.get(_STATE_ROW)
    if row is None:
        return JournalState()
    history, start, last, end, *rings = _STATE.unpack_from(row)
    if len(row) > _STATE.size:
        rings.extend(_STEPS_BACK.unpack_from(row, _STATE.size))
    return JournalState(history, start, last, end, Rings(*rings))


def row_key(offset: int) -> bytes:
    return _ROWS + _OFFSET.pack(offset)


def row_offset(key: bytes) -> int:
    return int.from_bytes(key[1:], "big")


class Journal:
    """The journal as one WriteTxn extends it. A `revision` argument is always the store's newest revision, including
    the current record's."""

    def __init__(self, state: JournalState, batch: Batch) -> None:
        self.state = state
        self._before = state
        self._batch = batch
        self._index = 0
        self._due_ms = 0  # the time to record if the current entry changes anything
        self._due_revision = 0
        self._row: pb.ChangeList | None = None
        self._row_revision = 0

    # ---- entries

    def begin_entry(self, index: int, revision: int, time_ms: int, level: int, data: bytes) -> None:
        """Begin log entry `index`, and decide whether its time must be recorded. The first entry with a time begins a
        history, whose ID is a hash of `index` and the entry's `data`. `time_ms` is 0 if the entry has no time. `level`
        is its feature level."""
        self._index = index
        self._due_revision = revision
        if not time_ms:
            return
        if not self.state.history:
            self.state = JournalState(sha256(_OFFSET.pack(index) + data).digest()[:16])
            self._due_ms = time_ms
            self._record_time()
        elif times.is_due(self.state.rings, time_ms, level):
            self._due_ms = time_ms

    def end_entry(self, revision: int) -> None:
        # A time that is due is recorded only if the entry has changed something. `_add` covers changes other than keys.
        if self._due_ms and revision > self._due_revision:
            self._record_time()
        self._due_ms = 0
        self._write_row()

    def end_history(self) -> None:
        if self.state.history:
            self.state = JournalState()
            self._row = None
            self._due_ms = 0
            self._batch.delete_range(_ROWS, ROWS_END)
            self._batch.delete_range(times.ROWS, times.ROWS_END)
            self._batch.delete(_STATE_ROW)

    def finish(self) -> None:
        """Add the journal's state row to the batch, if it has changed."""
        state = self.state
        if state is not self._before and state.history:
            rings = state.rings
            row = _STATE.pack(state.history, state.start, state.last, state.end, *rings[:4])
            if rings.back_count:
                row += _STEPS_BACK.pack(rings.back_count, rings.back_paid_ms)
            self._batch.put(_STATE_ROW, row)

    # ---- changes

    def lease_set(self, revision: int, id: int, ttl: int, remaining: int) -> None:
        if self.state.history:
            lease = self._add(revision).lease
            lease.ID = id
            lease.TTL = ttl
            lease.remaining_TTL = remaining

    def lease_ended(self, revision: int, id: int) -> None:
        if self.state.history:
            self._add(revision).lease_ended = id

    def compacted(self, revision: int, compacted: int) -> None:
        if self.state.history:
            self._add(revision).compacted = compacted

    def auth_changed(self, revision: int, before: Auth, after: Auth) -> None:
        if self.state.history and after is not before:
            describe_change(before, after, self._add(revision).auth)
            self._write_row()  # a role can be large

    # ---- rows

    def _record_time(self) -> None:
        time_ms = self._due_ms
        self._due_ms = 0
        self._add(self._due_revision).time_ms = time_ms
        rings = times.add_mark(self.state.rings, self._batch, self._due_revision + 1, time_ms)
        self.state = self.state._replace(rings=rings)

    def _add(self, revision: int) -> pb.Change:
        """Append an empty Change to the current row, and return it for the caller to fill in. The entry's time is
        recorded first if that is due, and a new row is begun if the current one is full or has another revision."""
        if self._due_ms:
            self._record_time()
        if self._row is not None and (revision != self._row_revision or len(self._row.changes) >= ROW_CHANGES_MAX):
            self._write_row()
        if self._row is None:
            self._row = pb.ChangeList()
            self._row_revision = revision
        change: pb.Change = self._row.changes.add(revision=revision, index=self._index)
        return change

    def _write_row(self) -> None:
        if self._row is None:
            return
        state = self.state
        row = ROW_HEAD.pack(self._row_revision, self._index) + self._row.SerializeToString()
        self._row = None
        self._batch.put(row_key(state.end), row)
        # Trim the oldest rows beyond BYTES_MAX, in whole steps of TRIM_BYTES.
        start = max((state.end - BYTES_MAX) // TRIM_BYTES * TRIM_BYTES, 0)
        if start > state.start:
            self._batch.delete_range(row_key(state.start), row_key(start))
        self.state = JournalState(state.history, start, state.end, state.end + len(row), state.rings)
