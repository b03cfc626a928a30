"""The list of the keys that each range tombstone has deleted. It is built once, in the background, for all readers.

    FF deleted/ | main | sub | last `h` key   -> the `h` keys of the values that the tombstone has deleted, in order
    FF deleted/ | main | sub | i              -> the last block, which can be empty. With it, the list is complete

A *range tombstone* is a deletion of many keys that is stored as one change. An `h` key names one change of a user key:
the escaped key, followed by the change's *position*, which is its revision and sub-revision (storage.row_keys).

Watch events, backups, the background deletion of obsolete rows (cleaning, and the *sweep* after a compaction) and the
sweep's forecast read the list. So their cost does not depend on the other keys that the range has had. Until a list is
complete, its events come from the history (storage.mvcc.history.deleted_by).

A long key is listed by its beginning and its position, and looked up in `h`. A copy of it could use up the space of a
full disk, on which deleting is the remedy.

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
"""The most rows that one step of building a list reads."""
BLOCK_BYTES = 8 << 10
KEY_BYTES_MAX = 256
_LENGTH: Final = struct.Struct("<I")
_SHORTENED: Final = 1 << 31
"""The flag in an entry's length field that marks a long key, which is listed only by its beginning and its position."""
_WHOLE: Final[set[bytes]] = set()


def _prefix(tombstone: RangeTombstone) -> bytes:
    return row_keys.DELETED + row_keys.pack_position(tombstone.main, tombstone.sub)


def is_listed(engine: Engine, tombstone: RangeTombstone) -> bool:
    return engine.get(_prefix(tombstone) + row_keys.HISTORY_END) is not None


def listed(engine: Engine, tombstone: RangeTombstone, start: bytes = b"") -> Iterator[bytes]:
    """The `h` keys in the tombstone's list from `start` on, as of this call. The list must be complete."""
    prefix = _prefix(tombstone)
    history: Rows = engine.rows(start or tombstone.low, tombstone.high)
    return _unpacked(engine.scan(prefix + start, prefix + b"\xff"), len(prefix), history, start)


def _unpacked(blocks: Iterator[tuple[bytes, bytes]], skip: int, history: Rows, start: bytes) -> Iterator[bytes]:
    """Yield the `h` keys that the list's rows `blocks` hold, from `start` on. A long key, of which only the beginning
    and the position are listed, is looked up with the cursor `history`. `skip` is the length of the prefix that the
    rows' keys share."""
    row: tuple[bytes, bytes] | None = (b"", b"")
    for key, block in blocks:
        last = key[skip:]
        for change, positions in _entries(block):
            if not positions:
                if change >= start:
                    yield change
                continue
            # Here `change` is only the beginning of long keys. Of the `h` rows with that beginning, up to the block's
            # last key, those at the listed positions are the wanted ones.
            if row is not None and row[0] < max(change, start):
                history.seek(max(change, start))
                row = next(history, None)
            while positions and row is not None and row[0].startswith(change) and row[0] <= last:
                if row[0][-row_keys.POSITION_SIZE :] in positions:
                    positions.remove(row[0][-row_keys.POSITION_SIZE :])
                    yield row[0]
                row = next(history, None)


def _entries(block: bytes) -> list[tuple[bytes, set[bytes]]]:
    """Decode a block. An entry is either a whole `h` key with an empty set, or the beginning of long keys with the
    positions of their listed changes."""
    entries: list[tuple[bytes, set[bytes]]] = []
    at = 0
    while at < len(block):
        length = _LENGTH.unpack_from(block, at)[0]
        first = at + _LENGTH.size
        at = first + (length & ~_SHORTENED)
        if not length & _SHORTENED:
            entries.append((block[first:at], _WHOLE))
            continue
        beginning = block[first : at - row_keys.POSITION_SIZE]
        # Consecutive long keys with the same beginning share one entry.
        if not (entries and entries[-1][1] and entries[-1][0] == beginning):
            entries.append((beginning, set()))
        entries[-1][1].add(block[at - row_keys.POSITION_SIZE : at])
    return entries


def _packed(change: bytes) -> bytes:
    if len(change) <= KEY_BYTES_MAX + row_keys.POSITION_SIZE:
        return _LENGTH.pack(len(change)) + change
    short = change[:KEY_BYTES_MAX] + change[-row_keys.POSITION_SIZE :]
    return _LENGTH.pack(len(short) | _SHORTENED) + short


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
    """Build the tombstone's list in steps. `entries` are the deleted keys, beginning where `resume_at` says. Each step
    yields a batch, which the caller must write before the next step, and whether it is the last."""
    prefix = _prefix(tombstone)
    batch = Batch()
    block: list[bytes] = []
    rows = 0
    size = 0
    read = 0
    for entry in entries:
        # None stands for a row that was read and skipped, which still counts as work.
        if entry is not None:
            block.append(_packed(entry[0]))
            read += len(entry[0])
            size += len(block[-1])
            if size >= BLOCK_BYTES:
                batch.put(prefix + entry[0], b"".join(block))
                block = []
                size = 0
        rows += 1
        if is_step_full(rows, STEP_ROWS, read + 2 * batch.size):  # the engine copies the batch
            yield batch, False
            batch = Batch()
            rows = 0
            read = 0
    batch.put(prefix + row_keys.HISTORY_END, b"".join(block))
    yield batch, True


def drop_before(engine: Engine, batch: Batch, oldest: RangeTombstone | None) -> None:
    """Add to `batch` the deletion of the lists whose tombstones are gone: those before `oldest`, the oldest stored
    tombstone, or all lists if that is None."""
    end = row_keys.DELETED_END if oldest is None else _prefix(oldest)
    if engine.first(row_keys.DELETED, end) is not None:
        batch.delete_range(row_keys.DELETED, end)
