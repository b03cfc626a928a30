"""The list of the keys that each range tombstone has deleted. It is built once, in the background, for all readers.

    FF deleted/ | main | sub | last `h` key   -> the `h` keys of the values that the tombstone has deleted, in order
    FF deleted/ | main | sub | i              -> the last block, which can be empty. With it, the list is complete

Events, backups, cleaning, the sweep and its forecast read the list, so their cost does not depend on the other keys
that the range has had. Until a list is complete, its events come from the history (storage.mvcc.history.deleted_by).

The rows are local: no hash covers them, applying does not read them, and earlier releases ignore them.

Why a crash is harmless: a list depends only on the history before its tombstone, and its blocks are written in order.
So any stored blocks are a correct beginning, and the list continues after them. It is complete before this release
sweeps, and is dropped after its tombstone, whichever release has deleted that. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from storage import row_keys
from storage.engine.base import Batch, Engine, Rows, is_step_full
from storage.mvcc.range_tombstones import RangeTombstone
from storage.mvcc.states import Entries

STEP_ROWS = 500
"""The rows that a step reads."""
BLOCK_BYTES = 8 << 10
_LENGTH: Final = struct.Struct("<I")


def _prefix(tombstone: RangeTombstone) -> bytes:
    return row_keys.DELETED + row_keys.pack_position(tombstone.main, tombstone.sub)


def is_listed(engine: Engine, tombstone: RangeTombstone) -> bool:
    return engine.get(_prefix(tombstone) + row_keys.HISTORY_END) is not None


def listed(engine: Engine, tombstone: RangeTombstone, start: bytes = b"") -> Iterator[bytes]:
    """The `h` keys in a complete list from `start` on, as of this call."""
    prefix = _prefix(tombstone)
    return _unpacked(engine.scan(prefix + start, prefix + b"\xff"), start)


def _unpacked(blocks: Iterator[tuple[bytes, bytes]], start: bytes) -> Iterator[bytes]:
    for _, block in blocks:
        at = 0
        while at < len(block):
            first = at + _LENGTH.size
            at = first + _LENGTH.unpack_from(block, at)[0]
            change = block[first:at]
            if change >= start:
                yield change


def with_older(engine: Engine, tombstone: RangeTombstone, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """The `h` rows of the listed changes from `start` on, each followed by the older rows of its key."""
    rows: Rows = engine.rows(start, tombstone.high)
    row: tuple[bytes, bytes] | None = (b"", b"")
    for change in listed(engine, tombstone, start):
        if row is not None and row[0] < change:
            rows.seek(change)
            row = next(rows, None)
        end = row_keys.older_end(change)
        while row is not None and row[0] < end:
            yield row
            row = next(rows, None)


def resume_at(engine: Engine, tombstone: RangeTombstone) -> bytes:
    """The `h` key at which an incomplete list continues."""
    prefix = _prefix(tombstone)
    last = next(engine.scan(prefix, prefix + row_keys.HISTORY_END, reverse=True), None)
    return tombstone.low if last is None else row_keys.older_end(last[0][len(prefix) :])


def steps(tombstone: RangeTombstone, entries: Entries) -> Iterator[tuple[Batch, bool]]:
    """List `entries`, the deleted keys from `resume_at` on. Each step yields a batch, which the caller must write
    before the next, and whether it is the last."""
    prefix, batch = _prefix(tombstone), Batch()
    block: list[bytes] = []
    rows = size = 0
    for entry in entries:
        if entry is not None:
            block.append(_LENGTH.pack(len(entry[0])) + entry[0])
            size += len(block[-1])
            if size >= BLOCK_BYTES:
                batch.put(prefix + entry[0], b"".join(block))
                block, size = [], 0
        rows += 1
        if is_step_full(rows, STEP_ROWS, 2 * batch.size):  # the engine copies the batch
            yield batch, False
            batch, rows = Batch(), 0
    batch.put(prefix + row_keys.HISTORY_END, b"".join(block))
    yield batch, True


def drop_before(engine: Engine, batch: Batch, oldest: RangeTombstone | None) -> None:
    """Delete the lists that precede the `oldest` stored tombstone, or all lists."""
    end = row_keys.DELETED_END if oldest is None else _prefix(oldest)
    if engine.first(row_keys.DELETED, end) is not None:
        batch.delete_range(row_keys.DELETED, end)
