"""What the paged reads share: storage.mvcc.key_history, storage.mvcc.listing and storage.mvcc.usage.

A page is a bounded amount of work, a few milliseconds, whether or not it finds anything. It ends with a cursor, and
the node keeps nothing for the next page. So writes, compactions and a change of member cannot invalidate a listing.
Pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvorum.keys import prefix_end

PAGE_COST = 2 << 20
"""The work budget of one page. A byte that is read costs 1."""
ROW_COST: Final = 1 << 10
SEEK_COST: Final = 8 << 10

KeyRange = tuple[bytes, bytes | None]
"""A range of keys [start, end). An end of None means unbounded."""


def upper_bound(prefix: bytes) -> bytes | None:
    """The smallest key above all keys with this prefix, or None if there is none."""
    end = prefix_end(prefix)
    return None if end == b"\0" else end


def clipped(ranges: Sequence[KeyRange], start: bytes, end: bytes | None) -> list[KeyRange]:
    """The parts of `ranges` within [start, end)."""
    parts: list[KeyRange] = []
    for low, high in ranges:
        first = max(low, start)
        last = high if end is None else end if high is None else min(high, end)
        if last is None or first < last:
            parts.append((first, last))
    return parts


def child(key: bytes, depth: int, separator: bytes) -> tuple[bytes, bool]:
    """The name under which a key is listed, and whether that is a folder. `depth` is the length of the parent's name.

    A folder's name is the key up to and including the next separator. All keys with that prefix are in the folder.
    """
    at = key.find(separator, depth)
    return (key, False) if at < 0 else (key[: at + len(separator)], True)
