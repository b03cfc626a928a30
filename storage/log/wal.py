"""The write-ahead log (WAL): one member's Raft log and hard state on disk.

                                append()                    release()
                                   |                            |
                                   v                            v
     index        [ extents: segment and offset, four bytes for each entry  ]      <- read()
     segments     [ 7 |........] [ 8 |.........] [ 9 |....            ]  [ spare ]  [ spare ]
                                                      ^ durable()  ^ handed over

The C writer (native/src/wal/wal.h) writes and syncs in its own thread. This module validates appended entries, indexes
their positions, and reads them back. Only `open`, `read` and `close` wait for the disk.

A *segment* is one file of the log, and a *spare* a preallocated file that will become one. To *release* entries is to
discard the oldest ones, once the store has their effects.

- The order on disk is the order of the calls. What survives a crash is a prefix, never less than `durable()` has
  reported. Within one call the hard state comes first: entries of a term never survive without the term.
- An append at or below the last index replaces the tail. A cut record precedes the new entries, so every prefix of the
  records is a valid log. A segment never depends on an older one, because its header repeats the hard state, and the
  index and term where it begins. That is why whole segments can be released.
- The log records which segments are released before any file is removed, so a missing file can be distinguished from a
  released one.
- A failed write or sync is final: every later call raises WalFailed. The process must end, since the only way to
  find out what the disk holds is to read it again. That includes a lack of space on a copy-on-write file system,
  where overwriting a segment needs new blocks. If only a new segment lacks space, NoSpace is raised before any part of
  the call is accepted, and later calls may succeed.

native/segments.py and docs/internals/formats.md define damage, how it differs from the effects of a crash, and what
can't be detected.
"""

from __future__ import annotations

import errno
import fcntl
import os
from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn

from kvorum._shared import filesystem
from native import segments
from native._wal import ffi, lib
from native.segments import Damaged, dump, verify
from storage.failpoint import hit
from storage.log.entry import HEAD, Entry, HardState
from storage.log.positions import Extent, Positions
from storage.log.wal_errors import NoSpace, Released, WalFailed
from storage.sizes.disk import POSTPONED_SPARE_BYTES, SEGMENT_BYTES
from storage.sizes.measuring import disk_sizes

__all__ = ["Damaged", "NoSpace", "Recovered", "Released", "WalFailed", "WalStats", "WriteAheadLog", "dump", "verify"]

TEST_VARIABLE = "TEST_KVORUM_SEGMENT_BYTES"
"""The environment variable with which tests set a smaller size for a node's segments and its reserve file.

The largest entry and the thresholds of a full disk assume SEGMENT_BYTES, so their tests leave the variable empty."""
ENTRY_OVERHEAD_BYTES = 56
"""The most bytes that are written for an entry besides its data. An entry is never split over two segments."""
_ROWS = 64
_BYTES: Final = ffi.typeof("uint8_t[]")
_DATA_AT: Final[int] = lib.WAL_RECORD_BYTES + HEAD.size
_from_buffer: Final = ffi.from_buffer
_append: Final = lib.wal_append
_clear: Final = lib.wal_clear
_durable: Final = lib.wal_durable
_failed: Final = lib.wal_failed
_free_bytes: Final = lib.wal_room


def node_segment_bytes() -> int:
    """The size of a node's segments: SEGMENT_BYTES, unless TEST_VARIABLE is set.
    Raises ValueError if that is invalid."""
    text = os.environ.get(TEST_VARIABLE, "")
    if not text:
        return SEGMENT_BYTES
    is_in_range = text.isdecimal() and lib.WAL_SEGMENT_BYTES_MIN <= int(text) <= SEGMENT_BYTES
    if not is_in_range or int(text) % 8:
        raise ValueError(f"{TEST_VARIABLE}={text}: expected a multiple of 8 from 4096 to {SEGMENT_BYTES}")
    return int(text)


class Recovered(NamedTuple):
    """The state recovered when the WAL was opened.

    `prev` is (index, term) of the entry before the first retained one, (0, 0) in a new log. `terms` has (first index,
    term) for each term among the retained entries, ascending. Without retained entries, `terms` is empty and
    `last_index` is prev's index.
    """

    hard_state: HardState
    prev: tuple[int, int]
    terms: list[tuple[int, int]]
    last_index: int


class WalStats(NamedTuple):
    """Counters since the WAL was opened. `sync_buckets[i]` counts the group syncs that took from 2**(i-1) to 2**i
    microseconds (the last bucket also has all longer ones); `sync_seconds` is their total time.
    Writes are counted likewise."""

    appends: int
    groups: int
    syncs: int
    bytes: int
    segments: int
    prepared: int
    recycled: int
    removed: int
    sync_seconds: float
    sync_buckets: list[int]
    write_seconds: float
    write_buckets: list[int]


class WriteAheadLog:
    """An open WAL, for one thread of one process. Create it with `open`.

    `append` and `restore` return a *position*, which counts the calls that have appended something. A call's data is on
    disk once `durable()` has reached its position. Positions and the sequence numbers of segments never decrease.
    `fileno()` is for a poller: it is readable when `durable()` has advanced or the WAL has failed.
    """

    def __init__(
        self,
        directory: Path,
        lock: int,
        writer: Any,
        positions: Positions,
        log_id: int,
        oldest: int,
        segment_bytes: int,
    ) -> None:
        self._directory = directory
        self._lock = lock
        self._writer = writer
        self._positions = positions
        self._log_id = log_id
        self._segment_bytes = segment_bytes
        self._scaled_down = False  # see TEST_VARIABLE
        self._oldest = oldest  # segments below it have been released
        self.newest = 0
        """The sequence number of the segment with the last appended entry; 0 if none was appended since opening."""
        self._files: dict[int, int] = {}  # sequence -> descriptor, of segments that were read from
        self._undurable: deque[tuple[int, int]] = deque()  # (position, first index) not known to be durable
        self._hard = ffi.new("struct wal_hard *")
        self._rows = ffi.new("struct wal_entry[]", _ROWS)
        self._rows_max = _ROWS
        self._stats = ffi.new("struct wal_stats *")
        self._position = ffi.new("uint64_t *")
        self._record = ffi.new("struct wal_record *")

    @classmethod
    def open(
        cls,
        directory: Path,
        *,
        cluster_id: int,
        member_id: int,
        segment_bytes: int | None = None,
        prev: tuple[int, int] = (0, 0),
        log_id: int | None = None,
    ) -> tuple[WriteAheadLog, Recovered]:
        """Read the log in `directory` and open it for appending, or create one if there is none.

        All that is reported as recovered is durable when this returns. A torn tail is cut.

        Args:
          cluster_id, member_id: the ids that every segment must have.
          segment_bytes: size of segments made from now on, a multiple of 8 from 4 KiB to 1 GiB. An entry and its
            overhead must fit into one. The default is `node_segment_bytes()`.
          prev: (index, term) of the entry after which a new log begins. It counts as committed, because the restored
            store contains its effects.
          log_id: the id of a new log. The default is a random one.
        Raises:
          Damaged: what is on disk is not what was written there, or is another member's. Nothing was changed.
          NoSpace: there is no space for a first segment, or to repair the end of the last one.
          WalFailed: the disk refused a write or sync.
          OSError: the directory is held by another process (EWOULDBLOCK) or can't be read.
        """
        is_default = segment_bytes is None
        segment_bytes = node_segment_bytes() if segment_bytes is None else segment_bytes
        if not (lib.WAL_SEGMENT_BYTES_MIN <= segment_bytes <= lib.WAL_SEGMENT_BYTES_MAX) or segment_bytes % 8:
            raise ValueError(f"segment_bytes {segment_bytes}: a multiple of 8 from 4 KiB to 1 GiB")
        directory.mkdir(0o700, parents=True, exist_ok=True)
        lock = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            _acquire_lock(lock, directory)
            wal, recovered = cls._open_locked(directory, lock, cluster_id, member_id, segment_bytes, prev, log_id)
            wal._scaled_down = is_default and segment_bytes < SEGMENT_BYTES
            return wal, recovered
        except BaseException:
            os.close(lock)
            raise

    @classmethod
    def _open_locked(
        cls,
        directory: Path,
        lock: int,
        cluster_id: int,
        member_id: int,
        segment_bytes: int,
        prev: tuple[int, int],
        log_id: int | None,
    ) -> tuple[WriteAheadLog, Recovered]:
        """Do the work of `open`, once the directory is locked by the descriptor `lock`.

        It reads and indexes the segments, starts the C writer where the newest one ends or on a new log, and removes
        the segments that were released before a crash.
        """
        names = segments.listing(directory)
        last, positions = _load(directory, (cluster_id, member_id), prev)
        spares = _usable_spares(directory, names.spares, segment_bytes)
        # The writer's settings, and where it continues. native/src/wal/wal.h explains the fields.
        start = ffi.new("struct wal_start *")
        start.cluster_id = cluster_id
        start.member_id = member_id
        start.capacity = segment_bytes
        disk = disk_sizes(directory)
        start.reserve = disk.reserve_bytes
        start.postpone_until = POSTPONED_SPARE_BYTES if disk.is_small else 0
        start.log_id = int.from_bytes(os.urandom(8), "little") if log_id is None else log_id
        start.next_spare = names.spares[-1] + 1 if names.spares else 1
        hard = HardState()
        if last is None:
            sync_names_above(directory)
            start.last_index, start.last_term = prev
            hard = HardState(term=prev[1], commit=prev[0])
        else:
            header = last.header
            hard = HardState(*last.hard)
            start.log_id = header.log_id
            start.sequence = header.sequence
            start.last_capacity = header.capacity
            start.end = last.end
            start.dirty = last.dirty
            start.base = last.base
            start.chain = last.chain
            start.oldest = last.oldest
            start.last_index, start.last_term = last.last
        start.hard.term, start.hard.vote, start.hard.commit = hard
        error = ffi.new("int *")
        with (  # keeps the memory until the call has ended
            ffi.new("uint64_t[]", spares) as numbers,
            _from_buffer(_BYTES, last.unconfirmed if last else b"") as unconfirmed,
        ):
            start.unconfirmed = unconfirmed
            start.spares = numbers
            start.spare_count = len(spares)
            writer = lib.wal_open(lock, start, error)
        if writer == ffi.NULL:
            error_class = NoSpace if error[0] in (errno.ENOSPC, errno.EDQUOT) else WalFailed
            raise error_class(error[0], os.strerror(error[0]), str(directory))
        try:
            _remove_leftovers(directory, names.segments, start.oldest)
        except OSError:
            lib.wal_close(writer)
            raise
        oldest = last.oldest if last else 1
        wal = cls(directory, lock, writer, positions, start.log_id, oldest, segment_bytes)
        return wal, Recovered(hard, positions.prev, positions.terms, positions.last_index)

    def append(self, hard_state: HardState | None, entries: Sequence[Entry]) -> int:
        """Append the hard state, if given, then the entries, as one piece. Returns the position to wait for.

        Data is copied. Entries must be consecutive, their terms not decreasing, the first index at most last + 1; an
        index at or below the last one replaces the log from there on. With nothing to append it returns the last
        position. Blocks only if the segment and the next one are full before a third is prepared.

        Raises:
          NoSpace: the disk is full. Nothing was accepted; a later call may succeed.
          WalFailed: a write or sync has failed.
          ValueError: the entries are not consecutive, begin below the first kept one, or don't fit into a segment.
        """
        hit("journalBeforeAppend")
        writer = self._open_writer()
        positions = self._positions
        count = len(entries)
        if count > self._rows_max:
            self._rows = ffi.new("struct wal_entry[]", count)
            self._rows_max = count
        rows = self._rows
        prev_term = 0
        if count:
            first = entries[0].index
            if not positions.prev[0] < first <= positions.last_index + 1:
                raise ValueError(f"entry {first} is not in {positions.prev[0] + 1}..{positions.last_index + 1}")
            prev_term = positions.term(first - 1)
            for row_number, entry in enumerate(entries):
                rows[row_number] = (
                    entry.term,
                    entry.index,
                    _from_buffer(_BYTES, entry.data),
                    len(entry.data),
                    entry.kind,
                )
        hard = ffi.NULL
        if hard_state is not None:
            hard = self._hard
            hard[0] = hard_state
        error = _append(writer, hard, prev_term, rows, count, self._position)
        if error:
            self._raise_error(error)
        position: int = self._position[0]
        if count:
            # The writer has accepted the entries, and has put each one's segment and offset into its row. Index them.
            if first <= positions.last_index:
                positions.cut(first - 1, prev_term)
            for row_number, entry in enumerate(entries):
                row = rows[row_number]
                offset: int = row.offset
                # A record is padded to a multiple of 8 bytes.
                end = (offset + _DATA_AT + len(entry.data) + 7) & ~7
                positions.add(entry.index, entry.term, row.sequence, offset, end)
            self.newest = row.sequence
            self._undurable.append((position, first))
        hit("journalAfterAppend")
        return position

    def durable(self) -> int:
        """The newest position up to which everything is on disk. The call also resets `fileno()`, so that it is no
        longer readable. Raises WalFailed."""
        writer = self._open_writer()
        _clear(writer)
        if _failed(writer):
            self._raise_error(0)
        position: int = _durable(writer)
        self._drop_durable(position)
        return position

    def _drop_durable(self, position: int) -> None:
        while self._undurable and self._undurable[0][0] <= position:
            self._undurable.popleft()

    def fileno(self) -> int:
        """A file descriptor that becomes readable when `durable()` has advanced. Only poll it: `durable()` reads it."""
        fd: int = lib.wal_fileno(self._open_writer())
        return fd

    def read(self, first: int, last: int, max_bytes: int) -> list[Entry]:
        """Entries from `first` on: at least one, none above `last`, stopping before the data passes `max_bytes`.

        Returns only durable entries, so there may be fewer. Verifies checksums. It reads from the page cache or the
        disk, so keep `max_bytes` small.

        Raises:
          Released: `first` is before the first kept entry, or not durable (yet).
          Damaged: the bytes read differ from those that were written.
        """
        writer = self._open_writer()
        self._drop_durable(_durable(writer))
        # The minimum, because a later append can have replaced the log from a lower index.
        first_undurable = min((index for _, index in self._undurable), default=self._positions.last_index + 1)
        stable = first_undurable - 1
        if not self._positions.prev[0] < first <= stable:
            raise Released(first)
        entries: list[Entry] = []
        index = first
        last = min(last, stable)
        bytes_left = max_bytes
        while index <= last and (bytes_left > 0 or not entries):
            batch = self._read_some(self._positions.find(index), index, last, bytes_left, need_one=not entries)
            if not batch:
                break
            entries += batch
            index += len(batch)
            bytes_left -= sum(len(entry.data) for entry in batch)
        return entries

    def _read_some(self, extent: Extent, first: int, last: int, max_bytes: int, *, need_one: bool) -> list[Entry]:
        """Read entries of one extent with a single file read of a little more than `max_bytes`. With `need_one`, the
        first entry is returned even if it is larger."""
        offsets = extent.offsets
        first_slot = first - extent.first
        start = offsets[first_slot]
        count = min(last, extent.last) - first + 1
        end_slot = bisect_right(offsets, start + max_bytes + ENTRY_OVERHEAD_BYTES, first_slot + 1, first_slot + count)
        end = offsets[end_slot] if end_slot < len(offsets) else extent.end
        content = self._read_bytes(extent.sequence, start, end - start)
        entries: list[Entry] = []
        for offset in offsets[first_slot:end_slot]:
            entry = self._decode(content, offset - start, extent.sequence, offset, first + len(entries))
            max_bytes -= len(entry.data)
            if max_bytes < 0 and (entries or not need_one):
                break
            entries.append(entry)
        return entries

    def _decode(self, content: bytes, start: int, sequence: int, offset: int, index: int) -> Entry:
        """Decode entry `index` from the record at `start` in `content`. `sequence` and `offset` are the record's place
        on disk, on which its checksum depends. Raises Damaged if it is invalid, or is not that entry."""
        verdict = lib.wal_record_read(
            _from_buffer(content) + start, len(content) - start, self._log_id, sequence, offset, self._record
        )
        if verdict == lib.WAL_RECORD_OK and self._record.type == lib.WAL_ENTRY:
            term, stored_index, length, kind = HEAD.unpack_from(content, start + lib.WAL_RECORD_BYTES)
            if stored_index == index:
                return Entry(term, index, kind, content[start + _DATA_AT : start + _DATA_AT + length])
        path = self._directory / segments.segment_name(sequence)
        raise Damaged(path, offset, f"entry {index} can no longer be read, though it was written here")

    def _read_bytes(self, sequence: int, offset: int, size: int) -> bytes:
        path = self._directory / segments.segment_name(sequence)
        fd = self._files.get(sequence)
        if fd is None:
            fd = self._files[sequence] = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        content = os.pread(fd, size, offset)
        while len(content) < size:
            more = os.pread(fd, size - len(content), offset + len(content))
            if not more:
                raise Damaged(path, offset + len(content), "the file is shorter than it was")
            content += more
        return content

    def restore(self, index: int, term: int) -> int:
        """Restart the log after entry `index` of term `term`. Returns the position to wait for.

        A snapshot has replaced the entries up to `index`, and any later ones were never committed.
        Raises like `append`.
        """
        hit("journalBeforeRestore")
        error = lib.wal_restore(self._open_writer(), index, term, self._position)
        if error:
            self._raise_error(error)
        self._positions = Positions((index, term))
        position: int = self._position[0]
        self.release(index)
        hit("journalAfterRestore")
        return position

    def excess(self, bytes_max: int) -> int:
        """The index up to which to release entries so that the segments fit into `bytes_max`; 0 if they already do.

        The newest segment always stays.
        """
        keep = max(1, bytes_max // self._segment_bytes)
        return self._positions.last_before(lib.wal_newest(self._open_writer()) + 1 - keep)

    def release(self, index: int) -> None:
        """Release the entries up to `index`: segments that hold no later entry are recycled as spares, or removed.

        That happens in the background, for whole segments, and never for the newest one, so entries at or below `index`
        may stay readable. The caller must have made the effect of these entries durable elsewhere. Raises WalFailed.
        """
        writer = self._open_writer()
        positions = self._positions
        needed = positions.needed_from(index)
        if needed is None:
            # No entry is above `index`, so only the newest segment stays.
            needed = lib.wal_newest(writer)
        if needed <= self._oldest:
            return
        hit("journalBeforeRelease")
        error = lib.wal_release(writer, needed)
        if error:
            self._raise_error(error)
        self._oldest = needed
        positions.forget_before(needed)
        for sequence in [sequence for sequence in self._files if sequence < needed]:
            os.close(self._files.pop(sequence))
        hit("journalAfterRelease")

    @property
    def log_id(self) -> int:
        """A random id that distinguishes this log from any other, even of the same member. It is durable since the log
        was created."""
        return self._log_id

    @property
    def first_index(self) -> int:
        """The index of the oldest retained entry; the last index + 1 if there is none."""
        return self._positions.prev[0] + 1

    @property
    def last_index(self) -> int:
        """The index of the newest appended entry."""
        return self._positions.last_index

    def free_bytes(self) -> int:
        """Bytes that can be appended even if the disk is full, the records' overheads included.

        That is the space left in the current segment, or in a spare if that is more. Their sum is not guaranteed, since
        an entry is not split. Raises WalFailed: a caller that mistook a failed log for a full one would append nothing
        to it, and never learn of the failure.
        """
        writer = self._open_writer()
        free_bytes: int = _free_bytes(writer)
        if not free_bytes and _failed(writer):
            self._raise_error(0)
        if self._scaled_down:  # TEST_VARIABLE has shrunk the segments, which must not look like a full disk
            return SEGMENT_BYTES  # `append` waits for as many new segments as it needs
        return free_bytes

    def stats(self) -> WalStats:
        raw = self._stats
        lib.wal_stats(self._open_writer(), raw)
        return WalStats(
            raw.appends,
            raw.groups,
            raw.syncs,
            raw.bytes,
            raw.segments,
            raw.prepared,
            raw.recycled,
            raw.removed,
            raw.sync_nanoseconds / 1e9,
            list(raw.sync_buckets),
            raw.write_nanoseconds / 1e9,
            list(raw.write_buckets),
        )

    def wait_idle(self) -> None:
        """Wait until the writer has finished all work, preparing and recycling included. For tests and tools.

        Raises WalFailed."""
        if lib.wal_wait_idle(self._open_writer()):
            self._raise_error(0)

    def close(self) -> None:
        """Write and sync everything that was appended, and unlock the directory. A second call does nothing.

        Raises WalFailed if not everything became durable. The WAL is closed in any case.
        """
        if self._writer is None:
            return
        writer = self._writer
        self._writer = None
        failed = lib.wal_close(writer)
        for fd in self._files.values():
            os.close(fd)
        self._files.clear()
        os.close(self._lock)
        if failed:
            raise WalFailed(failed, os.strerror(failed), str(self._directory))

    def _open_writer(self) -> Any:
        if self._writer is None:
            raise ValueError("the WAL is closed")
        return self._writer

    def _raise_error(self, error: int) -> NoReturn:
        """Raise the exception for an errno of the writer."""
        failed = _failed(self._writer)
        if failed:
            raise WalFailed(failed, os.strerror(failed), str(self._directory))
        if error in (errno.ENOSPC, errno.EDQUOT):
            raise NoSpace(error, os.strerror(error), str(self._directory))
        if error == errno.ENOMEM:
            raise MemoryError
        if error == errno.EMSGSIZE:
            raise ValueError("an entry does not fit into a segment")
        raise ValueError("the entries do not follow each other: an index is not consecutive, or a term decreases")


def _load(directory: Path, ids: tuple[int, int], prev: tuple[int, int]) -> tuple[segments.Segment | None, Positions]:
    """Read all segments, and return the newest one and the index of the entries' positions.

    Without segments, the newest is None, and the log begins after the entry `prev`. `ids` are the cluster id and the
    member id that the segments must have. Raises Damaged at the first fault.
    """
    last: segments.Segment | None = None
    positions = Positions(prev)
    for segment in segments.walk(directory, ids):
        if isinstance(segment, Damaged):
            raise segment
        if last is None:
            positions = Positions(segment.header.prev)
        # A run is consecutive entries of one term. It replaces all that was written earlier from its first index on.
        for run in segment.runs:
            prev_index = run.first - 1
            if run.after_snapshot:
                positions = Positions((prev_index, run.prev_term))
            if prev_index >= positions.prev[0] and positions.term(prev_index) != run.prev_term:
                raise Damaged(
                    segment.path, 0, f"it records term {run.prev_term} for entry {prev_index}, which has another term"
                )
            if prev_index < positions.last_index:
                positions.cut(prev_index, run.prev_term)
            if run.offsets:
                positions.add_many(run.first, run.term, segment.header.sequence, run.offsets, segment.end)
        last = segment
    return last, positions


def sync_names_above(directory: Path) -> None:
    """Make the directory's name durable, and the names of the directories above it, which may be new, too.

    It stops at the mount point: nothing above is new, and a read-only root file system may refuse fsync. It also stops,
    without an error, at the first directory that this user may not open.
    """
    above = directory.resolve()
    while not os.path.ismount(above):
        above = above.parent
        try:
            filesystem.sync_dir(above)
        except PermissionError:
            return  # not this user's directory, so kvorum has not created it


def _acquire_lock(fd: int, directory: Path) -> None:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        raise BlockingIOError(error.errno, "the log is in use by another process", str(directory)) from None


def _usable_spares(directory: Path, numbers: list[int], segment_bytes: int) -> list[int]:
    """The numbers of the spare files that have the right size and all blocks allocated. It removes the others."""
    usable: list[int] = []
    for number in numbers:
        path = directory / segments.spare_name(number)
        stat = path.stat()
        is_allocated = stat.st_size == segment_bytes and stat.st_blocks * 512 >= segment_bytes
        if is_allocated and len(usable) < lib.WAL_SPARES_MAX:
            usable.append(number)
        else:
            path.unlink()
    return usable


def _remove_leftovers(directory: Path, sequences: list[int], oldest: int) -> None:
    """Remove segments that the log has released, and whose recycling a crash has interrupted.

    Call it only after wal_open. Before that, the release may have been read from the page cache alone, and a power loss
    would leave a log that needs the removed files.
    """
    for sequence in sequences:
        if sequence < oldest:
            (directory / segments.segment_name(sequence)).unlink()
