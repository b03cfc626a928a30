"""Decides when the store is flushed, and tracks how much of it is on disk.

    applied ──▶ --snapshot-count entries, flush_bytes or FLUSH_TICKS, or a snapshot ──▶ engine.begin_flush ──▶ durable

After a crash the store is in the state of its last flush, and the log is replayed from there. So flushes bound the
length of the replay, and the logs can release entries that no store needs any more (cluster/replica/loop/raftd.py). A
failed flush ends the process. So no flush begins while the disk has little free space.

A new store format is flushed at once, because `kvorum formats` reads the disk, and decides whether a member may go
back to the previous release. Pure.
"""

from __future__ import annotations

from cluster.apply.space.quota import Quota
from storage.keyspace import Keyspace
from storage.sizes.disk import FLUSH_MARGIN_BYTES
from storage.sizes.memory import SIZES

FLUSH_ENTRIES = 20_000
FLUSH_TICKS = 300


class Flushes:
    """Schedules the flushes of the store.

    `quota` knows the free space of the store's disk. `entries_max` is --snapshot-count, or 0 for FLUSH_ENTRIES.
    """

    def __init__(self, keyspace: Keyspace, quota: Quota, entries_max: int) -> None:
        self._keyspace = keyspace
        self._quota = quota
        self._entries_max = entries_max
        self._memtable_bytes_max = min(SIZES.memtable, quota.disk.memtable_bytes_max)
        self._opened_at = keyspace.applied[0]
        self._flushed = self._opened_at  # the applied index of the last flush that has begun
        self._flushed_at = 0
        self._now = 0
        self._bytes = 0  # of the entries applied since the last flush began
        self._flushed_format = keyspace.state.format

    @property
    def durable(self) -> int:
        """The index up to which the store on disk has certainly applied the log.

        Raises OSError if a flush has failed.
        """
        return max(self._opened_at, self._keyspace.engine.flushed())

    @property
    def possible(self) -> bool:
        """Whether the disk has enough free space for a flush."""
        return self._quota.disk_free_bytes >= self._quota.disk.flush_free_bytes

    @property
    def lacking_bytes(self) -> int:
        """How much more free space makes a flush `possible`, and leaves another one possible after it."""
        needed = self._quota.disk.flush_free_bytes + self._keyspace.engine.memtable_bytes() + FLUSH_MARGIN_BYTES
        return max(0, needed - self._quota.disk_free_bytes)

    @property
    def is_overdue(self) -> bool:
        """Whether RocksDB may soon have to flush a memtable, although the disk has no space for that.

        The memtable's size is estimated as four times the bytes applied since the last flush, as for small writes.
        """
        return 4 * self._bytes >= self._memtable_bytes_max and not self.possible

    def endangers_sweep(self) -> bool:
        """Whether the sweep's next step may fill the memtable, although the disk has no space for its flush.

        This measures both now. The sweep's rows are not among the applied bytes, and fill a memtable within a tick.
        """
        is_half_full = 2 * self._keyspace.engine.memtable_bytes() >= self._memtable_bytes_max
        return is_half_full and self._quota.free_bytes() < self._quota.disk.flush_free_bytes

    def blocks_sweep(self) -> bool:
        """Whether the flush that the sweep would cause is almost certain to fail. The sweep's rows compress well, so a
        quarter of the memtables' size may suffice, and the sweep is the only way to free space."""
        return 4 * self._quota.free_bytes() < self._keyspace.engine.memtable_bytes()

    def applied(self, size: int) -> None:
        """Count `size` bytes of applied entries towards the next flush."""
        self._bytes += size

    def tick(self, tick: int) -> None:
        self._now = tick
        entries = self._keyspace.applied[0] - self._flushed
        due = entries >= (self._entries_max or FLUSH_ENTRIES) or self._bytes >= self._quota.disk.flush_bytes
        due = due or self._keyspace.state.format != self._flushed_format
        if (due or (entries and tick - self._flushed_at >= FLUSH_TICKS)) and self.possible:
            self._begin()

    def flush(self) -> int:
        """Begin a flush, unless everything is on disk. Returns the applied index, which `durable` will reach. Call it
        only while a flush is `possible`."""
        index = self._keyspace.applied[0]
        if index > self.durable:
            self._begin()
        return index

    def _begin(self) -> None:
        self._flushed = self._keyspace.applied[0]
        self._flushed_at = self._now
        self._bytes = 0
        self._flushed_format = self._keyspace.state.format
        self._keyspace.save_counts()
        self._keyspace.engine.begin_flush(self._flushed)
