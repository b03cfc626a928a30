"""The map between revisions and wall-clock times.

    w | level u8 | number u64 BE   -> first revision u64, time u64 (Unix milliseconds): a mark
    w | 2 | number u64 BE          -> the numbers in levels 0 and 1 of a mark at which time went back, u64 each

A mark says that the revisions from its first one up to that of the next mark were made soon after its time: within
STEP_MS in level 0 (*fine*), and within COARSE_STEP_MS in level 1 (*coarse*). storage.state.journal writes the marks
from the times in log entries, so all members have the same ones. Each level is a ring of its newest marks, so level 1
reaches further back. Compaction does not affect them.

When a wrong clock is corrected, time goes back. The marks ascend between such steps, so each run can be searched, and
kvorum._shared.time_marks chooses among the runs.

A *feature level* is unrelated to these levels: it is a version of the replicated behaviour, which is used only once all
members support it. Pure.
"""

from __future__ import annotations

import struct
from itertools import pairwise
from typing import Final, NamedTuple

from kvorum._shared.time_marks import BACK_MS, Cut, cut
from storage.engine.base import Batch, Engine

ROWS, ROWS_END = b"w", b"x"
STEP_MS: Final = 200
COARSE_STEP_MS: Final = 60_000
MARKS_MAX = (500_000, 200_000)
"""The number of marks in the ring of level 0 and of level 1. All members must use the same values, for the constants
below too."""
BACK_LEVEL: Final = 4
"""The feature level from which a backward step of the clock gets a mark."""
STEPS_BACK_MAX = 1000
"""The most backward steps of the clock that are remembered. The times before the oldest of them are unknown."""
BACK_COST_MS: Final = 60_000
BACK_CREDIT_MS: Final = 16 * BACK_COST_MS
"""The size of the token bucket that limits marks for backward steps, each of which costs BACK_COST_MS. After a burst of
16, one step a minute gets a mark, so that alternating clocks cannot flood the rings."""

_FINE: Final = 0
_COARSE: Final = 1
_BACK: Final = 2
_REVISION: Final = 0
_TIME: Final = 1
_KEY: Final = struct.Struct(">cBQ")
_MARK: Final = struct.Struct("<QQ")


class Rings(NamedTuple):
    """The state of the rings of time marks: how many marks each level has had, and the time of its newest."""

    fine_count: int = 0
    fine_ms: int = 0
    coarse_count: int = 0
    coarse_ms: int = 0
    back_count: int = 0
    back_paid_ms: int = 0
    """The time at which the token bucket that limits marks for backward steps of the clock is full again (see
    BACK_CREDIT_MS)."""


def is_due(rings: Rings, time_ms: int, level: int) -> bool:
    """Whether a change at `time_ms` needs a new mark. It does if STEP_MS has passed since the newest mark. It also does
    if the clock has gone back by at least BACK_MS, provided that the entry's feature level `level` and the rate limit
    (BACK_CREDIT_MS) allow such a mark."""
    if time_ms > rings.fine_ms - BACK_MS:
        return time_ms >= rings.fine_ms + STEP_MS
    debt = rings.back_paid_ms - time_ms  # a debt far above the credit stems from another clock, and is ignored
    return level >= BACK_LEVEL and not BACK_CREDIT_MS <= debt < 2 * BACK_CREDIT_MS


def add_mark(rings: Rings, batch: Batch, first_revision: int, time_ms: int) -> Rings:
    """Add a mark for the revisions from `first_revision` on to `batch`, and return the new state of the rings. Call it
    for the first mark, and whenever `is_due`."""
    mark = _MARK.pack(first_revision, time_ms)
    coarse_count = rings.coarse_count
    coarse_ms = rings.coarse_ms
    back_count = rings.back_count
    paid_ms = rings.back_paid_ms
    is_back = time_ms < rings.fine_ms
    _append(batch, _FINE, rings.fine_count, mark)
    if is_back:
        _append(batch, _BACK, back_count, _MARK.pack(rings.fine_count, coarse_count))
        back_count += 1
        # Charge the token bucket. It starts full again if its time has passed, or is implausibly far ahead.
        paid_ms = (paid_ms if 0 < paid_ms - time_ms < BACK_CREDIT_MS else time_ms) + BACK_COST_MS
    if is_back or not coarse_count or time_ms >= coarse_ms + COARSE_STEP_MS:
        _append(batch, _COARSE, coarse_count, mark)
        coarse_count = coarse_count + 1
        coarse_ms = time_ms
    return Rings(rings.fine_count + 1, time_ms, coarse_count, coarse_ms, back_count, paid_ms)


def _ring_size(level: int) -> int:
    return STEPS_BACK_MAX if level == _BACK else MARKS_MAX[level]


def _append(batch: Batch, level: int, number: int, row: bytes) -> None:
    batch.put(_KEY.pack(ROWS, level, number), row)
    if number >= _ring_size(level):
        batch.delete(_KEY.pack(ROWS, level, number - _ring_size(level)))


class Times:
    """Converts between revisions and times, using the marks of one commit.
    The object is invalid after the next commit."""

    def __init__(self, engine: Engine, rings: Rings) -> None:
        self._engine = engine
        self._counts = (rings.fine_count, rings.coarse_count, rings.back_count)
        self._read: dict[tuple[int, int], tuple[int, int]] = {}

    def time_of(self, revision: int) -> int:
        """The time of an existing revision, or 0 if it is unknown."""
        for level in (_FINE, _COARSE):
            oldest = self._oldest(level)
            end = self._search(level, oldest, self._counts[level], _REVISION, revision)
            if end > oldest:
                return self._mark(level, end - 1)[_TIME]
        return 0

    def revision_at(self, time_ms: int, newest: int, now_ms: int) -> Cut[int]:
        """Find the last revision that was made at or before `time_ms`. The result has that revision or, if the marks
        cannot single one out, the range in which it lies; 0 if it is unknown. With correct clocks, the revision
        includes no write that was made STEP_MS or more after that time. `newest` is the store's revision, and `now_ms`
        the current time."""
        if not self._counts[_FINE]:
            return Cut(0, 0, False)
        fine = self._samples(_FINE, self._counts[_FINE], time_ms)
        # For `cut`, each mark becomes (the last revision before it, its time).
        marks: list[tuple[int, int]] = []
        if self._oldest(_FINE):
            # The fine ring has dropped its oldest marks, so coarse ones cover the revisions before it.
            first_fine, fine_ms = fine[0]
            end = self._search(_COARSE, self._oldest(_COARSE), self._counts[_COARSE], _REVISION, first_fine - 1)
            for first, began in self._samples(_COARSE, end, time_ms):  # its revisions can be a whole step later
                ended = began + COARSE_STEP_MS
                marks += [(first - 1, began), (first - 1, fine_ms if began <= fine_ms < ended else ended)]
        marks += [(first - 1, began) for first, began in fine]
        # The revision before the oldest mark is unknown.
        marks[0] = (0, marks[0][1])
        # The present is the last mark. A time that is less than BACK_MS ahead of this clock does not count as future.
        marks.append((newest, time_ms + 1 if now_ms <= time_ms < now_ms + BACK_MS else now_ms))
        return cut(marks, newest, time_ms)

    def _samples(self, level: int, end: int, time_ms: int) -> list[tuple[int, int]]:
        """The marks that a search for `time_ms` needs, among those before number `end`: the first and the last of each
        ascending run, and the two around that time."""
        # Each backward step of the clock starts a run. If steps have been forgotten, so are the marks before the oldest
        # remembered one.
        steps = [self._mark(_BACK, number) for number in range(self._oldest(_BACK), self._counts[_BACK])]
        starts = [step[_FINE] if level == _FINE else step[_COARSE] for step in steps]
        oldest = max(self._oldest(level), starts[0] if self._oldest(_BACK) else 0)
        if oldest >= end:
            return []
        numbers: set[int] = set()
        for low, high in pairwise([oldest, *[start for start in starts if oldest < start < end], end]):
            numbers.update((low, high - 1))
            if self._mark(level, low)[_TIME] <= time_ms < self._mark(level, high - 1)[_TIME]:
                later = self._search(level, low, high, _TIME, time_ms)
                numbers.update((later - 1, later))
        return [self._mark(level, number) for number in sorted(numbers)]

    def _oldest(self, level: int) -> int:
        return max(self._counts[level] - _ring_size(level), 0)

    def _search(self, level: int, low: int, high: int, column: int, bound: int) -> int:
        """The number of the first mark in [low, high) whose revision or time, as `column` selects, exceeds `bound`.
        `high` if there is none."""
        while low < high:
            middle = (low + high) // 2
            first, time_ms = self._mark(level, middle)
            if (time_ms if column == _TIME else first) <= bound:
                low = middle + 1
            else:
                high = middle
        return low

    def _mark(self, level: int, number: int) -> tuple[int, int]:
        if (level, number) not in self._read:
            row = self._engine.get(_KEY.pack(ROWS, level, number))
            assert row is not None, "a time mark is missing"
            first, time_ms = _MARK.unpack(row)
            self._read[level, number] = (first, time_ms)
        return self._read[level, number]
