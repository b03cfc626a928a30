"""Keeps the large values that were read last, because a read from a blob file takes half of the time of a list:
a second lookup, a system call, and a checksum that RocksDB computes without the CPU's help.

The key is a reference (storage.engine.references). Its target never changes, and no position is used twice while the
store is open, so an entry is never wrong. A replaced value stays until it is evicted. Pure.
"""

from __future__ import annotations

from collections import OrderedDict

from storage.engine.references import Lookup

ENTRY_BYTES = 200
"""The memory of an entry, besides its value."""


class ValueCache:
    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._events: OrderedDict[bytes, bytes] = OrderedDict()  # least recently used first
        self.size = 0

    def get(self, read: Lookup, reference: bytes) -> bytes | None:
        """The target of a reference. `read` fetches it if it is not cached."""
        events = self._events
        event = events.get(reference)
        if event is not None:
            events.move_to_end(reference)
            return event
        event = read(reference)
        if event is not None and ENTRY_BYTES + len(event) <= self._bytes_max:
            events[reference] = event
            self.size += ENTRY_BYTES + len(event)
            while self.size > self._bytes_max:
                self.size -= ENTRY_BYTES + len(events.popitem(last=False)[1])
        return event
