"""Applies the plain puts of a batch in C (native/src/fast_path/fast_path.h).

A *batch* is a sequence of encoded requests, its *records*. A *plain put* has a key and a value, and no lease or option.
Applying one updates the key cache and encodes the rows that the caller then writes to the store.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from native import offsets
from native._fast_path import ffi, lib
from native.key_cache import KeyCache
from native.scanner import Scanner

ENDS: Final[int] = lib.FAST_ENDS
KEY_BYTES: Final[int] = lib.FAST_KEY_BYTES
UNLIMITED: Final = 1 << 60
ROWS_BYTES = 256 << 10
"""The most bytes of rows that one call into C produces."""
PUTS_MAX = 1024
"""The most puts that one call into C applies."""
_POSITIONS: Final = 4096
_LAST_END: Final = offsets.EVENT_END - ENDS
"""The index, counted from the end of `ends`, of the offset at which the last put's rows end."""
_keys: Final = lib.fast_path_keys
_apply: Final = lib.fast_path_apply
_unpack: Final = ffi.unpack


@dataclass(init=False, slots=True, unsafe_hash=True)
class FastPathResult:
    """The result of applying `puts` consecutive plain puts, each at its own revision. `rows` has their rows."""

    puts: int
    rows: bytes
    ends: list[int]
    """ENDS integers for each put, which native.offsets names: where its row keys and its event end in `rows`, and the
    number of revisions since the key's previous change."""
    cost: int
    """The total cost of these puts: a number of bytes by which storage.mvcc.limits bounds the work of one log entry."""
    put_bytes: int
    """The total size of the keys and values."""

    def __init__(self, puts: int, rows: bytes, ends: list[int], cost: int, put_bytes: int) -> None:
        self.puts = puts
        self.rows = rows
        self.ends = ends
        self.cost = cost
        self.put_bytes = put_bytes


class FastPath:
    """Scans one batch at a time, applies its plain puts, and owns the buffers for both. Not thread-safe."""

    def __init__(self, cache: KeyCache) -> None:
        self._cache = cache.table
        self.scanner = Scanner()
        self._rows = ffi.new("uint8_t[]", ROWS_BYTES)
        self._ends = ffi.new("uint32_t[]", ENDS * PUTS_MAX)
        self._buffers = ffi.new("struct fast_path_room *", (self._rows, ROWS_BYTES, self._ends, PUTS_MAX))
        self._done = ffi.new("struct fast_path_done *")
        self._positions = ffi.new("uint64_t[]", _POSITIONS)
        self._row_bytes = ffi.buffer(self._rows)

    def keys(self, batch: bytes, *, changed: bool) -> list[bytes]:
        """The keys to look up before the scanned batch's plain puts are applied: those that are not cached, or with
        `changed` all of them."""
        scanner = self.scanner
        positions = self._positions if scanner.count <= _POSITIONS else ffi.new("uint64_t[]", scanner.count)
        found: int = _keys(self._cache, changed, batch, scanner.out, scanner.count, positions)
        # C returns two offsets into the batch for each key: where it begins, and where it ends.
        indexes: list[int] = _unpack(positions, found) if found else []
        return [batch[indexes[i] : indexes[i + 1]] for i in range(0, found, 2)]

    def apply(self, batch: bytes, at: int, until: int, main: int, budget: int = UNLIMITED) -> FastPathResult | None:
        """Apply as many records of the scanned batch as one call can, from index `at` up to `until`. Returns None if it
        applied none.

        Args:
          main: the revision of the first put.
          budget: stop after the put that brings the total cost to this value.
        """
        scanner = self.scanner
        done = self._done
        _apply(self._cache, batch, scanner.out, at, min(scanner.count, until), main, budget, self._buffers, done)
        puts: int = done.puts
        if not puts:
            return None
        ends: list[int] = _unpack(self._ends, ENDS * puts)
        return FastPathResult(puts, self._row_bytes[: ends[_LAST_END]], ends, done.cost, done.put_bytes)
