"""Finds the place of a time in a sequence of changes whose time marks can be wrong. The store and the archive share it.

A mark is a place, such as a revision, and the time of the changes from there to the next mark. With correct clocks the
marks ascend and pass a time T once. If a clock was wrong, they can pass it several times:

    marks   10   86411   13   19        T = 16
              ▲             ▲           the crossings (10, 86411) and (13, 19)

The narrowest crossing is taken if it explains all others: its bracket lies inside theirs, and each of them is the jump
to or from an excursion without which the marks would ascend there. Otherwise the same period was recorded twice, and
the result is the range from the first crossing to the last. The result is also a range if a mark next to the crossing
is itself contradicted, because its changes can be on either side of T. Pure.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

BACK_MS: Final = 1000
"""The smallest step back in the marks that shows a wrong clock. A smaller one is a delay between members, and counts as
time standing still."""
ERROR_FACTOR: Final = 10
"""The assumed bound on a clock's error, as a multiple of the step back that it has caused. The step shows only the
error less the idle time around it."""

Place = TypeVar("Place")


@dataclass(frozen=True)
class Cut(Generic[Place]):
    """The place of a time in a sequence of changes.

    The changes before `first` were made at or before the time, and those from `last` on after it. If the two differ,
    the marks cannot tell for the changes between them.
    """

    first: Place
    last: Place
    overruled: bool
    """Whether marks elsewhere contradict this result, and were taken for those of a wrong clock."""


def cut(marks: Iterable[tuple[Place, int]], end: Place, time_ms: int) -> Cut[Place]:
    """Where the changes after `time_ms` begin: at the place of a mark, or at `end`.

    `marks` are in the order of the changes. They should end with the time at which the sequence was complete, at the
    place `end`. Of an ascending run, only the first and last marks and the two around `time_ms` matter.
    """
    kept = _turning_points(marks, time_ms)
    places = [end, *(place for place, _ in kept), end]
    times = [-math.inf, *(time for _, time in kept), math.inf]
    # The crossings: indexes at which the marks pass `time_ms`, upwards and downwards.
    ups = [at for at in range(1, len(times)) if times[at - 1] <= time_ms < times[at]]
    downs = [at for at in range(1, len(times)) if times[at] <= time_ms < times[at - 1]]  # one between two ups
    best = min(ups, key=lambda at: times[at] - times[at - 1])
    before, after = times[best - 1], times[best]
    # The narrowest crossing wins only if it explains every other one as a wrong clock's excursion.
    first = best
    last = best
    for number, rival in enumerate(ups):
        if rival == best:
            continue
        low, high = times[rival - 1], times[rival]
        is_excursion = low <= times[downs[number]] if rival < best else times[downs[number - 1] - 1] <= high
        if not (is_excursion and low <= before and after <= high and (low, high) != (before, after)):
            first, last = ups[0], ups[-1]

    is_decided = first == last
    # Widen the result over the marks that a later step back contradicts: they may be on either side of `time_ms`.
    before, after = min(times[at - 1] for at in ups if first <= at <= last), times[last]
    for at in range(1, first - 1):
        if times[at] <= time_ms < times[at] + ERROR_FACTOR * (times[at] - before):
            first = at + 1
    for at in range(len(times) - 2, last, -1):
        if times[at] > time_ms > times[at] - ERROR_FACTOR * (after - times[at]):
            last = at
    return Cut(places[first], places[last], is_decided and len(ups) > 1)


def _turning_points(marks: Iterable[tuple[Place, int]], time_ms: int) -> list[tuple[Place, int]]:
    """The marks on both sides of each step back and of each crossing, and the first and the last."""
    kept: list[tuple[Place, int]] = []
    is_needed = True  # whether the newest kept mark stays, whatever follows
    for place, time in marks:
        is_turn = True
        if kept:
            previous = kept[-1][1]
            if previous - BACK_MS < time < previous:
                time = previous
            is_turn = time < previous or previous <= time_ms < time
        if not is_turn and not is_needed:
            kept.pop()
        kept.append((place, time))
        is_needed = is_turn
    return kept
