"""Controls the compactions of a RocksDB store: it suspends them, defragments, and collects garbage: dead values in blob
files, and the deletion markers that scans meet (storage/engine/marker_waste.py).

One thread runs the manual compactions. RocksDB releases the GIL for them, and automatic compactions continue, so writes
do not stall. A compaction changes no row and is installed atomically, so a crash at any point is harmless.

RocksDB's own garbage collection would rewrite the oldest blob files in every compaction, also without garbage. So it is
on only during a collection (storage/engine/blob_garbage.py), which compacts the tables that refer to those files.
RocksDB counts a value as garbage only when a compaction drops its row, and tables of large values are so small that
this can take very long. So when the blob files hold much more than the store's data, all tables are compacted first.

rocksdict drops the status of a compaction, so the status is derived from RocksDB's count of background errors, and from
an empty write, which fails with the text of an error that has stopped the store. A compaction that ran out of space
does not stop the store. But RocksDB then refuses every compaction whose input exceeds the free space, however small its
output, until the store is opened again. The engine does that before a defragmentation.
"""

from __future__ import annotations

import errno
import os
import re
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

from rocksdict import BottommostLevelCompaction, CompactOptions, Rdict

from kvorum._shared import filesystem
from storage.engine import blob_files, blob_garbage, manifest
from storage.engine.blob_garbage import BlobBytes
from storage.engine.blob_sizes import BlobSizes
from storage.engine.copies import data_files
from storage.engine.marker_waste import MarkerWaste
from storage.engine.rocks_errors import translated
from storage.engine.rocks_options import compaction_options
from storage.failpoint import hit
from storage.sizes.disk import COMPACTION_BYTES, FLUSH_MARGIN_BYTES, REWRITE_BYTES_MAX, DiskSizes
from storage.sizes.measuring import refresh_free_space

DEFRAGMENTED_SHARE = 32
"""The divisor that limits the garbage left by a defragmentation: it may leave one part in this many of the live size.
Removing that rest would mean rewriting all older blob files."""
TABLE_TRIES = 3
"""How often a collection tries to compact one table. A table escapes a compaction if it is moved meanwhile, or if
RocksDB silently refuses for lack of space."""
RETRY_SECONDS = 60.0
"""The pause after a garbage collection that ran out of disk space."""
_RAW_SIZE = re.compile(r"raw (?:key|value) size=(\d+)")
_MEAN_KEY_SIZE = re.compile(r"raw average key size=(\d+)")


class Compactions:
    """Runs the manual compactions of one store, and adapts the automatic ones to the free disk space.

    Use it from one thread only. The compaction thread also calls the two functions below, so they must be thread-safe.

    Args:
      set_options: changes options of the open store.
      raise_if_stopped: raises the error that has stopped the store, if there is one.
      may_be_short: the store was opened with all levels compressed. The first `fit` decides whether they stay so.
    """

    def __init__(
        self,
        db: Rdict,
        disk: DiskSizes,
        set_options: Callable[[dict[str, str]], None],
        raise_if_stopped: Callable[[], None],
        *,
        may_be_short: bool = False,
    ) -> None:
        self._db = db
        self._set_options = set_options
        self._raise_if_stopped = raise_if_stopped
        self._disk = disk
        self._reserve_bytes = disk.reserve_bytes
        self._thread = ThreadPoolExecutor(1, "rocks-compact")
        self._defragment: Future[None] | None = None
        self._collection: Future[None] | None = None
        self._collect_after = 0.0
        self._interrupted = False  # whether the collection must give way to a defragmentation
        self._closing = False
        # Whether disk space is short, so that the options for small compactions apply. None means undecided.
        self._is_short: bool | None = None if may_be_short else False
        self._suspended = False
        self._tables_fit = True  # whether a rewrite of the tables fits into the free space
        self._errors_checked = 0
        self.waste = MarkerWaste()
        self._overhead = 0  # by how much the live values exceeded the store's data at the last full count of garbage
        self._measured_bytes = 0  # the size of the table files at the last measurement
        self._raw_bytes = 0  # the uncompressed size of their rows
        self._mean_key_bytes = 0
        self._blob_sizes = BlobSizes(Path(db.path()), lambda: self.listing().files)

    @property
    def idle(self) -> bool:
        return self._is_not_compacting and self._blob_sizes.idle

    @property
    def _is_not_compacting(self) -> bool:
        return all(job is None or job.done() for job in (self._defragment, self._collection))

    @property
    def _is_defragmenting(self) -> bool:
        return self._defragment is not None and not self._defragment.done()

    @property
    def have_failed(self) -> bool:
        """Whether a compaction has run out of space since the store was opened."""
        return self._property("background-errors") > 0

    @property
    def are_running(self) -> bool:
        """Whether RocksDB is compacting, or has yet to delete the files of a failed compaction."""
        return self._property("num-running-compactions") > 0

    def can_flush(self) -> bool:
        """Whether the disk has space to flush the memtables and to reopen the store. A failure of either stops the
        store, whereas that of a compaction is harmless."""
        free = filesystem.free_bytes(self._db.path())
        if free >= self._disk.flush_free_bytes:
            return True
        return free >= self.memtable_bytes() + self.list_bytes() + FLUSH_MARGIN_BYTES

    def attach(self, db: Rdict) -> None:
        """Switch to `db`, the new handle of the reopened store."""
        assert self.idle
        self._db = db
        self._errors_checked = 0

    def _property(self, name: str) -> int:
        return self._db.property_int_value(f"rocksdb.{name}") or 0

    def table_bytes(self) -> int:
        """The size of the tables and memtables."""
        return self._property("live-sst-files-size") + self.memtable_bytes()

    def memtable_bytes(self) -> int:
        return self._property("cur-size-all-mem-tables")

    def saved_table_bytes(self) -> int:
        """The bytes that the compression of tables saves."""
        self._measure_tables()
        return max(0, self._raw_bytes - self._measured_bytes)

    def _saved_level_zero_bytes(self) -> int:
        """The bytes that the compression of level 0 saves."""
        properties = self._db.property_value("rocksdb.aggregated-table-properties-at-level0") or ""
        raw_bytes = sum(map(int, _RAW_SIZE.findall(properties)))
        return max(0, raw_bytes - _level_zero_bytes(self._db.live_files()))

    def mean_key_bytes(self) -> int:
        """The mean size of a row's key in the tables, before compression."""
        self._measure_tables()
        return self._mean_key_bytes

    def _measure_tables(self) -> None:
        """Read the tables' properties, if their total size has changed."""
        file_bytes = self._property("live-sst-files-size")
        if file_bytes != self._measured_bytes:
            properties = self._db.property_value("rocksdb.aggregated-table-properties") or ""
            self._measured_bytes = file_bytes
            self._raw_bytes = sum(map(int, _RAW_SIZE.findall(properties)))
            self._mean_key_bytes = sum(map(int, _MEAN_KEY_SIZE.findall(properties)))

    def blob_bytes(self) -> BlobBytes:
        total = self._property("live-blob-file-size")
        return BlobBytes(total, total and max(0, total - self._property("live-blob-file-garbage-size")))

    def uncompressed_blob_bytes(self) -> BlobBytes:
        return self._blob_sizes.uncompressed(self.blob_bytes())

    def listing(self) -> blob_files.Listing:
        return blob_files.listing(self._db.property_value("rocksdb.sstables") or "")

    def list_bytes(self) -> int:
        """The approximate size of a new MANIFEST, which lists all files of the store."""
        keys = [len(table["start_key"]) + len(table["end_key"]) for table in self._db.live_files()]
        return sum(keys) + len(keys) * manifest.TABLE_BYTES + self._property("num-blob-files") * manifest.BLOB_BYTES

    def rewriting_bytes(self) -> int:
        """The disk space of the data files that are not part of the store: unfinished ones, and replaced ones that are
        still in use."""
        size = 0
        for path in data_files(Path(self._db.path())):
            with suppress(FileNotFoundError):
                size += 512 * path.stat().st_blocks
        return max(0, size - self._property("live-sst-files-size") - self._property("live-blob-file-size"))

    def fit(self, free_bytes: int) -> None:
        """Make compactions small, or suspend them, as the free space requires (see RocksEngine.fit_compactions). An
        automatic compaction rewrites tables, but no blob files."""
        is_short = bool(self._is_short) and self._is_defragmenting  # a running defragmentation keeps its small steps
        is_suspended = False
        self._tables_fit = True
        if free_bytes < COMPACTION_BYTES + self._reserve_bytes:
            # The files of a running compaction count as available: that space is already in use for rewriting.
            spare = free_bytes + self.rewriting_bytes() - self._reserve_bytes
            needed = self.table_bytes()
            self._tables_fit = spare >= min(needed, COMPACTION_BYTES)
            # A normal compaction can write level 0 uncompressed, and after a shortage any level.
            needed += self._saved_level_zero_bytes() if self._is_short is False else self.saved_table_bytes()
            is_short |= spare < min(needed, COMPACTION_BYTES)
            is_suspended = is_short and spare < largest_compaction(self._db.live_files(), self._disk.step_bytes)
        if is_suspended:  # first, or the new options would start compactions
            self._suspend(True)
        self._set_short(is_short)
        self._suspend(is_suspended)

    def _suspend(self, is_suspended: bool) -> None:
        if is_suspended != self._suspended:
            self._suspended = is_suspended
            self._set_options({"disable_auto_compactions": str(is_suspended).lower()})

    def _set_short(self, is_short: bool) -> None:
        if is_short != self._is_short:
            self._is_short = is_short
            options = compaction_options(self._disk, is_short=is_short)
            # Unchanged, but it makes a reopened store wait for these options (RocksEngine._reopen).
            options["disable_auto_compactions"] = str(self._suspended).lower()
            self._set_options(options)

    def check(self) -> int:
        """Return how many compactions have run out of space since the last call. Raises the error that has stopped the
        store, if there is a new one."""
        before = self._errors_checked
        self._errors_checked = self._property("background-errors")
        if self._errors_checked > before:
            self._raise_if_stopped()
        return self._errors_checked - before

    def begin_defragment(self, *, compresses: bool) -> None:
        """Start a defragmentation in the compaction thread. `compresses` says that new blob files are compressed; the
        uncompressed ones are then rewritten even if they hold no garbage."""
        assert self._defragment is None or self._defragment.done()
        # Make a running garbage collection end early, because it occupies the compaction thread.
        self._interrupted = True
        spare = filesystem.free_bytes(self._db.path()) - self._reserve_bytes
        needed = self.table_bytes() + self._saved_level_zero_bytes()
        if not self._is_short and spare < min(needed, REWRITE_BYTES_MAX):
            self._suspend(True)  # until fit() has found that the automatic compactions fit
            self._set_short(True)
        self._defragment = self._thread.submit(self._run_defragment, compresses)

    def defragmented(self) -> bool:
        if self._defragment is None:
            return True
        if not self._defragment.done():
            return False
        self._defragment.result()
        return True

    def _run_defragment(self, compresses: bool) -> None:
        """Compact all tables, and then rewrite blob files until little garbage remains. With `compresses`, the
        uncompressed blob files are rewritten too. Runs in the compaction thread."""
        self._interrupted = False
        if not self.can_flush():
            refresh_free_space(self._db.path())
        self._compact_all()
        last = self._last_to_collect((self.blob_bytes().live + self.table_bytes()) // DEFRAGMENTED_SHARE)
        if compresses:
            last = max(last, self._last_uncompressed())
        self._collect_upto(last)
        self._blob_sizes.wait()

    def _last_uncompressed(self) -> int:
        """The number of the newest uncompressed blob file, or 0 if there is none. Also 0 if the disk lacks the space to
        rewrite the largest file, so that the recovery from a full disk does no extra work."""
        store = Path(self._db.path())
        files = self.listing().files
        if filesystem.free_bytes(store) - self._reserve_bytes < 2 * max((file.size for file in files), default=0):
            return 0
        return max((file.number for file in files if blob_files.is_uncompressed(store / file.name)), default=0)

    def collect_garbage(self, data_bytes: int) -> bool:
        """Start a collection of blob garbage or a purge of deletion markers, if one is worthwhile. Returns whether
        either is in progress. See Engine.collect_garbage."""
        self._blob_sizes.update(self.blob_bytes())
        if self._collection is not None:
            if not self._collection.done():
                return True
            self._end_collection(self._collection)
        if not self._tables_fit or not self._is_not_compacting or time.monotonic() < self._collect_after:
            return False
        self._begin_collection(data_bytes)
        if self._collection is None:
            self._begin_purge()
        return self._collection is not None

    def _begin_collection(self, data_bytes: int) -> None:
        """Start a collection if the blob files have too much garbage.

        If the values that RocksDB takes for live far exceed the size of the store's data, `data_bytes`, much garbage is
        not counted yet. Then start to compact all tables instead, which makes RocksDB count it.
        """
        blobs = self.blob_bytes()
        if not blobs.total:
            return
        uncompressed = self.uncompressed_blob_bytes().live
        on_disk = blobs.live / uncompressed if uncompressed else 1.0  # bytes on disk for each byte of data
        # The values that RocksDB takes for live exceed the data by a known overhead, and by garbage that it has not
        # counted yet.
        self._overhead = min(self._overhead, max(0, uncompressed - data_bytes))
        uncounted = (uncompressed - data_bytes - self._overhead) * on_disk
        waste = blob_garbage.waste(self._property("num-blob-files"), blobs.total, blobs.total - blobs.live, self._disk)
        allowance = blob_garbage.allowance(
            min(blobs.live, int(data_bytes * on_disk)) + self.table_bytes(), filesystem.free_bytes(self._db.path())
        )
        if uncounted > allowance // 2:
            self._collection = self._thread.submit(self._count_garbage, data_bytes)
        elif waste > allowance:
            self._collection = self._thread.submit(self._collect, allowance // 2)

    def _begin_purge(self) -> None:
        """Start to compact the first range whose deletion markers have wasted enough time to justify the cost.

        A range is skipped unless the data to rewrite also fits into the free disk space, less the reserve.
        """
        candidates = self.waste.candidates()
        tables = self._db.live_files() if candidates else []
        for candidate in candidates:
            # The tables of level 0 span all keys, so all of them are merged with the whole next level.
            upper = sorted({0, *[table["level"] for table in tables]})[:2]
            size = self.memtable_bytes() + sum(
                table["size"]
                for table in tables
                if table["level"] in upper
                or (table["start_key"] <= candidate.end and candidate.start <= table["end_key"])
            )
            if size <= min(candidate.bytes_max, filesystem.free_bytes(self._db.path()) - self._reserve_bytes):
                self.waste.forget(candidate.start, candidate.end)
                self._collection = self._thread.submit(self._compact, candidate.start, candidate.end, _to_last_level())
                return

    def _end_collection(self, collection: Future[None]) -> None:
        self._collection = None
        try:
            collection.result()
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):  # `check` reports a lack of space
                raise
            self._collect_after = time.monotonic() + RETRY_SECONDS

    def _count_garbage(self, data_bytes: int) -> None:
        """Compact all tables, so that RocksDB counts all dead values as garbage. Then record by how much the live
        values still exceed `data_bytes`, so that this excess is not taken for uncounted garbage again."""
        self._compact_all()
        self._blob_sizes.wait()
        self._overhead = max(0, self.uncompressed_blob_bytes().live - data_bytes)

    def _collect(self, tolerated: int) -> None:
        """Rewrite the oldest blob files until at most `tolerated` bytes of the current waste remain."""
        self._collect_upto(self._last_to_collect(tolerated))

    def _last_to_collect(self, tolerated: int) -> int:
        return blob_garbage.last_to_collect(self.listing().files, tolerated, self._disk)

    def _collect_upto(self, last: int) -> None:
        """Rewrite the blob files up to number `last`, a few at a time, by compacting the tables that refer to them.
        Ends early if a defragmentation is waiting or the store is closing. Raises OSError, with ENOSPC if a table
        repeatedly fails to be rewritten."""
        if not last:
            return
        files, oldest = self.listing()
        step = 0
        failures = 0
        try:
            while files and files[0].number <= last and not (self._interrupted or self._closing):
                # `step` is the newest file of the current step. Once that file is gone, plan the next step.
                if step < files[0].number:
                    step = blob_garbage.last_of_step(
                        files, last, filesystem.free_bytes(self._db.path()) - self._reserve_bytes
                    )
                # RocksDB takes a share of the current number of files, and rounds down.
                cutoff = min(1.0, (sum(file.number <= step for file in files) + 0.5) / len(files))
                self._set_options(
                    {"enable_blob_garbage_collection": "true", "blob_garbage_collection_age_cutoff": f"{cutoff:.9f}"}
                )
                # Compact the table that refers to the oldest blob file. The attempt has failed if it remains.
                table = min(oldest, key=oldest.__getitem__)
                self._compact_table(table)
                hit("engine.collecting")
                files, oldest = self.listing()
                failures = failures + 1 if table in oldest else 0
                if failures == TABLE_TRIES:
                    raise _no_space()
        finally:
            self._set_options({"enable_blob_garbage_collection": "false"})

    def _compact_table(self, name: str) -> None:
        """Rewrite a table, unless an automatic compaction has just done so."""
        for table in self._db.live_files():
            if table["name"] == f"/{name}":
                self._compact(table["start_key"], table["end_key"], _to_last_level())

    def _compact_all(self) -> None:
        if not self.can_flush():
            raise _no_space()
        try:
            self._db.flush(True)
        except Exception as error:
            raise translated(error) from error
        self._compact(None, None, CompactOptions())

    def _compact(self, first: bytes | None, last: bytes | None, options: CompactOptions) -> None:
        """Compact the keys from `first` to `last`, where None is unbounded, and wait for the end. rocksdict reports no
        status, so a new background error that has not stopped the store is raised as a lack of space."""
        options.set_exclusive_manual_compaction(False)
        before = self._property("background-errors")
        self._db.compact_range(first, last, options)
        self._raise_if_stopped()
        if self._property("background-errors") > before:
            raise _no_space()

    def close(self) -> bool:
        """Cancel any manual compaction, and stop the threads. Returns whether a compaction was cancelled, after which
        RocksDB does no more background work."""
        cancelled = not self._is_not_compacting
        self._closing = True
        if cancelled:
            self._db.cancel_all_background(False)
        self._blob_sizes.cancel()
        self._thread.shutdown()
        self._blob_sizes.close()
        return cancelled


def largest_compaction(tables: list[dict[str, Any]], step_bytes: int) -> int:
    """The disk space that the largest single compaction of `tables` needs while space is short. That is the size of
    level 0 or, if larger, of a table together with those that it overlaps in the next level. `step_bytes` is subtracted
    from the latter, because it may use that much of the disk's reserve."""
    levels = sorted({table["level"] for table in tables} - {0})
    largest = _level_zero_bytes(tables)
    for level, below in pairwise(levels):
        lower = [table for table in tables if table["level"] == below]
        for upper in (table for table in tables if table["level"] == level):
            overlap = [
                other
                for other in lower
                if other["start_key"] <= upper["end_key"] and upper["start_key"] <= other["end_key"]
            ]
            largest = max(largest, upper["size"] + sum(other["size"] for other in overlap) - step_bytes)
    return largest


def _level_zero_bytes(tables: list[dict[str, Any]]) -> int:
    return sum(table["size"] for table in tables if table["level"] == 0)


def _to_last_level() -> CompactOptions:
    """Options that make a compaction rewrite the last level too. Otherwise RocksDB can move a table there unchanged."""
    options = CompactOptions()
    options.set_bottommost_level_compaction(BottommostLevelCompaction.force_optimized())
    return options


def _no_space() -> OSError:
    return OSError(errno.ENOSPC, f"a compaction failed: {os.strerror(errno.ENOSPC)}")
