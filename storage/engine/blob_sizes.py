"""Finds how large a store's blob files would be without compression, so that they can be compared with its data.

RocksDB records only the compressed sizes. So a thread reads the record headers of each new file once, and those of all
files after an opening. Until then a file counts with its size on disk, which understates the reclaimable space and
delays a garbage collection. A file's *garbage*, its obsolete values, is taken to be as compressible as the whole file.

RocksDB lists the files together with each table's first and last key, and holds the GIL meanwhile. With very long keys,
that stalls the process noticeably, so a pause follows an expensive listing.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from storage.engine import blob_files
from storage.engine.blob_garbage import BlobBytes, BlobFile

CHEAP_LISTING_SECONDS = 0.02
PAUSE_FACTOR = 10
"""The pause after listing the blob files, as a multiple of the listing's CPU time beyond CHEAP_LISTING_SECONDS."""


class BlobSizes:
    """Measures the uncompressed size of a store's blob files, in a thread of its own. That thread calls `list_files`
    for the current blob files."""

    def __init__(self, store: Path, list_files: Callable[[], Sequence[BlobFile]]) -> None:
        self._store = store
        self._list_files = list_files
        self._thread = ThreadPoolExecutor(1, "rocks-blob-sizes")
        self._job: Future[None] | None = None
        self._job_began_with = BlobBytes(0, 0)
        self._paused_until = 0.0
        self._saved_by_file: dict[int, int] = {}
        self._measured = (BlobBytes(0, 0), BlobBytes(0, 0))  # on disk, and without compression
        self._closing = False

    @property
    def idle(self) -> bool:
        return self._job is None or self._job.done()

    def update(self, on_disk: BlobBytes) -> None:
        """Begin a measurement in the background if the files' sizes `on_disk` have changed since the last one began,
        unless one is running or the pause after it has not ended. Raises OSError if the last measurement could not list
        the files."""
        if not self.idle:
            return
        job = self._job
        self._job = None
        if job is not None:
            job.result()
        if on_disk != self._job_began_with and time.monotonic() >= self._paused_until:
            self._job_began_with = on_disk
            self._job = self._thread.submit(self._measure)

    def wait(self) -> None:
        """Run a measurement and wait for its end. Any thread may call this."""
        self._thread.submit(self._measure).result()

    def uncompressed(self, on_disk: BlobBytes) -> BlobBytes:
        """Estimate the uncompressed sizes from the current sizes on disk and the last measurement. Bytes that have gone
        since then are deducted in proportion, and new bytes count with their size on disk."""
        then, uncompressed = self._measured
        total = _scaled(on_disk.total, then.total, uncompressed.total)
        live = _scaled(on_disk.live, then.live, uncompressed.live)
        return BlobBytes(max(total, live), live)

    def _measure(self) -> None:
        began = time.thread_time()
        files = self._list_files()
        excess_seconds = time.thread_time() - began - CHEAP_LISTING_SECONDS
        self._paused_until = time.monotonic() + PAUSE_FACTOR * excess_seconds
        saved_by_file = {}
        total = 0
        live = 0
        for file in files:
            if self._closing:
                return
            if file.number in self._saved_by_file:
                saved_by_file[file.number] = self._saved_by_file[file.number]
            else:
                # The next measurement tries again. If the error lasts, the read of a live value reports it.
                with suppress(OSError):
                    saved_by_file[file.number] = blob_files.saved_bytes(self._store / file.name)
            saved = saved_by_file.get(file.number, 0)
            total += file.size + saved
            # The uncompressed size, times the share of the file that is not garbage.
            live += (file.size + saved) * (file.size - file.garbage) // file.size
        self._saved_by_file = saved_by_file
        on_disk = BlobBytes(sum(file.size for file in files), sum(file.size - file.garbage for file in files))
        self._measured = (on_disk, BlobBytes(total, live))

    def cancel(self) -> None:
        """Make the running measurement and all later ones end early."""
        self._closing = True

    def close(self) -> None:
        self._thread.shutdown()


def _scaled(now: int, then: int, uncompressed_then: int) -> int:
    """Estimate the uncompressed size of `now` bytes on disk, given that an earlier measurement found `then` bytes on
    disk and `uncompressed_then` without compression."""
    if now >= then:
        return uncompressed_then + now - then
    return uncompressed_then * now // then
