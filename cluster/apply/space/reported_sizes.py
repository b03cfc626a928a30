"""The sizes that a member reports, in Status and as metrics.

    dbSizeInUse               the data, uncompressed: what the quota limits, and about the size of a snapshot file
    kvorum_store_size_bytes   the store's files: what the disk holds, and what a peer receives to catch up
    dbSize                    dbSizeInUse, plus the disk space that a defragmentation would free

dbSize exists for etcd's alerts and tools, which draw two conclusions from it: a defragmentation frees its excess over
dbSizeInUse, and writes fail when it reaches the quota. Here garbage takes no quota, so it counts for at most half of
the free quota. Thus dbSize approaches the quota only together with the data.
"""

from __future__ import annotations

from typing import NamedTuple

from storage.keyspace import Keyspace


class DbSizes(NamedTuple):
    """The dbSize and the dbSizeInUse of Status. They are never 0, because etcdctl divides by them."""

    total: int
    in_use: int


class ReportedSizes:
    """Computes dbSize and dbSizeInUse. `quota_bytes` is 0 if there is no quota."""

    def __init__(self, keyspace: Keyspace, quota_bytes: int) -> None:
        self._keyspace = keyspace
        self._quota_bytes = quota_bytes
        self._unreclaimable_bytes = 0

    def measure(self) -> DbSizes:
        in_use = max(self._keyspace.size_bytes, 1)
        excess = self._excess_bytes()
        self._unreclaimable_bytes = min(self._unreclaimable_bytes, excess)
        garbage = excess - self._unreclaimable_bytes
        if self._quota_bytes:
            garbage = min(garbage, max(0, self._quota_bytes - in_use) // 2)
        return DbSizes(in_use + garbage, in_use)

    def on_defragmented(self) -> None:
        """Record by how much the files still exceed their estimated size after a defragmentation.

        That amount is an error of the estimate, so it no longer counts as garbage. Reporting it would make tools
        defragment forever.
        """
        self._unreclaimable_bytes = self._excess_bytes()

    def _excess_bytes(self) -> int:
        """An estimate of how much larger the files are than the data requires."""
        return max(0, self._keyspace.engine.size_bytes() - required_bytes(self._keyspace).total)


class Required(NamedTuple):
    """The bytes of table files and of blob files that the store's data requires."""

    tables: int
    blobs: int

    @property
    def total(self) -> int:
        return self.tables + self.blobs


def required_bytes(keyspace: Keyspace) -> Required:
    """Estimate the size that the store's files would have without garbage.

    A large value is stored once, in a blob file, and a small one twice, in the tables.
    Each is assumed to compress like the others of its kind.
    """
    engine = keyspace.engine
    blobs = engine.blob_bytes()
    uncompressed = engine.uncompressed_blob_bytes().live
    large = min(keyspace.size_bytes, uncompressed)
    small = keyspace.size_bytes - large
    tables = max(engine.size_bytes() - blobs.total, 1)
    return Required(
        2 * small * tables // (tables + engine.saved_table_bytes()), large * blobs.live // max(uncompressed, 1)
    )
