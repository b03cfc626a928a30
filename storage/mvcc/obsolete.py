"""Predicts how much space a compaction frees, without reading values.

A change becomes obsolete at the revision that replaces or deletes it, and a compaction to that revision frees it
(storage.mvcc.compaction). A deletion's own row is counted at its revision too, although it stays while the compaction
revision is exactly there. So the prediction is exact, except for CHANGE_BYTES for each key that is deleted exactly at
the old or the new compaction revision. Pure.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator

from storage import row_keys
from storage.engine.base import Engine
from storage.mvcc.history import deleted_by
from storage.mvcc.range_tombstones import RangeTombstones

Sizes = Iterator[tuple[int, int]]
"""An iterator of (revision, bytes that become obsolete at it), in the order of revisions. The bytes are those of the
store's logical size (store_state.State.size). A revision can repeat. Each item costs a bounded amount of work, so a
caller can pause between any two."""


def obsolete(engine: Engine, tombstones: RangeTombstones, first: int, last: int) -> Sizes:
    """The bytes that each revision from `first` to `last` inclusive has made obsolete. The result is valid only while
    the compaction revision is below `first`."""
    return heapq.merge(_replaced(engine, first, last), _ended(engine, tombstones, first, last), key=_revision)


def _revision(item: tuple[int, int]) -> int:
    return item[0]


def _replaced(engine: Engine, first: int, last: int) -> Sizes:
    """The sizes that overwrites and deletions of single keys have made obsolete. The `c` rows (storage.row_keys) list
    these changes, each with an *age*: the number of revisions since the key's previous change. The age is negative for
    a deletion, and 0 if it is unknown."""
    for _, packed in engine.scan(row_keys.visits_key(first, 0), row_keys.VISITS_END):
        visits = row_keys.visits_in(packed)
        heads = engine.get_many([row_keys.replaced(visit) for visit in visits])
        for (change, age), head in zip(visits, heads, strict=True):
            revision = row_keys.history_position(change)[0]
            if revision > last:
                return
            if revision < first:
                continue
            if head is None or not age:  # the position of the replaced change is not recorded
                older = engine.first(change + b"\0", row_keys.older_end(change))
                size = 0 if older is None else row_keys.size_in_history(older[1])
            else:
                size = row_keys.size_in_history(head)
            # A deletion's own row is freed too. Without an age, only its empty row in the history index reveals it.
            is_deletion = age < 0 or (not age and engine.get(change) == b"")
            yield revision, size + row_keys.CHANGE_BYTES * is_deletion


def _ended(engine: Engine, tombstones: RangeTombstones, first: int, last: int) -> Sizes:
    """The sizes that range tombstones, which delete many keys as one change, have made obsolete."""
    for tombstone in tombstones.all:
        if first <= tombstone.main <= last:
            yield tombstone.main, row_keys.CHANGE_BYTES
            for entry in deleted_by(engine, tombstones, tombstone):
                head = None if entry is None else engine.get(entry[0])
                yield tombstone.main, 0 if head is None else row_keys.size_in_history(head)
