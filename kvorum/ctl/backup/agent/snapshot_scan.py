"""Finds the position of a kvorum snapshot while the file streams by, holding only one page at a time.

The member writes the pages in order (storage/snapshot/bolt.py): bucket after bucket by name, each with its leaves in
key order.

The *position* is the snapshot's revision and the index of its last Raft log entry. The revision is that of the last
change, or the compaction point if that is later. Pure.
"""

from __future__ import annotations

import re

from kvorum._shared.backup.layout import Position
from kvorum._shared.bbolt import LEAF, LEAF_ELEMENT, PAGE, Damaged

PAGE_BYTES = 4096

_CHANGE_KEY = re.compile(rb"(.{8})_\x00{4}.{4}t?", re.DOTALL)
_INDEX = b"consistent_index"
_COMPACTED = b"scheduledCompactRev"


class SnapshotScan:
    def __init__(self) -> None:
        self._rest = bytearray()
        self._revision = 1
        self._meta: dict[bytes, bytes] = {}

    def feed(self, chunk: bytes) -> None:
        """Scan the pages that `chunk` completes, and keep the remaining bytes for the next call."""
        data = self._rest
        at = 0
        data += chunk
        while at + PAGE_BYTES <= len(data):
            _, flags, count, overflow = PAGE.unpack_from(data, at)
            end = at + (1 + overflow) * PAGE_BYTES  # a leaf's last key can be anywhere in it
            if end > len(data):
                break
            if flags == LEAF and count:
                self._leaf(bytes(data[at:end]), count)
            at = end
        del data[:at]

    def position(self) -> Position:
        """The snapshot's position. Call it after the last chunk. Raises Damaged."""
        if _INDEX not in self._meta:
            raise Damaged("the snapshot has no consistent_index")
        compacted = int.from_bytes(self._meta.get(_COMPACTED, b"")[:8], "big")
        return Position(max(self._revision, compacted), 0, int.from_bytes(self._meta[_INDEX], "big"))

    def _leaf(self, page: bytes, count: int) -> None:
        # The key of a change is its revision, so a leaf's last key has the leaf's highest revision.
        if change := _CHANGE_KEY.fullmatch(_entry(page, count - 1)[0]):
            self._revision = max(self._revision, int.from_bytes(change[1], "big"))
        elif _entry(page, 0)[0] == _INDEX:  # a user or role of that name comes earlier in the file
            self._meta = dict(_entry(page, number) for number in range(count))


def _entry(page: bytes, number: int) -> tuple[bytes, bytes]:
    at = PAGE.size + number * LEAF_ELEMENT.size
    _, offset, key, value = LEAF_ELEMENT.unpack_from(page, at)
    middle = at + offset + key
    return page[middle - key : middle], page[middle : middle + value]
