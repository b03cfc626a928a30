"""The engine on disk: RocksDB with one column family and without its own log.

The Raft log makes writes durable, so RocksDB's WAL is off and a write costs only a memtable insert. Only flushed data
is durable. A crash loses the memtables and leaves an exact prefix of the written batches, because

  - a batch goes into one memtable as a whole, and memtables are flushed in the order in which they were filled;
  - there is ONE column family. Several would each be flushed at a time of their own (rocksdict 0.3.29 does so even with
    atomic_flush), and after a crash they would reflect different points in time. A store with more families is refused.

    write ──▶ memtable ──(full, or begin_flush)──▶ SST file, synced ──▶ MANIFEST, synced        flushed() == mark

A *mark* is the caller's number for a point in the writes. begin_flush passes it to a thread, which flushes everything
written so far and perhaps more. RocksDB releases the GIL meanwhile, and returns after the sync. A failed flush is never
tried again, because it is unknown what the disk holds: `flushed` raises from then on, and the process must end.

MANIFEST lists the store's files, and then each change to them. At every opening, and when it exceeds a limit, RocksDB
*rolls it over*: it writes and syncs a new one, switches CURRENT by a rename, and deletes the old one. If the list alone
exceeded the limit, every change would rewrite it. So the limit stays at least twice as large as the list. RocksDB
accepts a new limit only at an opening, so the engine then reopens the store, at most once for each doubling. To a
crash, that is a flush and a restart.

A view is the store opened read-only by a second process while the owner continues to write. It shows what was on disk
at one moment: a prefix of the written batches, at least up to the last mark that the owner reported as flushed. That
holds because

  - a file with data never changes, and each MANIFEST only grows, by records with checksums. Its last record describes
    one installed version of the store, also if it is rolled over while the view reads it;
  - the view opens all files of the version at once and keeps them open. Files that the owner deletes afterwards can be
    read until the view is closed, and vanish when its process ends. RocksDB would open a blob file only when it needs
    it, so a store that has any is viewed through a *pinned copy*, which keeps its files from vanishing
    (storage/engine/copies.py);
  - if the owner deletes or writes a file between the reading of CURRENT and the opening, the opening fails and is
    tried again.

A view takes no lock and copies no data. (rocksdict writes its configuration again, the same bytes to the same
place.) A RocksDB checkpoint would also work, but rocksdict flushes for it with the GIL held, 0.2 s for one memtable,
and its directory has to be removed after a crash.

Every failure of RocksDB is raised as an OSError (storage/engine/rocks_errors.py).

Memory is bounded: the memtables, the block cache with index and filter blocks in it, the value and range caches, and a
bounded number of open files. Memory use does not grow with the number of keys.
"""

from __future__ import annotations

import errno
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import cast

from rocksdict import AccessType, Options, Rdict, ReadOptions, WriteBatch, WriteOptions

from kvorum._shared.filesystem import exists, free_bytes
from storage import formats, row_keys
from storage.engine import blob_files, manifest, references, rocks_options
from storage.engine.base import Batch, Probe, Rows
from storage.engine.blob_garbage import BlobBytes
from storage.engine.copies import PinnedCopy, data_files, is_writable
from storage.engine.cursors import Keys, Pairs, RowProbe, RowValues
from storage.engine.range_cache import CachedRange, CachedRows, RangeCache
from storage.engine.references import Lookup
from storage.engine.rocks_compactions import Compactions
from storage.engine.rocks_errors import StoreDamaged, translated
from storage.engine.rocks_handles import CursorHandle, Handles
from storage.engine.rocks_options import import_options, store_options
from storage.engine.value_cache import ValueCache
from storage.sizes.disk import BLOB_FILE_BYTES, COMPACTION_BYTES
from storage.sizes.measuring import disk_sizes
from storage.sizes.memory import SIZES

READAHEAD_BYTES = 256 << 10
BLOB_OPTIONS = {"enable_blob_files": "true", "blob_file_size": str(BLOB_FILE_BYTES)}
"""The RocksDB options that enable blob files. A blob file is the smallest unit of a garbage collection, so it must fit
into the space that writes leave free on the disk."""
COMPRESSION_OPTIONS = {"blob_compression_type": "kLZ4Compression"}
STOP_POLL_SECONDS = 0.0005
STOP_RETRY_SECONDS = 0.1
VIEW_TRIES = 20
VIEW_PAUSE_SECONDS = 0.02


class NotOurStore(ValueError):
    """The directory holds a RocksDB store whose layout differs from this engine's."""


class RocksEngine:
    """The Engine on RocksDB. Opens the store in directory `path`, or creates it; the parent directory must exist.

    Raises StoreInUse, StoreDamaged, NotOurStore, or OSError with RocksDB's text for any other reason.
    """

    @classmethod
    def view(cls, path: Path, tries: int = VIEW_TRIES) -> RocksEngine:
        """Open a read-only view of what is on disk now. Uses a file descriptor for each file of the store. `tries=1`
        means that no process has the store open for writing. Raises OSError: StoreDamaged only if all tries found the
        same damage."""
        texts = set()
        for left in reversed(range(tries)):
            try:
                return cls._view(path, has_owner=tries > 1)
            except OSError as error:
                texts.add(str(error))
                if not left and len(texts) > 1:  # the owner keeps replacing files
                    raise OSError(*error.args) from error
                if not left:
                    raise
                time.sleep(VIEW_PAUSE_SECONDS)
        raise AssertionError

    @classmethod
    def _view(cls, path: Path, *, has_owner: bool) -> RocksEngine:
        """Make one attempt to open a view. `has_owner` says that another process may be writing the store. If it also
        has blob files, the view reads a PinnedCopy, so that the owner cannot delete them under it. So does the view
        of a store on a read-only mount, because rocksdict writes into the directory that it opens."""
        if not exists(path / "CURRENT") and not data_files(path):
            raise OSError(f"there is no store in {path}")  # rocksdict would create the directory, and a file in it
        options = store_options()
        options.create_if_missing(False)
        options.set_advise_random_on_open(False)  # a backup reads blob files in order, and needs the kernel's readahead
        with ExitStack() as undo:
            pinned = None
            if not is_writable(path) or (has_owner and any(path.glob("*.blob"))):
                pinned = undo.enter_context(closing(PinnedCopy(path)))
            else:
                options.set_max_open_files(-1)
            directory = pinned.path if pinned else path
            view = undo.enter_context(closing(cls(directory, options, AccessType.read_only(False))))
            blobs = view._compactions.listing().files
            # The owner may have written a blob file since the check above. The next attempt then pins it.
            if blobs and has_owner and not pinned:
                raise OSError(f"{path} has got its first blob file")
            blob_files.check(directory, blobs)
            if pinned:
                pinned.keep_only(view.data_files())
            view._pinned = pinned
            undo.pop_all()
        return view

    @classmethod
    def for_import(cls, path: Path) -> RocksEngine:
        """Create a store that is tuned to be filled by many large batches, and hardly read meanwhile. The memtables
        take up to MEMTABLES_MAX * SIZES.import_memtable."""
        engine = cls(path, import_options(), value_cache_bytes=0)
        engine._manifest_limit = None
        return engine

    @classmethod
    def for_small_disk(cls, path: Path) -> RocksEngine:
        """Create a store that is to be filled once, and that takes as little disk space as possible meanwhile."""
        engine = cls(path, value_cache_bytes=0)
        engine._set_options(rocks_options.compaction_options(engine.disk, is_short=True))
        return engine

    def __init__(
        self,
        path: Path,
        options: Options | None = None,
        access: AccessType | None = None,
        *,
        value_cache_bytes: int | None = None,
    ) -> None:
        is_existing = exists(path / "CURRENT")
        if is_existing:
            families = _opened(path, lambda: Rdict.list_cf(str(path)))
            if families != ["default"]:
                raise NotOurStore(f"{path} has column families {families}; expected only 'default'")
        elif data_files(path):  # RocksDB would begin a new store, and delete them
            raise StoreDamaged(f"{path / 'CURRENT'} is missing")
        self.disk = disk_sizes(path)
        self._path = path
        self._options = options or store_options(self.disk)
        # RocksDB starts to compact as it opens. The upper levels may have been compressed for lack of space, and might
        # not fit uncompressed. So all levels stay compressed until fit_compactions has measured them.
        may_be_short = is_existing and access is None and free_bytes(path) < COMPACTION_BYTES + self.disk.reserve_bytes
        if may_be_short:
            rocks_options.compress_all_levels(self._options)
        self._changed_options: dict[str, str] = {}
        self._manifest_limit = rocks_options.MANIFEST_BYTES if access is None else None
        self._manifest_checked = ""
        self._db = self._open(access or AccessType.read_write())
        self._handles = Handles(self._db)
        self._unlogged = WriteOptions()
        self._unlogged.disable_wal = True  # type: ignore[method-assign,assignment]  # a property; the stub is wrong
        self._unlogged_now = WriteOptions()
        self._unlogged_now.disable_wal = True  # type: ignore[method-assign,assignment]
        self._unlogged_now.no_slowdown = True
        self.on_flush: Callable[[float], None] = lambda seconds: None
        """Called with the duration of each flush, in the flush thread."""
        self._flusher = _Flusher(self._db, lambda seconds: self.on_flush(seconds))
        self._compactions = Compactions(
            self._db, self.disk, self._set_options, self._raise_if_stopped, may_be_short=may_be_short
        )
        self._handles.on_waste = self._compactions.waste.add
        self._pinned: PinnedCopy | None = None
        self._closed = False
        self.on_write: Callable[[int, float], None] = lambda rows, seconds: None
        """Called after each write, with its number of rows and the seconds that it took."""
        self._shares = False
        self._describes = False
        self._compresses = False
        self._ranges = RangeCache()
        if value_cache_bytes is None:
            value_cache_bytes = SIZES.value_cache
        self._values = ValueCache(value_cache_bytes if access is None else 0)  # a view is read from end to end
        try:
            # The format is the first byte of the state row. A new store has no such row yet.
            format = (self._stored(row_keys.STATE) or b"\0")[0]
            if format in formats.STORES:
                self._use_format(format, is_writable=access is None)
            self._fit_manifest()
        except OSError:
            with suppress(OSError):  # the first error is the cause
                self.close()
            raise

    def _open(self, access: AccessType) -> Rdict:
        # Without `column_families`, rocksdict would open a store with the options with which it was created.
        families = {"default": self._options}
        return _opened(self._path, lambda: Rdict(str(self._path), self._options, families, access))

    @property
    def _is_idle(self) -> bool:
        """Whether nothing uses the store, so that it can be reopened."""
        return self._handles.idle and self._flusher.idle and self._compactions.idle

    def _fit_manifest(self) -> None:
        """Raise the size limit of MANIFEST if, after a rollover, the list of files takes more than half of it. That
        needs a reopening, so it waits for a call at which nothing uses the store and the disk has space. Until then,
        MANIFEST is only rolled over more often."""
        if self._manifest_limit is None or not self._is_idle:
            return
        name = manifest.current(self._path)
        if name == self._manifest_checked:
            return
        listed = self._compactions.list_bytes()
        if 2 * listed > self._manifest_limit:
            if free_bytes(self._path) < self.disk.reserve_bytes + 2 * listed:
                return
            self._manifest_limit = 4 * listed
            self._options.set_max_manifest_file_size(self._manifest_limit)
            self._reopen()
        self._manifest_checked = name

    def _reopen(self) -> None:
        """Flush, close and open the store. After an OSError, the engine is unusable.

        No row changes, so the caches and the known empty ranges (storage/engine/gaps.py) stay valid.
        """
        _translated(lambda: self._db.flush(True))
        _translated(self._db.close)
        # No compaction may start before the options that fit the free space apply again. If there are none, the
        # setting of the first opening stays, because a damaged store must not be compacted.
        if "disable_auto_compactions" in self._changed_options:
            self._options.set_disable_auto_compactions(True)
        self._db = self._open(AccessType.read_write())
        for user in self._handles, self._flusher, self._compactions:
            user.attach(self._db)
        if self._changed_options:
            self._set_options(self._changed_options)

    def _stored(self, key: bytes) -> bytes | None:
        """The value of a row as it is stored. A reference to a large value (storage.engine.references) is not
        resolved."""
        try:
            value: bytes | None = self._db.get(key)
        except Exception as error:
            raise translated(error) from error
        return value

    def _target(self, reference: bytes) -> bytes | None:
        return self._values.get(partial(references.target, self._stored), reference)

    def get(self, key: bytes) -> bytes | None:
        value = self._stored(key)
        if value is not None and self._shares:
            return references.resolved(key, value, self._target)
        return value

    def get_many(self, keys: Sequence[bytes], *, brief: bool = False) -> list[bytes | None]:
        try:
            values = cast(list[bytes | None], self._db.get(list(keys)))
        except Exception as error:
            raise translated(error) from error
        if self._shares:
            references.resolve_all(keys, values, self._target, brief)
        return values

    def _targets(self, start: bytes, end: bytes) -> Lookup | None:
        """The function that resolves the references to large values in a scan of [start, end), or None if that range
        can have none. Only `k` rows, which hold the keys' latest values, can be references."""
        return None if end <= row_keys.LATEST or start >= row_keys.LATEST_END else self.targets()

    def targets(self) -> Lookup | None:
        if not self._shares:
            return None
        return partial(self._values.get, partial(references.target, self._handles.snapshot().get))

    def _cursor(self, start: bytes, end: bytes, options: ReadOptions | None = None) -> CursorHandle:
        return self._handles.cursor(start, max(start, end), options, may_stop=True)

    def _cached(self, start: bytes, end: bytes) -> CachedRange | None:
        if start < row_keys.LATEST or end > row_keys.LATEST_END:
            return None
        return self._ranges.get(start, end, self._stored_rows)

    def _stored_rows(self, start: bytes, end: bytes) -> Rows:
        """The rows of [start, end) as they are stored. References to large values are not resolved."""
        handle = self._cursor(start, end)
        return Pairs(handle.cursor, handle, None)

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        if start >= end:
            return iter(())
        if not reverse:
            return self.rows(start, end)
        first = next(self.scan_keys(start, end), None)
        if first is None:
            return iter(())
        rows = self._handles.cursor(None, end).backwards(first)
        targets = self._targets(start, end)
        return rows if targets is None else ((key, references.resolved(key, value, targets)) for key, value in rows)

    def rows(self, start: bytes, end: bytes, *, brief: bool = False) -> Rows:
        if brief and (cached := self._cached(start, end)):
            return CachedRows(cached, self.targets())
        handle = self._cursor(start, end)
        return Pairs(handle.cursor, handle, self._targets(start, end), brief)

    def scan_keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        if start >= end:
            return iter(())
        if cached := self._cached(start, end):
            return iter(cached.keys.copy())
        handle = self._cursor(start, end)
        return Keys(handle.cursor, handle)

    def values(self, start: bytes, end: bytes, *, once: bool = False) -> RowValues:
        options = ReadOptions()
        if once:
            options.fill_cache(False)  # type: ignore[call-arg]  # the stub has no parameter
            options.set_readahead_size(READAHEAD_BYTES)
        # Resuming after a stop at deletion markers needs the last key, which only the value of a `k` row contains.
        may_stop = start >= row_keys.LATEST and end <= row_keys.LATEST_END
        handle = self._handles.cursor(start, max(start, end), options, may_stop=may_stop)
        return RowValues(handle.cursor, handle, self._targets(start, end))

    def first(self, start: bytes, end: bytes) -> tuple[bytes, bytes] | None:
        return next(self.scan(start, end), None)

    def probe(self, start: bytes, end: bytes) -> Probe:
        handle = self._handles.probe(start, end)
        return RowProbe(handle.cursor, handle)

    def write(self, batch: Batch) -> None:
        began = time.perf_counter()
        self._write(references.shared(batch, self._describes) if self._shares else batch)
        self.on_write(len(batch.rows), time.perf_counter() - began)

    def share_values(self, format: int) -> None:
        """Begin to store each large value only once: in a blob file, with a reference in its key's row
        (storage.engine.references). `format` selects the layout (storage.formats). Raises OSError.

        The first call flushes the state row with the new format, so that no crash can leave references or blob files in
        a store whose format denies them. The later formats need no flush. The references of format 6, which include
        metadata, are in later batches than that format's state row. The compression of format 7 does not wait for a
        flush, because all members would stall at once and a full disk would fail it. A crash before the next flush can
        thus leave a compressed file in format 6. Only releases that may no longer be started in this cluster would take
        it for damage.
        """
        if not self._shares:
            self.flush()
        self._use_format(format, is_writable=True)

    def _use_format(self, format: int, *, is_writable: bool) -> None:
        """Enable the features of store format `format`: references to large values, their metadata, and compression.
        With `is_writable`, RocksDB's options for new blob files are set too."""
        shares = format >= formats.STORE_SHARED
        compresses = format >= formats.STORE_COMPRESSED
        if is_writable and shares and not self._shares:
            self._set_options(BLOB_OPTIONS)
        if is_writable and compresses and not self._compresses:
            self._set_options(COMPRESSION_OPTIONS)
        self._shares = shares
        self._compresses = compresses
        self._describes = format >= formats.STORE_DESCRIBED

    def convert_values(self) -> bool:
        start = self._stored(references.cursor_row(self._describes)) if self._shares else references.CONVERTED
        if start == references.CONVERTED:
            return False
        stored = self._stored_rows(start or row_keys.LATEST, row_keys.LATEST_END)
        self._write(references.convert(stored, self.first, self._stored, self._describes))
        return True

    def _set_options(self, options: dict[str, str]) -> None:
        self._changed_options.update(options)
        try:
            _translated(lambda: self._db.set_options(options))
        except OSError as error:  # on a full disk the options are in effect, and only their file is not written
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise

    def _write(self, batch: Batch) -> None:
        self._handles.before_write()
        self._submit(batch)
        self._handles.gaps.written(batch)
        self._ranges.written(batch)

    def _submit(self, batch: Batch) -> None:
        """Write the batch to RocksDB, and wait out a write stop here instead of inside RocksDB.

        If the flush that a writer waits for inside RocksDB runs out of space, the writer is never woken. Here, each new
        attempt raises the flush's error instead.
        """
        options = self._unlogged_now
        while True:
            rows = WriteBatch(raw_mode=True)  # rocksdict consumes it
            batch.replay(rows.put, rows.delete, rows.delete_range)
            try:
                self._db.write(rows, options)
                break
            except Exception as error:
                if "Write stall" not in str(error):
                    raise translated(error) from error
            # Without a stop, writes are only rate-limited. RocksDB's wait for that ends by itself.
            # The next attempt may then wait inside RocksDB.
            options = self._unlogged_now if self._wait_while_stopped() else self._unlogged

    def _wait_while_stopped(self) -> bool:
        """Wait while RocksDB has stopped all writes, for at most STOP_RETRY_SECONDS. Returns False if writes were not
        stopped."""
        stopped = False
        deadline = time.monotonic() + STOP_RETRY_SECONDS
        while self._db.property_int_value("rocksdb.is-write-stopped"):
            stopped = True
            time.sleep(STOP_POLL_SECONDS)
            if time.monotonic() > deadline:
                break
        return stopped

    def begin_flush(self, mark: int) -> None:
        self._flusher.begin(mark)

    def flushed(self) -> int:
        return self._flusher.flushed()

    def flush(self) -> None:
        """Make everything written so far durable, and wait for that. Raises OSError."""
        _translated(lambda: self._db.flush(True))
        self._fit_manifest()

    def size_bytes(self) -> int:
        return self._compactions.table_bytes() + self.blob_bytes().total

    def memtable_bytes(self) -> int:
        return self._compactions.memtable_bytes()

    def saved_table_bytes(self) -> int:
        return self._compactions.saved_table_bytes()

    def blob_bytes(self) -> BlobBytes:
        return self._compactions.blob_bytes()

    def mean_key_bytes(self) -> int:
        return self._compactions.mean_key_bytes()

    def uncompressed_blob_bytes(self) -> BlobBytes:
        return self._compactions.uncompressed_blob_bytes()

    def rewriting_bytes(self) -> int:
        """The disk space of the data files that are not part of the store: unfinished ones, and replaced ones that are
        still in use."""
        return self._compactions.rewriting_bytes()

    def fit_compactions(self, free_bytes: int) -> None:
        """Adapt the compactions to the free space. Raises OSError.

        While a normal compaction might not fit, compactions are kept small (storage/engine/rocks_options.py). While not
        even small ones fit, automatic compactions are suspended, because they would only take the space of the flushes.
        Writes do not stall meanwhile, and the free space bounds the growth of level 0.
        """
        self._compactions.fit(free_bytes)

    def collect_garbage(self, data_bytes: int) -> bool:
        return self._compactions.collect_garbage(data_bytes)

    def is_settled(self) -> bool:
        if self._compactions.can_flush() and not self._compactions.have_failed:
            return True
        return self._is_idle and not self._compactions.are_running

    def begin_defragment(self) -> None:
        # After a compaction has run out of space, RocksDB refuses each one whose input exceeds the free space, until
        # the store is reopened.
        if self._compactions.have_failed and self._is_idle and self._compactions.can_flush():
            self._reopen()
        self._compactions.begin_defragment(compresses=self._compresses)

    def defragmented(self) -> bool:
        return self._compactions.defragmented()

    def check(self) -> int:
        """Check for background errors, and raise the size limit of MANIFEST if necessary, which reopens the store.
        Returns how many compactions have run out of space since the last call. Call this regularly.

        Raises the error of an automatic flush or compaction that has stopped the store, or that of the reopening.
        """
        failed = self._compactions.check()
        self._fit_manifest()
        return failed

    def _raise_if_stopped(self) -> None:
        """Raise the error that has stopped the store, if there is one, by making an empty write. The compaction thread
        calls this too, so it must not touch the cursors or the caches, which have no lock."""
        self._submit(Batch())

    def tables(self) -> list[str]:
        return [table["name"].removeprefix("/") for table in self._db.live_files()]

    def data_files(self) -> list[str]:
        """The names of the tables and blob files that hold the data of a view."""
        return self.tables() + [file.name for file in self._compactions.listing().files]

    def close(self) -> None:
        """Wait for a running flush, and close. RocksDB may flush the rest, but need not. Closing twice is harmless.
        Afterwards RocksDB does not touch the directory, and unfinished scans raise OSError. Raises OSError."""
        if not self._closed:
            self._closed = True
            self._flusher.close()
            cancelled = self._compactions.close()
            self._handles.release()
            try:
                self._db.close()
            except Exception as error:
                if not (cancelled and str(error).startswith("Shutdown in progress")):  # it refuses the last flush
                    raise translated(error) from error
            finally:
                if self._pinned is not None:
                    self._pinned.close()


def _translated[T](act: Callable[[], T]) -> T:
    """Call `act`, and raise a typed error in place of the bare Exception that rocksdict raises."""
    try:
        return act()
    except Exception as error:
        raise translated(error) from error


def _opened[T](path: Path, act: Callable[[], T]) -> T:
    """Call `act`, which opens the store at `path`, and raise typed errors. Damage outside a table is attributed to
    CURRENT or MANIFEST, because RocksDB does not always name these files."""
    try:
        return _translated(act)
    except StoreDamaged as damage:
        if damage.is_in_table:
            raise
        manifests = " or ".join(sorted(file.name for file in path.glob("MANIFEST-*"))) or "MANIFEST"
        raise StoreDamaged(f"{damage} ({path}/CURRENT or {manifests})") from damage


class _Flusher:
    """A thread that runs one flush at a time. The next flush is for the newest waiting mark."""

    def __init__(self, db: Rdict, on_flush: Callable[[float], None]) -> None:
        self._db = db
        self._on_flush = on_flush
        self._wake = threading.Condition()
        self._waiting: int | None = None
        self._flushed = 0
        self._failure: Exception | None = None
        self._closing = False
        self._running = False
        self._thread = threading.Thread(target=self._run, name="rocks-flush", daemon=True)
        self._thread.start()

    @property
    def idle(self) -> bool:
        """Whether no flush is waiting or running, and none has failed."""
        with self._wake:
            return self._waiting is None and not self._running

    def attach(self, db: Rdict) -> None:
        assert self.idle
        self._db = db

    def begin(self, mark: int) -> None:
        with self._wake:
            assert mark >= max(self._flushed, self._waiting or 0), (mark, self._flushed, self._waiting)
            self._waiting = mark
            self._wake.notify()

    def flushed(self) -> int:
        if self._failure is not None:
            raise translated(self._failure) from self._failure
        return self._flushed

    def close(self) -> None:
        with self._wake:
            self._closing = True
            self._wake.notify()
        self._thread.join()

    def _run(self) -> None:
        while True:
            with self._wake:
                while self._waiting is None and not self._closing:
                    self._wake.wait()
                if self._closing:
                    return
                mark = self._waiting
                self._waiting = None
                self._running = True
            began = time.perf_counter()
            try:
                self._db.flush(True)
            except Exception as failure:
                with self._wake:
                    self._failure = failure
                return
            with self._wake:
                assert mark is not None
                self._flushed = mark
                self._running = False
            self._on_flush(time.perf_counter() - began)
