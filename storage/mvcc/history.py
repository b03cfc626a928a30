"""Historical reads: a key's state at a revision, and the changes between two revisions.

    h  key1 ~9   key1 ~4   key2 ~7 ...      one seek finds key1 as of revision 6: its entry ~4
    r  4.0   7.0   9.0 ...                  one scan gives all changes from 4 on, in order

Table `h` indexes the changes by key, newest first (~9 is revision 9). The value of an `h` row, its `head`, is empty for
a deletion. Table `r` has the changes themselves, by revision and sub-revision (storage.row_keys).

A *range tombstone* is a deletion of many keys that is stored as one change. It has no `h` rows, so reads must check
whether one hides a row (storage.mvcc.range_tombstones). A *handle* is what a lookup returns in place of a KeyValue, so
that values are loaded only when needed.

Both tables hold every change since the compaction revision, plus the newest older change of each key that existed at
that revision. They therefore provide the state and the events of every revision from the compaction revision on. The
caller must check that a revision is readable. This module is pure, and its iterators are lazy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from storage import protobuf, row_keys
from storage.engine.base import Engine, Rows, is_step_full
from storage.mvcc import deleted_keys
from storage.mvcc.history_cursor import HistoryCursor
from storage.mvcc.range_tombstones import RangeTombstone, RangeTombstones, is_uncovered, tombstone_of
from storage.mvcc.states import Batches, Entries, EntryBatches
from storage.mvcc.survivors import Survivors

SKIPS_MAX: Final = 2
"""The number of unwanted versions of a key after which a scan seeks past the others.
A seek costs as much as three rows."""
_REVISIONS: Final = ord("r")

STEP_ROWS = 500
"""The maximum number of rows that a step of `revision_changes` reads."""
STEP_VALUES = 100
"""The maximum number of previous values that a step of `revision_changes` loads."""

STEP_BYTES = 1 << 20
"""The bytes of previous values after which a step of `revision_changes` ends."""
ROW_BYTES: Final = 512
"""The bytes that each change counts toward the *cost* of a read, in addition to its size. Reading a row takes about as
long as reading this many bytes."""
REVISION_BYTES_MAX = 16 << 20
"""The size above which `events` replaces the changes of one revision by a placeholder, unless the caller allows more. A
revision with a single change is never replaced."""
WHOLE_REVISION = b""
"""The start key of the placeholder that `events` returns for a revision that is too large, in the form of a range
tombstone. Keys are never empty, so it cannot be confused with a stored tombstone."""

PREFIXES_MAX = 20
SAMPLE_BYTES_MAX = 1 << 20
"""The most bytes that `busy_prefixes` reads. It returns at most PREFIXES_MAX prefixes."""


@dataclass(init=False, slots=True, unsafe_hash=True)
class Change:
    """One event: an encoded Event{type, kv}, and the key's encoded KeyValue as of revision - 1. `prev` is b"" if the
    key did not exist then, or if the event comes from the history and that revision is compacted."""

    revision: int
    event: bytes
    prev: bytes

    def __init__(self, revision: int, event: bytes, prev: bytes) -> None:
        self.revision = revision
        self.event = event
        self.prev = prev


class HistoricalState:
    """The keys after change (revision, sub), by default at the end of `revision`. Implements storage.mvcc.states.State.

    A handle is the `r` key of the value, and `load` fetches it. A compaction can delete that row, so a caller that
    loads in a later slice must first check the compaction revision.
    """

    def __init__(self, engine: Engine, tombstones: RangeTombstones, revision: int, sub: int = row_keys.SUB_MAX) -> None:
        self._engine = engine
        self._revision = revision
        self._sub = sub
        count = tombstones.count_upto(revision, sub) if tombstones.all else 0
        self._tombstones = tombstones
        self._coverage = tombstones.coverage(count)
        self._uncovered = tombstones.uncovered
        self._hides = bool(count or self._uncovered)
        self._bound = row_keys.history_bound(revision, sub)

    def get(self, key: bytes) -> bytes | None:
        handle = self.find(key)
        return None if handle is None else self.load_one(handle, False)

    def get_with(self, cursor: HistoryCursor, key: bytes) -> bytes | None:
        """The encoded KeyValue of `key`, or None. Unlike `get`, it reads through `cursor`,
        which is faster for many keys."""
        row = cursor.first(row_keys.history_key(key, self._revision, self._sub), row_keys.history_end(key))
        if row is None or not self._exists(row):
            return None
        return _kv(cursor.event(row_keys.revision_key_of(row[0])))

    def find(self, key: bytes) -> bytes | None:
        row = self._row(key)
        return None if row is None else row_keys.revision_key_of(row[0])

    def lease(self, key: bytes) -> int:
        """The lease of the key; 0 if it has none or does not exist."""
        row = self._row(key)
        return 0 if row is None else row_keys.lease_in_history(row[1])

    def _row(self, key: bytes) -> tuple[bytes, bytes] | None:
        """The `h` row of the key, if the key exists."""
        row = self._engine.first(row_keys.history_key(key, self._revision, self._sub), row_keys.history_end(key))
        return row if row is not None and self._exists(row) else None

    def _exists(self, row: tuple[bytes, bytes]) -> bool:
        """Whether a key exists in this state, given the `h` row of its newest change up to this state."""
        return bool(row[1]) and not (self._hides and self._ended(row[0], row[1]))

    def batches(self, start: bytes, end: bytes | None, *, brief: bool, limited: bool, counted: bool) -> Batches:
        return EntryBatches(self.entries(start, end, brief=True), self, brief)

    def keys(self, start: bytes, end: bytes | None) -> Iterator[object]:
        return self.entries(start, end, brief=True)

    def entries(self, start: bytes, end: bytes | None, *, brief: bool = False) -> Entries:
        upper = row_keys.HISTORY_END if end is None else row_keys.history_start(end)
        return self.between(row_keys.history_start(start), upper)

    def count(self, start: bytes, end: bytes | None) -> int | None:
        return None

    def between(self, low: bytes, high: bytes, lease: int = 0) -> Entries:
        """An iterator over the keys whose `h` rows are in [low, high). It yields the `h` key and the handle of each key
        that exists in this state, and None for each skipped row. If `lease` is set, only the keys of that lease are
        selected."""
        survivors = None
        if self._tombstones.all:
            last = row_keys.revision_key(self._revision, self._sub)
            survivors = Survivors(self._engine, self._tombstones, self._coverage, low, high, last)
        return self._newest(self._engine.rows(low, high), lease, survivors)

    def _ended(self, change: bytes, head: bytes) -> bool:
        """Whether the put with the `h` key `change` is hidden: a range tombstone has deleted it, or it is an obsolete
        row that an earlier release's unfinished compaction has left."""
        return is_uncovered(self._uncovered, change) or self._coverage.ended(change, head)

    def _newest(self, entries: Rows, lease: int, survivors: Survivors | None) -> Entries:
        """Yield the `h` key and the handle of each key that exists in this state, from the `h` rows `entries`, and None
        for each other row. If `lease` is set, the keys of other leases are skipped too. The scan seeks past long runs
        of unwanted versions, and past the keys that `survivors` knows to be deleted by range tombstones."""
        bound = self._bound
        done = b""
        skips = 0
        current = b""  # the last key that was visited
        last_existing = b""  # the last visited key that exists
        for entry, head in entries:
            # An `h` key is the user key (`owner`) and 12 bytes of position. `done` is the last key whose version in
            # this state has been found.
            owner = entry[:-12]
            if survivors is not None and owner != current:
                if current != last_existing:
                    survivors.missed(current)
                current = owner
                following = survivors.skip(owner)
                if following > owner:
                    entries.seek(following)
                    yield None
                    continue
            if owner == done or entry[-12:] < bound:
                skips += 1  # superseded, or later than the revision
                if skips == SKIPS_MAX:
                    entries.seek(row_keys.older_end(entry) if owner == done else owner + bound)
                    skips = 0
                yield None
                continue
            done = owner
            skips = 0
            is_selected = bool(head) and (not lease or row_keys.lease_in_history(head) == lease)
            if not is_selected or (self._hides and self._ended(entry, head)):
                yield None
            else:
                last_existing = owner
                yield entry, row_keys.revision_key_of(entry)
                if survivors is not None:
                    # Seek to the next key that can exist, if that skips more than this key's older versions.
                    end = row_keys.older_end(entry)
                    following = survivors.skip(end)
                    if following > end:
                        entries.seek(following)

    def load(self, handles: list[bytes], brief: bool = False) -> list[bytes]:
        rows = [handle for handle in handles if handle[0] == _REVISIONS]
        if not rows:
            return [self._load_latest(handle, brief) for handle in handles]
        events = iter(self._engine.get_many(rows))
        return [
            _kv(next(events)) if handle[0] == _REVISIONS else self._load_latest(handle, brief) for handle in handles
        ]

    def load_one(self, handle: bytes, brief: bool) -> bytes:
        return _kv(self._engine.get(handle)) if handle[0] == _REVISIONS else self._load_latest(handle, brief)

    def _load_latest(self, handle: bytes, brief: bool) -> bytes:
        """Load a handle that is not an `r` key. In this class, such a handle is an already loaded KeyValue, and is
        returned as it is. RecentState also has handles of the latest state, and overrides this."""
        return handle


def _kv(event: bytes | None) -> bytes:
    assert event is not None, "a readable revision has lost its value"
    return protobuf.event_kv(event)


def deleted_by(engine: Engine, tombstones: RangeTombstones, tombstone: RangeTombstone, low: bytes = b"") -> Entries:
    """The keys that a stored range tombstone has deleted, from the `h` key `low` on, as of this call. Each item is the
    `h` key and the `r` key of a deleted value, or None for a skipped row."""
    if deleted_keys.is_listed(engine, tombstone):
        return _entries_of(deleted_keys.listed(engine, tombstone, low))
    # The tombstone's list of keys is not complete yet, so scan its range as it was just before the tombstone.
    main, sub = (tombstone.main, tombstone.sub - 1) if tombstone.sub else (tombstone.main - 1, row_keys.SUB_MAX)
    before = HistoricalState(engine, tombstones, main, sub)
    return before.between(low or tombstone.low, tombstone.high, tombstone.lease)


def _entries_of(changes: Iterator[bytes]) -> Entries:
    for change in changes:
        yield change, row_keys.revision_key_of(change)


def events(
    engine: Engine, tombstones: RangeTombstones, first: int, last: int, cost_max: int, compacted: int
) -> list[Change]:
    """The changes of revisions `first` to `last` inclusive: whole revisions, up to the one with which their cost
    (ROW_BYTES) reaches `cost_max`. Changes up to `compacted` have no previous value. A range tombstone is one change. A
    revision of several changes that is larger than both `cost_max` and REVISION_BYTES_MAX ends the read, and is also
    returned as one change: an unbounded tombstone that starts at WHOLE_REVISION. `revision_changes` expands both."""
    rows = engine.scan(row_keys.revision_key(first, 0), row_keys.revision_key(last + 1, 0))
    return changes_in(engine, tombstones, rows, cost_max, lambda revision, event: revision > compacted)


def changes_in(
    engine: Engine,
    tombstones: RangeTombstones,
    rows: Iterator[tuple[bytes, bytes]],
    cost_max: int,
    wants_prev: Callable[[int, bytes], bool],
) -> list[Change]:
    """The changes in these `r` rows, with the size limits that `events` describes. `wants_prev(revision, event)` says
    whether to load a change's previous value."""
    changes: list[Change] = []
    whole = 0  # how many of the changes so far belong to complete revisions
    whole_size = 0  # their size
    size = 0
    current = -1
    cursor = HistoryCursor(engine)
    before: HistoricalState | None = None
    puts = 0  # the revision is known to begin with this many puts
    for row, event in rows:
        main, sub = row_keys.revision_position(row)
        if main != current:
            current = main
            whole = len(changes)
            whole_size = size
            before = None
            puts = 0
            if changes and size + ROW_BYTES * whole >= cost_max:
                return changes
        if sub == puts and not protobuf.is_deletion(event):
            puts += 1
        prev = b""
        if _may_have_prev(event, follows_puts=sub < puts) and wants_prev(main, event):
            if before is None:
                before = HistoricalState(engine, tombstones, main - 1)
            prev = before.get_with(cursor, protobuf.event_key(event)) or b""
        size += len(event) + len(prev)
        if size - whole_size > max(cost_max, REVISION_BYTES_MAX) and len(changes) > whole:
            placeholder = RangeTombstone(main, 0, WHOLE_REVISION, None)
            return [*changes[:whole], Change(main, placeholder.event(), b"")]
        changes.append(Change(main, event, prev))
    return changes


def revision_changes(
    engine: Engine, tombstones: RangeTombstones, revision: int, compacted: int, *, prev: bool
) -> Iterator[list[Change]]:
    """The changes of one revision as of this call, with range tombstones expanded into one deletion per key. Each step
    takes a few milliseconds and yields the next changes, possibly none. Without `prev`, Change.prev is empty."""
    rows = list(engine.scan(row_keys.revision_key(revision, 0), row_keys.revision_key(revision + 1, 0)))
    deleted: dict[bytes, Entries] = {}
    for row, event in rows:
        if protobuf.is_range_tombstone(event):
            deleted[row] = deleted_by(engine, tombstones, tombstone_of(event, row_keys.revision_position(row)[1]))
    before = HistoricalState(engine, tombstones, revision - 1) if prev and revision > compacted else None
    return _changes(engine, rows, deleted, revision, before)


def _changes(
    engine: Engine,
    rows: list[tuple[bytes, bytes]],
    deleted: dict[bytes, Entries],
    revision: int,
    before: HistoricalState | None,
) -> Iterator[list[Change]]:
    """Yield the changes in the `r` rows `rows`, in slices. `deleted` has the keys of each range tombstone, by its row.
    Previous values come from `before`, unless that is None."""
    events: list[bytes] = []
    prev_rows: list[bytes | None] = []  # the `r` keys of the previous values
    for row, event in rows:
        if row not in deleted:
            events.append(event)
            prev_rows.append(None if before is None else before.find(protobuf.event_key(event)))
            continue
        steps = 0
        size = 0
        for entry in deleted[row]:
            steps += 1
            if entry is not None:
                key = row_keys.history_user_key(entry[0])
                size += len(key)
                events.append(protobuf.delete_event(key, revision))
                if before is None or row_keys.revision_position(entry[1])[0] < revision:
                    prev_rows.append(entry[1])
                else:
                    prev_rows.append(before.find(key))  # the same request put it earlier
            if is_step_full(steps, STEP_ROWS, size) or (before is not None and len(events) >= STEP_VALUES):
                yield from _with_prev(engine, revision, events, prev_rows if before is not None else [])
                events = []
                prev_rows = []
                steps = 0
                size = 0
    yield from _with_prev(engine, revision, events, prev_rows if before is not None else [])


def _with_prev(
    engine: Engine, revision: int, events: list[bytes], prev_rows: list[bytes | None]
) -> Iterator[list[Change]]:
    """Yield the changes in one or more slices. A previous value that has since been compacted is omitted."""
    changes: list[Change] = []
    size = 0
    for at, event in enumerate(events):
        if size >= STEP_BYTES:
            yield changes
            changes = []
            size = 0
        row = prev_rows[at] if prev_rows else None
        value = None if row is None else engine.get(row)
        changes.append(Change(revision, event, b"" if value is None else protobuf.event_kv(value)))
        size += len(changes[-1].prev)
    yield changes


def _may_have_prev(event: bytes, *, follows_puts: bool) -> bool:
    """Whether the event can have a previous value, so that a lookup is needed.

    `follows_puts` says that the event is a put, as are all earlier changes of its revision. Only then does a creation
    rule out a previous value: otherwise the revision may have deleted the key before it created it again.
    """
    return not (protobuf.creates_key(event) if follows_puts else protobuf.is_range_tombstone(event))


def busy_prefixes(engine: Engine, revision: int, compacted: int, count: int) -> list[tuple[bytes, int]]:
    """Count the newest `count` changes up to `revision` by key prefix, and return the busiest prefixes first.

    A prefix is the key up to its last "/", or the whole key if it has none. The search ends early if the values are
    large, and at the compaction revision, below which RocksDB might have to skip millions of deleted rows.
    """
    counts: dict[bytes, int] = {}
    size = 0
    first = row_keys.revision_key(compacted + 1, 0)
    end = row_keys.revision_key(revision + 1, 0)
    for _, event in engine.scan(first, end, reverse=True):
        key = protobuf.parse_event(event).kv.key
        prefix = key[: key.rfind(b"/") + 1] or key
        counts[prefix] = counts.get(prefix, 0) + 1
        count = count - 1
        size = size + len(event)
        if not count or size > SAMPLE_BYTES_MAX:
            break
    return sorted(counts.items(), key=lambda pair: (-pair[1], pair[0]))[:PREFIXES_MAX]
