"""The thresholds at which a node considers disk space short, and their order.

As a disk fills, a node gives up first what it can best do without. Flushes come last, because the WAL can release
segments only after one, and deleted data is freed only after one.

    free on the disk                      below it
    ------------------------------------  -----------------------------------------------------------
    four times the blob garbage           the garbage is collected early
    the tables + FLUSHES_BYTES            automatic compactions pause
    the snapshot + TRANSFER_FREE_BYTES    a snapshot is refused
    SEGMENT_BYTES + DISK_RESERVE_BYTES    the WAL only reuses its segments
    rewrite_bytes() + DISK_RESERVE_BYTES  an alarm; writes are refused unless the others serve
    DISK_RESERVE_BYTES                    a sweep or a defragmentation gets the reserve file
    FLUSH_FREE_BYTES                      no flush begins; clients leave before one is needed

    free in the WAL's segments
    ------------------------------------
    HANDOVER_BYTES                        a leader hands over, clients leave, and no entries are kept for other members
    WAL_RESERVE_BYTES + VOTES_BYTES       a leader refuses proposals
    VOTES_BYTES                           a follower refuses entries

`kvorumctl check health` and the alerts warn earlier, from the metric kvorum_disk_headroom_bytes. Pure.
"""

from __future__ import annotations

from typing import Final

GARBAGE_SHARE: Final = 4
"""Blob garbage may take one part in this many of the free space."""
COMPACTION_BYTES: Final = 512 << 20
"""The output of a compaction of level 0, with a margin."""
FLUSHES_BYTES: Final = 64 << 20
"""What a compaction leaves for concurrent flushes: all memtables, twice."""
TRANSFER_FREE_BYTES: Final = 256 << 20
REWRITE_BYTES_MAX: Final = 2 << 30
"""RocksDB rewrites a large store in parts: a compaction reads up to 25 tables of 64 MiB, or level 0 and the next."""
DISK_RESERVE_BYTES: Final = 64 << 20
"""For the flushes of accepted writes, deletions and compactions. native/src/wal/wal_writer.c has a copy."""
DISK_MARGIN_BYTES: Final = 16 << 20
"""Hysteresis: a member accepts writes again only when this much more is free."""
RESERVE_FILE_BYTES: Final = 64 << 20
FLUSH_FREE_BYTES: Final = 40 << 20
"""All memtables fit into it."""

SEGMENT_BYTES: Final = 64 << 20
HANDOVER_BYTES: Final = 20 << 20
WAL_RESERVE_BYTES: Final = 12 << 20
"""More than the largest entry, with the default --max-request-bytes."""
VOTES_BYTES: Final = 256 << 10
"""A few thousand terms and votes. Without it the member could not vote or campaign."""

assert TRANSFER_FREE_BYTES > SEGMENT_BYTES + DISK_RESERVE_BYTES + DISK_MARGIN_BYTES
assert min(DISK_RESERVE_BYTES, FLUSHES_BYTES, RESERVE_FILE_BYTES) > FLUSH_FREE_BYTES
assert REWRITE_BYTES_MAX > COMPACTION_BYTES
# Unless the disk is full, a spare is ready while 7/16 of the current segment are still free.
assert SEGMENT_BYTES * 7 // 16 > HANDOVER_BYTES > WAL_RESERVE_BYTES + VOTES_BYTES


def rewrite_bytes(file_bytes: int, blob_bytes: int) -> int:
    """The space to keep for rewriting a store with `file_bytes` of files, of which `blob_bytes` are blob files.

    Deleted data leaves the disk only when RocksDB has rewritten its files, and it writes the new ones before it deletes
    the old ones. Half of their size is enough to rewrite the rest after half of the data is deleted.

    Long keys need more. Each is twice in the tables and once in a blob file, and deleting it writes it twice more: in
    the sweep and in the rewrite. That takes the size of the tables, up to twice that of the blob files. A quarter is
    added, because each flush and each new file also repeats keys: in RocksDB's MANIFEST, and in the sweep's position.
    """
    long_keys = min(file_bytes - blob_bytes, 2 * blob_bytes) * 5 // 4
    return min(max(file_bytes // 2, long_keys), REWRITE_BYTES_MAX)
