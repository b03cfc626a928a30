"""Reads what is readable in a damaged store, without changing it.

    store/ ──symbolic links to the data files, and the intact part of MANIFEST──▶ a temporary directory ──▶ RocksDB

Without its paranoid checks, RocksDB opens a store whose tables are missing or truncated, and fails only the reads that
need them. No damaged table is left out of a read, because older versions of its rows would reappear. So each row that
is returned has passed its checksum, and is the newest version. For any other part of a range, a scan returns a Hole.

A lookup can succeed inside a hole, because a newer table has the row or the damaged table's filter excludes it.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Collection, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from rocksdict import AccessType, Rdict

from kvorum._shared.filesystem import exists
from storage.engine import manifest, rocks_tables
from storage.engine.copies import data_files
from storage.engine.cursors import Pairs
from storage.engine.rocks_errors import StoreDamaged
from storage.engine.rocks_handles import Handles
from storage.engine.rocks_options import store_options

SEARCH_BYTES_MAX = 1024
"""How many leading bytes of the keys the search for the end of a hole considers. With longer keys, the reported hole
can be wider than the damage."""
REASONS_MAX = 20

_MANIFEST = "MANIFEST-000001"
_TABLE_LINE = re.compile(r"^ (\d+):\d+\[\d+ \.\. (\d+)\]", re.M)
_NOT_DAMAGE = re.compile(r"Permission denied|Too many open files|Cannot allocate memory|No space left|quota exceeded")


class Hole(NamedTuple):
    """An unreadable range [start, end). Any of its rows may be missing from a scan."""

    start: bytes
    end: bytes


class Table(NamedTuple):
    level: int
    number: int


class DamagedStore:
    """Reads the damaged store in `path`, which no process may write meanwhile. Values are returned as they are
    stored, so references to large values (storage.engine.references) are not resolved.

    Args:
      scratch: an existing directory for temporary files.
      without: tables to leave out. Unless they are the first few of `newest_tables`, the rows can be stale.
    Raises StoreDamaged if no version of the store can be opened. Any method raises OSError for other failures.
    """

    def __init__(self, path: Path, scratch: Path, without: Collection[Table] = ()) -> None:
        self._path = path
        self._scratch = scratch
        self._without = without
        self.reasons: list[str] = []
        """The texts of RocksDB's first distinct errors, at most REASONS_MAX."""
        with ExitStack() as undo:
            self._links = Path(tempfile.mkdtemp(dir=scratch))
            undo.callback(shutil.rmtree, self._links)
            for file in data_files(path):
                (self._links / file.name).symlink_to(file.absolute())
            (self._links / "CURRENT").write_text(f"{_MANIFEST}\n")
            self._db = self._open()
            undo.pop_all()
        self._handles = Handles(self._db)
        self.tables = [Table(table["level"], int(Path(table["name"]).stem)) for table in self._db.live_files()]

    def _open(self) -> Rdict:
        """Open the store read-only with the first MANIFEST that works: its intact records, followed by the removal of
        the tables that are to be left out. Raises StoreDamaged if none works."""
        options = store_options()
        options.create_if_missing(False)
        options.set_paranoid_checks(False)
        options.set_skip_stats_update_on_db_open(True)
        failures = []
        removals = [manifest.removal(*table) for table in self._without]
        for path in _manifests(self._path):
            records = [manifest.preamble(), *manifest.intact_records(path.read_bytes()), *removals]
            (self._links / _MANIFEST).write_bytes(manifest.encode(records))
            try:
                return Rdict(str(self._links), options, {"default": options}, AccessType.read_only(False))
            except Exception as error:
                failures.append(f"{path} is unusable: {self._damage(error)}")
        raise StoreDamaged("; ".join(failures) or f"{self._path} has no MANIFEST")

    def _damage(self, error: Exception) -> StoreDamaged:
        """Record an error of RocksDB, and return it as StoreDamaged. Raises OSError if the store's files
        are not its cause."""
        text = str(error).replace(str(self._links), str(self._path))
        if _NOT_DAMAGE.search(text):
            raise OSError(text) from error
        if text not in self.reasons and len(self.reasons) < REASONS_MAX:
            self.reasons.append(text)
        return StoreDamaged(text)

    def newest_tables(self) -> list[Table]:
        """The tables of level 0, newest first. Each holds whole batches that follow those of all older tables, so the
        store without the first few is the store as it was earlier."""
        listed = _TABLE_LINE.findall(self._db.property_value("rocksdb.sstables") or "")
        sequence = {int(number): int(last) for number, last in listed}
        return sorted((table for table in self.tables if not table.level), key=lambda table: -sequence[table.number])

    def has_later_files(self) -> bool:
        """Whether the directory has a table that is newer than the opened version of the store, as it does if MANIFEST
        is truncated."""
        newest = max((table.number for table in (*self.tables, *self._without)), default=0)
        return any(file.stem.isdecimal() and int(file.stem) > newest for file in self._path.glob("*.sst"))

    def without_damaged_tables(self) -> DamagedStore:
        """Open the store again without its damaged tables, so that scans continue where this one has holes. Its rows
        can be stale, so only its keys are of use."""
        damaged = [table for table in self.tables if not self._is_intact(table)]
        return DamagedStore(self._path, self._scratch, [*self._without, *damaged])

    def _is_intact(self, table: Table) -> bool:
        path = self._links / f"{table.number:06d}.sst"
        try:
            with open(path, "rb") as file:
                rocks_tables.verify(path, file.fileno())
        except OSError as error:
            if _NOT_DAMAGE.search(str(error)):
                raise
            return False
        return True

    def get(self, key: bytes) -> bytes | None:
        """The value of a row, or None. Raises StoreDamaged if damage hides the row, or whether it exists."""
        try:
            value: bytes | None = self._db.get(key)
        except Exception as error:
            raise self._damage(error) from error
        return value

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes] | Hole]:
        """The rows and holes of [start, end), in order."""
        while start < end:
            handle = self._handles.cursor(start, end)
            try:
                for key, value in Pairs(handle.cursor, handle, None):
                    start = key + b"\0"
                    yield key, value
                return
            except OSError as error:
                self._damage(error)
            hole = Hole(start, self._end_of_hole(start, end))
            yield hole
            start = hole.end

    def _end_of_hole(self, start: bytes, end: bytes) -> bytes:
        """Find where the unreadable range that begins at `start` ends: a key at which a scan can begin, or `end` if
        there is none.

        A seek fails for every key up to the last one of a damaged block. So keys are treated as numbers, and seeks are
        tried in an exponential and then a binary search.
        """
        width = min(len(start) + 32, SEARCH_BYTES_MAX)
        low, limit = (int.from_bytes(key[:width].ljust(width, b"\0"), "big") for key in (start, end))

        def is_readable(number: int) -> bool:
            try:
                self._handles.cursor(number.to_bytes(width, "big"), end).cursor.check()
            except OSError as error:
                self._damage(error)
                return False
            return True

        # `low` is always unreadable. Advance it in steps that grow 256-fold, and then bisect the last step.
        step = 1
        while low + step < limit and not is_readable(low + step):
            low = low + step
            step = step << 8
        high = min(low + step, limit)
        while high - low > 1:
            middle = (low + high) // 2
            low, high = (low, middle) if is_readable(middle) else (middle, high)
        return end if high >= limit else high.to_bytes(width, "big")

    def close(self) -> None:
        self._handles.release()
        self._db.close()
        shutil.rmtree(self._links)


def _manifests(store: Path) -> list[Path]:
    """The store's MANIFEST files: the one that CURRENT names, and then the others, newest first. A crash in a rollover
    leaves two, of which the newer can be incomplete."""
    current = manifest.current(store) if exists(store / "CURRENT") else ""
    return sorted(store.glob("MANIFEST-*"), key=lambda path: (path.name == current, len(path.name), path.name))[::-1]
