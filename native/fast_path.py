"""Applies the fast-path records of a batch in C (native/src/fast_path/fast_path.h)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from native import offsets
from native._fast_path import ffi, lib
from native.key_cache import KeyCache
from native.scanner import Scanner

ENDS: Final[int] = lib.FAST_ENDS
PUT: Final[int] = lib.FAST_PUT
SUCCESS: Final[int] = lib.FAST_SUCCESS
KEY_BYTES: Final[int] = lib.FAST_KEY_BYTES
UNLIMITED: Final = 1 << 60
ROWS_BYTES, CHANGES_MAX, RECORDS_MAX = 256 << 10, 1024, 4096
"""The limits for one call: bytes of rows, changes and records."""
_POSITIONS: Final = 4096
_LAST_END: Final = offsets.EVENT_END - ENDS
"""The negative index in `ends` of the end of the last change's rows."""
_keys: Final = lib.fast_path_keys
_apply: Final = lib.fast_path_apply
_unpack: Final = ffi.unpack


@dataclass(init=False, slots=True, unsafe_hash=True)
class FastPathResult:
    """Records that were applied, and what they changed."""

    outcomes: bytes
    """One byte per record: PUT for a put; for a transaction, SUCCESS or another value if a comparison failed."""
    revisions: int
    """The number of revisions that the records have created."""
    next: int
    """The index of the next record in the scanner's array."""
    rows: bytes
    ends: list[int]
    """ENDS integers per change, which native.offsets names: the ends of its parts in `rows`, its revision and its
    age."""
    cost: int
    """The total cost of the records (storage.mvcc.limits)."""
    put_bytes: int
    """The total size of the keys and values of all puts."""

    def __init__(
        self, outcomes: bytes, revisions: int, next: int, rows: bytes, ends: list[int], cost: int, put_bytes: int
    ) -> None:
        self.outcomes, self.revisions, self.next, self.rows = outcomes, revisions, next, rows
        self.ends, self.cost, self.put_bytes = ends, cost, put_bytes


class FastPath:
    """Scans one batch at a time, applies its fast-path records, and owns the buffers for both. Not thread-safe."""

    def __init__(self, cache: KeyCache) -> None:
        self._cache = cache.table
        self.scanner = Scanner()
        self._rows = ffi.new("uint8_t[]", ROWS_BYTES)
        self._ends = ffi.new("uint32_t[]", ENDS * CHANGES_MAX)
        self._outcomes = ffi.new("uint8_t[]", RECORDS_MAX)
        buffers = self._rows, ROWS_BYTES, self._ends, CHANGES_MAX, self._outcomes, RECORDS_MAX
        self._buffers = ffi.new("struct fast_path_room *", buffers)
        self._done = ffi.new("struct fast_path_done *")
        self._positions = ffi.new("uint64_t[]", _POSITIONS)
        self._row_bytes, self._outcome_bytes = ffi.buffer(self._rows), ffi.buffer(self._outcomes)

    def keys(self, batch: bytes, *, changed: bool) -> list[bytes]:
        """The keys to look up before the scanned batch is applied. With `changed`, this includes all keys that it puts
        or deletes."""
        scanner = self.scanner
        positions = self._positions if scanner.count <= _POSITIONS else ffi.new("uint64_t[]", scanner.count)
        found: int = _keys(self._cache, changed, batch, scanner.out, scanner.count, positions)
        indexes: list[int] = _unpack(positions, found) if found else []
        return [batch[indexes[i] : indexes[i + 1]] for i in range(0, found, 2)]

    def apply(
        self,
        batch: bytes,
        at: int,
        main: int,
        values_hold: bytes = b"",
        budget: int = UNLIMITED,
        record_cost_max: int = UNLIMITED,
        until: int = UNLIMITED,
    ) -> FastPathResult | None:
        """Apply as many records of the scanned batch as one call can, starting at index `at`. Returns None if it
        applied none.

        Args:
          main: the revision of the first change.
          values_hold: the result of each value comparison in the first record.
          budget: stop after the record that brings the total cost to this value.
          record_cost_max: stop before a record that costs more.
          until: stop before the record at this index.
        """
        scanner, done, ends = self.scanner, self._done, self._ends
        numbers, count, held = scanner.out, min(scanner.count, until), len(values_hold)
        _apply(
            self._cache,
            batch,
            numbers,
            at,
            count,
            main,
            values_hold,
            held,
            budget,
            record_cost_max,
            self._buffers,
            done,
        )
        records, changes = done.records, done.changes
        if not records:
            return None
        found = _unpack(ends, ENDS * changes) if changes else []
        rows = self._row_bytes[: found[_LAST_END]] if changes else b""
        return FastPathResult(
            self._outcome_bytes[:records], done.revisions, done.next, rows, found, done.cost, done.put_bytes
        )

    def txn_operations(self) -> tuple[int, int, int, int]:
        """Ranges, puts, deletes and store transactions (storage/state/operations.py) in the last `apply`'s
        transactions."""
        done = self._done
        return done.ranges, done.puts, done.deletes, done.txns
