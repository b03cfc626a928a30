"""The space that keys occupy, for each child of a folder, in pages (storage.mvcc.pages).

Only `h` rows are read, which list each key's changes, newest first (storage.row_keys). Each has the size of its change,
as store_state.State.size counts it. A key's first row is *live* unless the key is deleted. All other rows are
*history*, including the compacted ones that have not been freed yet. So all rows together, plus CHANGE_BYTES for each
range tombstone (one change that deletes many keys), add up to State.size.

An `h` row's key ends with the 12 bytes of its *position*: the change's revision and sub-revision.

A page can end among the rows of one key. The cursor is the position of the next row, or zeros to begin with the key's
newest row, followed by the key. Pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvorum import etcd_pb2 as pb
from storage import row_keys
from storage.engine.base import Engine
from storage.mvcc import pages
from storage.mvcc.pages import KeyRange
from storage.mvcc.range_tombstones import RangeTombstones, is_uncovered

LARGEST_MAX: Final = 1000
_NEWEST: Final = bytes(row_keys.POSITION_SIZE)


class _Sum:
    __slots__ = ("history", "keys", "live", "name")

    def __init__(self, name: bytes) -> None:
        self.name = name
        self.keys = 0
        self.live = 0
        self.history = 0


def page(
    engine: Engine,
    tombstones: RangeTombstones,
    ranges: Sequence[KeyRange],
    depth: int,
    separator: bytes,
    cursor: bytes,
    largest: int,
) -> pb.UsageResponse:
    """One page of space usage in `ranges`, which are sorted and disjoint, from `cursor` on. It has the sums for each
    key or folder directly below the parent, whose name is `depth` bytes long.

    If `largest` is positive, the response also lists that many of the page's biggest keys (at most LARGEST_MAX), and
    its first and last key.
    """
    keys, following = _measure(engine, tombstones, ranges, cursor)
    response = pb.UsageResponse(cursor=following)
    for total in _children(keys, depth, separator):
        response.children.add(name=total.name, keys=total.keys, live_bytes=total.live, history_bytes=total.history)
    if largest > 0 and keys:
        sizes = [key.live + key.history for key in keys]
        ranked = sorted(range(len(keys)), key=sizes.__getitem__, reverse=True)[: min(largest, LARGEST_MAX)]
        for at in sorted({0, *ranked, len(keys) - 1}):  # other pages can have more rows of the first and the last key
            key = keys[at]
            response.largest.add(name=key.name, keys=key.keys, live_bytes=key.live, history_bytes=key.history)
    return response


def _measure(
    engine: Engine, tombstones: RangeTombstones, ranges: Sequence[KeyRange], cursor: bytes
) -> tuple[list[_Sum], bytes]:
    """The sizes of each key in one page, and the cursor of the next page (b"" at the end)."""
    position = cursor[: row_keys.POSITION_SIZE]
    first = cursor[row_keys.POSITION_SIZE :]
    coverage = tombstones.coverage()
    uncovered = tombstones.uncovered
    keys: list[_Sum] = []
    cost = 0
    for start, end in pages.clipped(ranges, first, None):
        if cost >= pages.PAGE_COST:
            return keys, _NEWEST + start
        low, high = row_keys.history_start(start), row_keys.HISTORY_END if end is None else row_keys.history_start(end)
        owner = b""  # the current key, as its `h` rows begin
        total = _Sum(start)
        # If the previous page ended among this key's rows, the remaining ones are all history.
        if cursor and start == first and position != _NEWEST:
            owner = low
            low = low + position
            keys.append(total)
        rows = 0
        for row, head in engine.scan(low, high):
            same = row[:-12] == owner
            if rows and cost >= pages.PAGE_COST:
                return keys, (row[-12:] if same else _NEWEST) + row_keys.history_user_key(row)
            rows += 1
            cost += pages.ROW_COST + len(row)
            size = row_keys.size_in_history(head)
            if not same:
                owner = row[:-12]
                total = _Sum(row_keys.history_user_key(row))
                keys.append(total)
                # A key's newest row is live unless it is a deletion (an empty `head`), an earlier release's unfinished
                # compaction has removed a newer change (`uncovered`), or a range tombstone has deleted the key.
                if head and not (uncovered and is_uncovered(uncovered, row)) and not coverage.ended(row, head):
                    total.keys = 1
                    total.live = size
                    continue
            total.history += size
        cost += pages.SEEK_COST
    return keys, b""


def _children(keys: list[_Sum], depth: int, separator: bytes) -> list[_Sum]:
    """Add up the sizes of the sorted `keys` for each key or folder directly below the parent, whose name is `depth`
    bytes long."""
    children: list[_Sum] = []
    total = _Sum(b"")
    is_folder = False
    for key in keys:
        if not (is_folder and key.name.startswith(total.name)):
            name, is_folder = pages.child(key.name, depth, separator)
            total = _Sum(name)
            children.append(total)
        total.keys += key.keys
        total.live += key.live
        total.history += key.history
    return children
