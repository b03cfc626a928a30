"""Chooses the snapshots of a history whose segments must be listed for one target. Pure.

    S1 ──── S2 ──── S3 ──── S4 ──── S5 ──── S6 ────▶
                    ├─ R ───┤               ├──────▶     a revision
            ├───────── T ───────────┤       ├──────▶     a time

A *history* is the life of one cluster between two restores. Its *segments* are the stored batches of its changes, and a
*target* is the revision or time that the user wants to read.

What follows the newest snapshot is always listed: it shows the history's highest revision, and its conflicts.

A clock that was set back shows a time twice. So a time needs more than the one *interval* between two snapshots that
contains it. It also needs those that are no further from it than the median length of an interval. That margin grows
for an interval that has lasted longer by the storage's clock than by the cluster's. If the snapshots' times go back,
all intervals are needed. A wrong time in any other interval is contradicted by the snapshots on both sides.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from itertools import pairwise

from kvorum._shared.backup.layout import Position, Snapshot
from kvorum._shared.backup.targets import Target, Unavailable
from kvorum._shared.time_marks import ERROR_FACTOR


class Undecided(Unavailable):
    """The result depends on segments that were not listed."""


def runs(snapshots: Sequence[Snapshot], stored: Mapping[str, float], target: Target) -> list[range]:
    """The ranges of snapshots whose segments must be listed, as indexes into one history's `snapshots`, oldest first.

    For each range, the caller lists the segments from its first snapshot up to the snapshot after its last. `stored`
    maps the name of each snapshot's manifest to the time at which the storage received it.
    """
    count = len(snapshots)
    wanted = range(0)
    if target.allows(snapshots[0].history):
        if target.revision is not None:
            wanted = _for_revision(snapshots, target.revision, target.log_index)
        elif target.time is not None:
            wanted = _for_time(snapshots, stored, target.time)
    # The newest snapshot is always included. If the wanted range reaches or touches it, one range covers both.
    if wanted and wanted.stop >= count - 1:
        return [range(wanted.start, count)]
    return [run for run in (wanted, range(count - 1, count)) if run]


def _for_revision(snapshots: Sequence[Snapshot], revision: int, log_index: int | None) -> range:
    """The indexes of the snapshots from which `revision` may be read: normally only the newest at or before it.

    A snapshot of that very revision can be later than `log_index`. The range then begins at the newest snapshot that is
    not.
    """
    stop = sum(each.point.revision <= revision for each in snapshots)
    if log_index is None:
        return range(max(stop - 1, 0), stop)
    earlier = sum(each.point.position <= Position(revision, 0, log_index) for each in snapshots)
    return range(max(earlier - 1, 0), stop)


def _for_time(snapshots: Sequence[Snapshot], stored: Mapping[str, float], time: float) -> range:
    """The indexes of the snapshots whose following segments can contain `time` (see the module's docstring)."""
    intervals = list(pairwise(snapshots))
    lengths = [end.point.time - start.point.time for start, end in intervals]
    if min(lengths, default=0) < 0:
        return range(len(snapshots))
    usual = statistics.median_high(lengths or [0.0])
    near = []
    for number, (start, end) in enumerate(intervals):
        # The seconds by which the cluster's clock may have been set back in this interval, judged by the storage's.
        set_back = max(stored[end.manifest] - stored[start.manifest] - lengths[number], 0)
        margin = usual + ERROR_FACTOR * set_back
        if start.point.time - margin <= time <= end.point.time + margin:
            near.append(number)
    return range(near[0], near[-1] + 1) if near else range(0)
