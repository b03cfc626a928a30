"""The versions of one key, newest first, in pages (storage.mvcc.pages).

They are the key's changes from the compaction revision on. If the key has no change at that revision, the value that it
had then follows. The *sweep*, which deletes compacted rows, leaves these, so the result does not depend on its
progress.

The changes are found in the key's `h` rows (storage.row_keys). A range tombstone, which deletes many keys as one
change, has no such row: it is a deletion of the key if it is the first thing that happened to the key after a put.
Pure.
"""

from __future__ import annotations

from collections.abc import Iterator

from kvorum import etcd_pb2 as pb
from storage import row_keys
from storage.engine.base import Engine
from storage.mvcc import pages
from storage.mvcc.history import HistoricalState
from storage.mvcc.range_tombstones import RangeTombstones, is_uncovered


def page(
    engine: Engine, tombstones: RangeTombstones, key: bytes, revision: int, compacted: int, limit: int
) -> pb.KeyHistoryResponse:
    """One page of the versions of `key` up to `revision`, newest first. A page has whole revisions, so it can exceed
    `limit` (0: no limit)."""
    response = pb.KeyHistoryResponse(compact_revision=max(compacted, 0))
    if revision < compacted:
        return response
    state = HistoricalState(engine, tombstones, revision)
    cost = 0
    previous = 0
    for main, handle in _changes(engine, tombstones, key, revision, compacted):
        if previous and main != previous and (cost >= pages.PAGE_COST or 0 < limit <= len(response.events)):
            response.next_revision = previous - 1
            break
        previous = main
        if handle is None:
            response.events.add(type=pb.Event.DELETE, kv=pb.KeyValue(key=key, mod_revision=main))
            cost += pages.ROW_COST + len(key)
        else:
            kv = state.load([handle])[0]
            response.events.add().kv.MergeFromString(kv)
            cost += pages.SEEK_COST + len(kv)
    return response


def _changes(
    engine: Engine, tombstones: RangeTombstones, key: bytes, revision: int, compacted: int
) -> Iterator[tuple[int, bytes | None]]:
    """Yield each version of `key` up to `revision`, newest first: its revision, and the key of the row that holds its
    value, or None for a deletion."""
    start = row_keys.history_start(key)
    # The range tombstones up to `revision` whose range contains the key, oldest first.
    covering = [
        stored for stored in tombstones.all[: tombstones.count_upto(revision)] if stored.low <= start < stored.high
    ]
    oldest = revision + 1  # the revision of the version that was yielded last
    for row, head in engine.scan(row_keys.history_key(key, revision, row_keys.SUB_MAX), row_keys.history_end(key)):
        # `head` is the row's value, which is empty for a deletion. An earlier release's unfinished sweep can leave
        # obsolete rows, and the key's history ends at the first of them.
        if is_uncovered(tombstones.uncovered, row):
            return
        main, sub = row_keys.history_position(row)
        # The revision of the first range tombstone that deleted this version, if any did.
        deleted = 0
        while covering and (covering[-1].main, covering[-1].sub) > (main, sub):  # between this row and the previous
            tombstone = covering.pop()
            if head and tombstone.ended(row, head):
                deleted = tombstone.main
        if deleted:
            if deleted < compacted:
                return
            oldest = deleted
            yield deleted, None
        # A change below the compaction revision is listed only if it is the value that the key had at that revision.
        if main < compacted and (oldest == compacted or not head):
            return
        oldest = main
        yield main, row_keys.revision_key(main, sub) if head else None
        if main < compacted:
            return
