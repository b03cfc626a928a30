"""Reads a recent revision as the latest state less the changes since then.

    count     the current count - the keys created since + the keys deleted since
    entries   the current keys, and those deleted since; only a key that has changed is looked up in the history

Such a read visits no key that was already deleted at its revision, and no old version. The pages of a list are such
reads. The newest creations and deletions are in memory, up to a fixed size. An older revision, one before the start
of the process, and a range that a later range tombstone overlaps are read from the history alone.

A lookup in the history takes a seek and a get. Keys that were written in order need neither (Successors).

A *range tombstone* is a deletion of many keys that is stored as one change, so its keys are not logged here. Pure.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

from storage import key_values, protobuf, row_keys
from storage.engine.base import Engine, Probe, Rows
from storage.mvcc.history import HistoricalState
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import RangeTombstones
from storage.mvcc.states import Entries, LatestState

LOG_BYTES = 3 << 20
"""The memory limit of each KeyLog, that of the creations and that of the deletions: about 25,000 short keys."""
_ENTRY_BYTES: Final = 96
DELETIONS_MAX = 4096
"""The most deletions in a range since the requested revision that a recent read undoes. With more, the range is read
from the history, because each page would have to sort them."""


class KeyLog:
    """A log of key creations, or of key deletions: each key with its revision, oldest first."""

    def __init__(self, after: int = 0) -> None:
        self.after = after
        """The revision after which the log is complete."""
        self.keys: list[bytes] = []
        self.revisions: list[int] = []
        self._size = 0

    def add(self, key: bytes, revision: int) -> None:
        self.keys.append(key)
        self.revisions.append(revision)
        self._size += _ENTRY_BYTES + len(key)

    def extend(self, later: KeyLog) -> None:
        """Append another log, and forget the oldest keys beyond LOG_BYTES."""
        self.keys += later.keys
        self.revisions += later.revisions
        self._size += later._size
        if self._size > LOG_BYTES:
            count = 0
            kept = LOG_BYTES * 3 // 4
            while self._size > kept:
                self._size -= _ENTRY_BYTES + len(self.keys[count])
                count += 1
            self.after = self.revisions[count - 1]
            del self.keys[:count], self.revisions[:count]

    def since(self, revision: int, start: bytes, end: bytes | None) -> list[bytes]:
        """The keys in [start, end) that were logged after `revision`. A key appears once for each time
        that it was logged."""
        keys = self.keys[bisect_right(self.revisions, revision) :]
        return [key for key in keys if start <= key and (end is None or key < end)]


class RecentKeys:
    """The creations and deletions after `revision`, other than by range tombstones."""

    def __init__(self, revision: int = 0) -> None:
        self.created = KeyLog(revision)
        self.deleted = KeyLog(revision)

    def extend(self, later: RecentKeys) -> None:
        self.created.extend(later.created)
        self.deleted.extend(later.deleted)

    def covers(self, revision: int) -> bool:
        return revision >= self.created.after and revision >= self.deleted.after

    def growth(self, revision: int, start: bytes, end: bytes | None) -> int:
        """By how many keys [start, end) has grown since `revision`."""
        return len(self.created.since(revision, start, end)) - len(self.deleted.since(revision, start, end))


class Successors:
    """Finds the KeyValues at `revision` of keys that were written in key order, as by one transaction or an import.

    Their changes are consecutive `r` rows. Once lookups in the history have shown such a run, the next row is a guess
    for the next key, which `_is_state_at` confirms. Each wrong guess doubles the length of the run that must be seen
    first, until a guess is right, so keys in another order cause few of them.
    """

    def __init__(self, engine: Engine, revision: int) -> None:
        self._engine = engine
        self._revision = revision
        self._main = -1  # the revision of the last change that was looked up
        self._sub = -1  # its sub-revision
        self._run = 0  # how many lookups in a row have found the successor of the previous one
        self._run_min = 1
        self._rows: Probe | None = None
        self._is_positioned = False  # whether the next row of `_rows` is the guess

    def looked_up(self, row: bytes) -> None:
        """Record that a lookup in the history has found the change with the `r` key `row`."""
        main, sub = row_keys.revision_position(row)
        is_next = sub == self._sub + 1 if main == self._main else main == self._main + 1 and sub == 0
        self._run = self._run + 1 if is_next else 0
        self._main = main
        self._sub = sub
        self._is_positioned = False

    def find(self, latest: bytes) -> bytes | None:
        """The KeyValue at `revision` of a key that has been overwritten since, or None if the caller must look it up.
        `latest` is the key's latest KeyValue or its brief."""
        # A step loads its value, which the caller might not need. That is only cheap for small ones.
        if self._run < self._run_min or key_values.size_of(latest) >= row_keys.LARGE_BYTES:
            return None
        row = self._next_row()
        if row is not None and not protobuf.is_deletion(row[1]):
            kv = protobuf.event_kv(row[1])
            if _is_state_at(self._revision, kv, latest):
                self._run_min = 1
                return kv
        self._run = 0
        self._run_min *= 2
        return None

    def _next_row(self) -> tuple[bytes, bytes] | None:
        """The `r` row after the last change that was looked up or guessed, unless it is later than `revision`."""
        rows = self._rows
        if rows is None or not self._is_positioned:
            start = row_keys.revision_key(self._main, self._sub + 1)
            if rows is None:
                rows = self._engine.probe(start, row_keys.revision_key(self._revision + 1, 0))
                self._rows = rows
            else:
                rows.seek(start)
            self._is_positioned = True
        return rows.next_row()


def _is_state_at(revision: int, kv: bytes, latest: bytes) -> bool:
    """Whether `kv`, which was put at or before `revision`, is certain to be the state at `revision` of the key whose
    latest KeyValue, `latest`, was put after it.

    A revision puts a key at most once (storage.state.requests). So with the same create_revision, the key has not
    been deleted in between. Nor was it put again up to `revision`, if `kv` is of that revision or the previous version.
    """
    create, mod, version = key_values.numbers_of(kv)
    latest_create, _, latest_version = key_values.numbers_of(latest)
    if create != latest_create or (mod != revision and version + 1 != latest_version):
        return False
    return key_values.key_of(kv) == key_values.key_of(latest)


class RecentState(HistoricalState):
    """The keys at a past revision, derived from the latest state. `recent` must have all creations and deletions since
    that revision. A handle, which `load` turns into a KeyValue, comes from the latest state for an unchanged key, and
    otherwise from the history."""

    def __init__(
        self, engine: Engine, tombstones: RangeTombstones, revision: int, recent: RecentKeys, key_counts: KeyCounts
    ) -> None:
        super().__init__(engine, tombstones, revision)
        self._latest = LatestState(engine, tombstones.ending, key_counts)
        self._recent = recent
        self._later = tombstones.all[tombstones.count_upto(revision) :]

    def _is_logged(self, start: bytes, end: bytes | None) -> bool:
        """Whether the log of recent keys has all deletions in [start, end), which holds if no later range tombstone
        overlaps it."""
        return not any(
            (end is None or tombstone.start < end) and (tombstone.end is None or start < tombstone.end)
            for tombstone in self._later
        )

    def find(self, key: bytes) -> bytes | None:
        kv = self._latest.find(key)
        # The latest value is the right one if its mod revision is not after this state's. Otherwise ask the history.
        return kv if kv is not None and key_values.numbers_of(kv)[1] <= self._revision else super().find(key)

    def count(self, start: bytes, end: bytes | None) -> int | None:
        count = self._latest.count(start, end) if self._is_logged(start, end) else None
        return None if count is None else count - self._recent.growth(self._revision, start, end)

    def entries(self, start: bytes, end: bytes | None, *, brief: bool = False) -> Entries:
        deleted = self._recent.deleted.since(self._revision, start, end)
        if len(deleted) > DELETIONS_MAX or not self._is_logged(start, end):
            return super().entries(start, end)
        latest = self._latest.entries(start, end, brief=True)
        upper = row_keys.HISTORY_END if end is None else row_keys.history_start(end)
        history = self._engine.rows(row_keys.history_start(start), upper)
        return self._undone(latest, sorted(set(deleted), reverse=True), history)

    def _undone(self, latest: Entries, deleted: list[bytes], history: Rows) -> Entries:
        """Yield the entries of `latest` with the changes after this state's revision undone. `deleted` has the keys
        that were deleted since then, in descending order."""
        successors = Successors(self._engine, self._revision)
        for entry in latest:
            if entry is None:
                yield None
                continue
            # First restore the deleted keys up to this one. This key is among them if it was deleted and created again.
            was_deleted = False
            while deleted and deleted[-1] <= entry[0][1:]:
                key = deleted.pop()
                was_deleted = key == entry[0][1:]
                yield self._entry(history, successors, key)
            create, mod, _ = key_values.numbers_of(entry[1])
            if mod <= self._revision:
                yield entry
            elif was_deleted:
                continue
            elif create > self._revision:
                yield None
            elif (kv := successors.find(entry[1])) is not None:
                yield entry[0], kv
            else:
                yield self._entry(history, successors, entry[0][1:])
        while deleted:
            yield self._entry(history, successors, deleted.pop())

    def _entry(self, history: Rows, successors: Successors, key: bytes) -> tuple[bytes, bytes] | None:
        """The entry of `key` at this state's revision, looked up with the cursor `history` and reported to
        `successors`. None if the key did not exist then."""
        wanted = row_keys.history_key(key, self._revision, self._sub)
        history.seek(wanted)
        for change, head in history:
            # The row must be of this key (its last 12 bytes are the revision and sub-revision). It must not be a
            # deletion, whose `head` is empty, nor be hidden by a range tombstone.
            if change[:-12] == wanted[:-12] and head and not (self._hides and self._ended(change, head)):
                row = row_keys.revision_key_of(change)
                successors.looked_up(row)
                return change, row
            break
        return None

    def _load_latest(self, handle: bytes, brief: bool) -> bytes:
        return self._latest.load_one(handle, brief)
