"""Finds where a time falls in a sequence of changes whose timestamps can be wrong, for the store and for backups.

A *mark* is a place, such as a revision, and the time of the changes from there to the next mark. A *crossing* is a pair
of neighbouring marks between which the time rises past the wanted time T. With correct clocks the marks ascend, and
there is one crossing. If a clock was wrong, there can be several:

    marks   10   86411   13   19        T = 16
              ▲             ▲           the crossings (10, 86411) and (13, 19)

The narrowest crossing is taken if it explains all others. That means that its interval lies inside theirs, and that
each of them is the jump to or from an *excursion*: a run of wrong marks, like 86411, without which the marks would
ascend there. Otherwise the same period was recorded twice, and the result is the range from the first crossing to the
last. The result is also a range if a step back of the clock casts doubt on a mark next to the crossing, because the
changes of that mark can be on either side of T. Pure.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

BACK_MS: Final = 1000
"""The smallest decrease from one mark to the next that is taken as proof of a wrong clock.

A smaller decrease is a delay between members, and is treated as if both marks had the same time.
"""
ERROR_FACTOR: Final = 10
"""The assumed bound on a clock's error, as a multiple of the decrease that it has caused in the marks.

The decrease understates the error, because the real time that passed between the two marks offsets a part of it.
"""


@dataclass(frozen=True)
class Cut[Place]:
    """The place of a time in a sequence of changes.

    The changes before `first` were made at or before the time, and those from `last` on after it. If the two differ,
    the marks cannot tell for the changes between them.
    """

    first: Place
    last: Place
    overruled: bool
    """Whether the marks cross the time elsewhere too, and those crossings were dismissed as a wrong clock's."""


def cut[Place](marks: Iterable[tuple[Place, int]], end: Place, time_ms: int) -> Cut[Place]:
    """Find where the changes after `time_ms` begin: at the place of a mark, or at `end`.

    `marks` are (place, time in ms), in the order of the changes. The last one should have the place `end` and the time
    at which the sequence was complete. The caller may thin out an ascending run of marks: only its first and last marks
    and the two around `time_ms` matter.
    """
    kept = _turning_points(marks, time_ms)
    # An infinite time at each end ensures that there is at least one crossing.
    places = [end, *(place for place, _ in kept), end]
    times = [-math.inf, *(time for _, time in kept), math.inf]
    # The indexes at which the marks pass `time_ms`: upwards (the crossings), and downwards between two crossings.
    ups = [at for at in range(1, len(times)) if times[at - 1] <= time_ms < times[at]]
    downs = [at for at in range(1, len(times)) if times[at] <= time_ms < times[at - 1]]
    best = min(ups, key=lambda at: times[at] - times[at - 1])
    before, after = times[best - 1], times[best]
    # The narrowest crossing wins only if it explains every other one as a wrong clock's excursion.
    first = best
    last = best
    for number, rival in enumerate(ups):
        if rival == best:
            continue
        low, high = times[rival - 1], times[rival]
        # The rival is an excursion if the marks still ascend without the run between it and the nearest step down on
        # the side of `best`.
        is_excursion = low <= times[downs[number]] if rival < best else times[downs[number - 1] - 1] <= high
        if not (is_excursion and low <= before and after <= high and (low, high) != (before, after)):
            first, last = ups[0], ups[-1]

    is_decided = first == last
    # A mark is suspect if the marks step back between it and the crossing. Widen the result to include it if its
    # assumed error (ERROR_FACTOR) could put it on the other side of `time_ms`.
    before, after = min(times[at - 1] for at in ups if first <= at <= last), times[last]
    for at in range(1, first - 1):
        if times[at] <= time_ms < times[at] + ERROR_FACTOR * (times[at] - before):
            first = at + 1
    for at in range(len(times) - 2, last, -1):
        if times[at] > time_ms > times[at] - ERROR_FACTOR * (after - times[at]):
            last = at
    return Cut(places[first], places[last], is_decided and len(ups) > 1)


def _turning_points[Place](marks: Iterable[tuple[Place, int]], time_ms: int) -> list[tuple[Place, int]]:
    """Reduce `marks` to those that cut() needs.

    These are the first, the last, and the two on either side of each crossing of `time_ms` and of each decrease by
    BACK_MS or more. A smaller decrease is ignored: that mark gets the time of the one before it.
    """
    kept: list[tuple[Place, int]] = []
    is_needed = True  # whether the newest kept mark stays, whatever follows
    for place, time in marks:
        is_turn = True
        if kept:
            previous = kept[-1][1]
            # A small decrease is a delay between members, not a wrong clock.
            if previous - BACK_MS < time < previous:
                time = previous
            is_turn = time < previous or previous <= time_ms < time
        if not is_turn and not is_needed:
            kept.pop()
        kept.append((place, time))
        is_needed = is_turn
    return kept
