"""The thresholds at which a node considers disk space short, and their order.

As a disk fills, a node gives up first what it can best do without. Flushes come last, because the WAL can release
segments only after one, and deleted data is freed only after one.

    free on the disk                      below it
    ------------------------------------  -----------------------------------------------------------
    four times the blob garbage           the garbage is collected early
    the tables + reserve_bytes            compactions become small, and all levels are compressed;
                                          a defragmentation gets the reserve file
    level 0 + reserve_bytes               automatic compactions pause
    the snapshot + transfer_free_bytes    a snapshot is refused
    SEGMENT_BYTES + reserve_bytes         the WAL only reuses its segments
    rewrite_bytes() + reserve_bytes       an alarm; writes are refused unless other members serve
    reserve_bytes                         a sweep gets the reserve file
    flush_free_bytes                      no flush begins; clients leave before one is needed;
                                          a deletion's clean-up gets the reserve file before it causes one

    free in the WAL's segments
    ------------------------------------
    RELEASE_BYTES                         no entries are kept for other members
    POSTPONED_SPARE_BYTES                 on a small disk, the WAL stops waiting for a segment to reuse
    HANDOVER_BYTES                        a leader hands over, and clients leave
    WAL_RESERVE_BYTES + VOTES_BYTES       a leader refuses proposals
    VOTES_BYTES                           a follower refuses entries

The names in lower case belong to DiskSizes, and shrink with a small disk. The WAL's sizes never do, because a segment
must hold the largest entry of any member. None of these sizes affects the result of an entry.

The *reserve* is free space that ordinary writes leave untouched. The *reserve file* occupies as much again, and is
deleted to make space for the work that recovers from a full disk. The *sweep* deletes the rows of compacted revisions.

`kvorumctl check health` and the alerts warn earlier, from the metric kvorum_disk_headroom_bytes. Pure.
"""

from __future__ import annotations

from typing import Final

LARGE_DISK_BYTES: Final = 1 << 30
"""The size from which a disk gets the full reserves. A smaller one gets them in proportion."""
DISK_BYTES_MIN: Final = 160 << 20
"""The smallest supported disk: it holds two WAL segments, the reserves and a few MiB of data. Below this size, the
reserves shrink no further."""

GARBAGE_SHARE: Final = 4
"""The divisor that limits garbage in blob files: it may take one part in this many of the free space."""
COMPACTION_BYTES: Final = 512 << 20
"""The disk space that the output of a compaction of level 0 needs, with a margin."""
REWRITE_BYTES_MAX: Final = 2 << 30
"""The most space that is kept free for rewriting a store. RocksDB rewrites a large store in parts: a compaction reads
up to 25 tables of 64 MiB, or level 0 and the next."""
BLOB_FILE_BYTES: Final = 32 << 20
"""The size at which RocksDB begins a new blob file."""
FLUSH_MARGIN_BYTES: Final = 1 << 20
"""The disk space that a flush or a reopening of the store needs besides the rows and the list of files."""
DELETED_KEYS_MAX: Final = 5000
"""The most keys that a request deletes one by one, in one batch (storage/mvcc/range_tombstones.py)."""
LONG_KEY_BYTES: Final = 1024
"""The key size from which a change is stored in a blob file, even without a value."""

SEGMENT_BYTES: Final = 64 << 20
RELEASE_BYTES: Final = 27 << 20
POSTPONED_SPARE_BYTES: Final = 24 << 20
HANDOVER_BYTES: Final = 20 << 20
WAL_RESERVE_BYTES: Final = 12 << 20
"""The free space in the WAL, besides VOTES_BYTES, that a leader needs to accept proposals. It exceeds the largest
entry, with the default --max-request-bytes."""
VOTES_BYTES: Final = 256 << 10
"""The space in the WAL that is kept for a few thousand terms and votes.
Without it the member could not vote or campaign."""

assert REWRITE_BYTES_MAX > COMPACTION_BYTES
# On a large disk that is not full, the WAL's next segment is ready while 7/16 of the current one are still free.
assert SEGMENT_BYTES * 7 // 16 > RELEASE_BYTES > POSTPONED_SPARE_BYTES > HANDOVER_BYTES
assert HANDOVER_BYTES > WAL_RESERVE_BYTES + VOTES_BYTES


class DiskSizes:
    """The reserves for a file system of `total_bytes`. One that reports a size of 0 has no limit."""

    def __init__(self, total_bytes: int = LARGE_DISK_BYTES) -> None:
        self.total_bytes = total_bytes
        self.is_small = 0 < total_bytes < LARGE_DISK_BYTES
        """Whether the disk is smaller than LARGE_DISK_BYTES. The WAL then uses only two segments whenever it can, so
        that the rest of the disk is left to the store."""
        counted = max(total_bytes, DISK_BYTES_MIN) if self.is_small else LARGE_DISK_BYTES

        self.reserve_bytes = reserve = counted // 16 >> 20 << 20
        """The space that writes, compactions and new segments leave free for flushes: twice the size of all memtables.
        It is also the size of the reserve file."""
        self.memtable_bytes_max = reserve // 4
        self.flush_free_bytes = reserve * 5 // 8
        """The free space below which no flush begins. Both memtables fit into it."""
        self.flush_bytes = 2 * self.memtable_bytes_max
        """The bytes of applied entries after which the store is flushed. They fill both memtables anyway, so this
        hardly adds files."""
        self.step_bytes = reserve // 4
        """The size of the tables that a compaction writes while space is short. It rewrites about two at a time."""
        self.margin_bytes = reserve // 4
        """The hysteresis of the full-disk threshold: a member accepts writes again only when this much more is free."""

        next_segment = 0 if self.is_small else SEGMENT_BYTES
        self.reserve_file_headroom = 2 * reserve + next_segment
        """How much space must still be available for writes before the reserve file is created, so that the file does
        not make the disk full."""
        self.transfer_free_bytes = 2 * (reserve + next_segment)
        """The space that a received snapshot must leave free, so that the member accepts writes afterwards."""

        assert reserve > self.flush_free_bytes > 2 * self.memtable_bytes_max
        assert self.transfer_free_bytes > next_segment + reserve + self.margin_bytes
        # The previous segment is flushed before the WAL wants to reuse it.
        assert self.flush_bytes < SEGMENT_BYTES - RELEASE_BYTES
        # Whether the reserve file or the second segment is created first, both fit, and leave space for writes.
        assert counted > 2 * SEGMENT_BYTES + 2 * reserve + self.margin_bytes

    def describe(self) -> str:
        """A one-line summary of the disk's size and reserves, for a log message."""
        size = f"{self.total_bytes >> 20} MiB" if self.total_bytes else "of unknown size"
        return f"disk {size}: reserves 2 x {self.reserve_bytes >> 20} MiB"

    def shortage(self) -> str:
        """A warning if a member cannot work for long on this disk, or else ""."""
        if not 0 < self.total_bytes < DISK_BYTES_MIN:
            return ""
        return (
            f"the disk has {self.total_bytes >> 20} MiB, which is below the minimum of {DISK_BYTES_MIN >> 20} MiB: "
            f"the WAL needs {2 * SEGMENT_BYTES >> 20} MiB, and writes will soon be refused; use a larger volume"
        )


def remedy(lacking_bytes: int) -> str:
    """What an operator does about a disk that lacks this much space, which is rounded up to whole MiB."""
    mebibytes = -(-lacking_bytes >> 20)
    return f"free {mebibytes << 20} bytes ({mebibytes} MiB) on the member's disk, or enlarge it"


def rewrite_bytes(file_bytes: int, blob_bytes: int, uncompressed_blob_bytes: int = 0, mean_key_bytes: int = 0) -> int:
    """The disk space to keep free so that a store can still delete data and reclaim its space. The store has
    `file_bytes` of files, of which `blob_bytes` are blob files, where RocksDB keeps large values.

    Deleted data leaves the disk only when RocksDB has rewritten its files, and it writes the new ones before it deletes
    the old ones. Half of their size is enough to rewrite the rest after half of the data is deleted.

    Long keys need more. Each is twice in the tables and once in a blob file, and deleting it writes it twice more: in
    the sweep and in the rewrite. That takes the size of the tables, up to twice that of the blob files before their
    compression. A quarter is added, because each flush and each new file also repeats keys: in RocksDB's MANIFEST, and
    in the sweep's position.

    A lease adds a third copy of a key to the tables. One request's deletions and their sweep put up to four copies of
    each key into level 0, which RocksDB cannot rewrite in steps. Space is added for both, in proportion to
    `mean_key_bytes`, the mean key size in the tables, so it is small for keys of ordinary length.
    """
    blobs = max(blob_bytes, uncompressed_blob_bytes)
    tables = file_bytes - blob_bytes
    key_rows = min(tables, 2 * blobs)
    lease_rows = min(tables - key_rows, blobs * min(mean_key_bytes, LONG_KEY_BYTES) // LONG_KEY_BYTES)
    level_zero = min(key_rows * 3 // 4 + 3 * lease_rows, 4 * DELETED_KEYS_MAX * mean_key_bytes)
    long_keys = (key_rows + lease_rows) * 5 // 4 + level_zero
    return min(max(file_bytes // 2, long_keys), REWRITE_BYTES_MAX)
