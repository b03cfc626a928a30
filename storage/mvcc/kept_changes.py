"""The changes below the compaction revision that a finished sweep leaves: the put of each key that existed then.

The *sweep* deletes the rows of compacted revisions, and an `r` row holds one change (storage.row_keys). A *probe* is a
cursor that stops at a long run of deleted rows (storage.engine.base.Probe).

A swept store has exactly these `r` rows, so one scan reads them. Until RocksDB has compacted its files, they can lie
among millions of deletion markers, which a cursor would cross in one call. So a probe reads as far as it gets, and the
rest is halved until a part has no long run of markers, or so few revisions that a cursor may cross them.

Both iterators yield None for work without a result, and are valid until the next compaction. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator

from storage import protobuf, row_keys
from storage.engine.base import Engine
from storage.mvcc.history import HistoricalState
from storage.mvcc.range_tombstones import RangeTombstones

CURSOR_REVISIONS_MAX = 128


def of_swept_store(engine: Engine, compacted: int) -> Iterator[tuple[bytes, bytes] | None]:
    """Yield the `r` rows below revision `compacted`, in revision order. The sweep must have finished."""
    start = row_keys.revision_key(0, 0)
    # A stack of the revisions at which the unread parts end. The last item belongs to the part that begins at `start`.
    ends = [compacted]
    while ends:
        end = row_keys.revision_key(ends[-1], 0)
        first = row_keys.revision_position(start)[0]
        if ends[-1] - first <= CURSOR_REVISIONS_MAX:
            yield from engine.scan(start, end)
        else:
            probe = engine.probe(start, end)
            last = b""
            while (row := probe.next_row()) is not None:
                last = row[0]
                yield row
            if probe.has_stopped:
                # Continue after the last row that was read, with the first half of the rest.
                if last:
                    first, sub = row_keys.revision_position(last)
                    start = row_keys.revision_key(first, sub + 1)
                ends.append((first + ends[-1] + 1) // 2)
                yield None
                continue
        start = end
        ends.pop()
        yield None


def of_any_store(engine: Engine, tombstones: RangeTombstones, compacted: int) -> Iterator[tuple[bytes, bytes] | None]:
    """Yield the `r` rows below revision `compacted` that a finished sweep would leave, in the order of their user keys.
    The sweep need not have finished."""
    past = HistoricalState(engine, tombstones, compacted)
    for entry in past.entries(b"", None):
        if entry is not None and row_keys.revision_position(entry[1])[0] < compacted:
            yield entry[1], protobuf.put_event(past.load_one(entry[1], False))
        else:
            yield None
