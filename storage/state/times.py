"""The map between revisions and wall-clock times.

    w | level u8 | number u64 BE   -> first revision u64, time u64 (Unix milliseconds): a mark

A mark says that the revisions from its first one up to that of the next mark were made within one step from its time.
storage.state.journal writes the marks from the times in log entries, so all members have the same ones. Each level is a
ring of its newest marks: level 0 is precise, and level 1 reaches further back. Compaction does not affect them. Pure.
"""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from storage.engine.base import Batch, Engine

ROWS, ROWS_END = b"w", b"x"
STEP_MS: Final = 200
COARSE_STEP_MS: Final = 60_000
MARKS_MAX = (500_000, 200_000)
"""The size of each level's ring. All members must use the same values."""

_FINE: Final = 0
_COARSE: Final = 1
_REVISION: Final = 0
_TIME: Final = 1
_KEY: Final = struct.Struct(">cBQ")
_MARK: Final = struct.Struct("<QQ")


class Rings(NamedTuple):
    """How many marks each level has had, and the time of its newest."""

    fine_count: int = 0
    fine_ms: int = 0
    coarse_count: int = 0
    coarse_ms: int = 0


def add_mark(rings: Rings, batch: Batch, first_revision: int, time_ms: int) -> Rings:
    """Write a mark that is at least STEP_MS after the newest one."""
    mark = _MARK.pack(first_revision, time_ms)
    _append(batch, _FINE, rings.fine_count, mark)
    if rings.coarse_count and time_ms < rings.coarse_ms + COARSE_STEP_MS:
        return Rings(rings.fine_count + 1, time_ms, rings.coarse_count, rings.coarse_ms)
    _append(batch, _COARSE, rings.coarse_count, mark)
    return Rings(rings.fine_count + 1, time_ms, rings.coarse_count + 1, time_ms)


def _append(batch: Batch, level: int, number: int, mark: bytes) -> None:
    batch.put(_KEY.pack(ROWS, level, number), mark)
    if number >= MARKS_MAX[level]:
        batch.delete(_KEY.pack(ROWS, level, number - MARKS_MAX[level]))


class Times:
    """Lookups in the marks of one commit. The object is invalid after the next commit."""

    def __init__(self, engine: Engine, rings: Rings) -> None:
        self._engine, self._counts = engine, (rings.fine_count, rings.coarse_count)
        self._read: dict[tuple[int, int], tuple[int, int]] = {}

    def time_of(self, revision: int) -> int:
        """The time of an existing revision, or 0 if it is unknown."""
        for level in (_FINE, _COARSE):
            number = self._last(level, _REVISION, revision)
            if number >= 0:
                return self._mark(level, number)[_TIME]
        return 0

    def revision_at(self, time_ms: int, newest: int) -> int:
        """The last revision at or before this time, or 0 if it is unknown. It has no write that was made STEP_MS or
        more after that time. `newest` is the store's revision."""
        level, number = _FINE, self._last(_FINE, _TIME, time_ms)
        if number < 0:
            level, number = _COARSE, self._last(_COARSE, _TIME, time_ms)
            if number < 0:
                return 0
            first, began = self._mark(level, number)
            if time_ms < began + COARSE_STEP_MS:  # the mark's revisions can be later
                return first - 1
        return newest if number + 1 == self._counts[level] else self._mark(level, number + 1)[_REVISION] - 1

    def _last(self, level: int, column: int, bound: int) -> int:
        """The number of the level's last mark whose revision or time is at most `bound`, or -1."""
        high = self._counts[level]
        low = oldest = max(high - MARKS_MAX[level], 0)
        while low < high:
            middle = (low + high) // 2
            first, time_ms = self._mark(level, middle)
            if (time_ms if column == _TIME else first) <= bound:
                low = middle + 1
            else:
                high = middle
        return low - 1 if low > oldest else -1

    def _mark(self, level: int, number: int) -> tuple[int, int]:
        if (level, number) not in self._read:
            row = self._engine.get(_KEY.pack(ROWS, level, number))
            assert row is not None, "a time mark is missing"
            first, time_ms = _MARK.unpack(row)
            self._read[level, number] = (first, time_ms)
        return self._read[level, number]
