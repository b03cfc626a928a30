"""Caches the large values that were read last. A read from a blob file needs a second lookup, a system call, and a
checksum that RocksDB computes without the CPU's help. That is half of the time of a range read over such values.

The cache's key is a *reference*: the key of the history row that holds the value (storage.engine.references). That row
never changes, and its key is not used twice while the store is open, so an entry is never wrong. A replaced value stays
until it is evicted. Pure.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from storage.engine.references import Lookup

ENTRY_BYTES: Final = 200
"""The memory of an entry, besides its value."""


class ValueCache:
    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._kvs: OrderedDict[bytes, bytes] = OrderedDict()  # least recently used first
        self.size = 0

    def get(self, read: Lookup, reference: bytes) -> bytes | None:
        """The KeyValue that a reference stands for. `read` fetches it if it is not cached."""
        kvs = self._kvs
        kv = kvs.get(reference)
        if kv is not None:
            kvs.move_to_end(reference)
            return kv
        kv = read(reference)
        if kv is not None and ENTRY_BYTES + len(kv) <= self._bytes_max:
            kvs[reference] = kv
            self.size += ENTRY_BYTES + len(kv)
            while self.size > self._bytes_max:
                self.size -= ENTRY_BYTES + len(kvs.popitem(last=False)[1])
        return kv
