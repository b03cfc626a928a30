"""Finds histories that were written side by side, such as those of production and of a restore drill.

    history 1   ├──────────────┤  ├ 3 ──────▶      3 follows 1 and 2
    history 2         ├──┤                         1 and 2 conflict

A *history* is the life of one cluster between two restores. A new history normally replaces the older ones. If an older
one went on after the newer one had begun, there were two clusters, and only the operator knows which one counts. The
conflict ends when retention has removed either side of it.

Two sources are compared, so that one wrong clock hides nothing: the clusters' times, and the times at which the
storage received the objects. Copying an archive renews the latter in any order, so they count only while one of the
two clusters' clocks confirms them. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import combinations
from typing import NamedTuple

from kvorum._shared.backup import layout
from kvorum._shared.backup.layout import History, Index, Segment

STORAGE_RESOLUTION_SECONDS = 1.0
AGREEMENT_SECONDS = 30.0
"""How far the storage's clock and a cluster's may differ and still agree. If an object's time of storage is this close
to the cluster's time in it, the time of storage is trusted: no later copy has renewed it."""


class Conflict(NamedTuple):
    """Two histories that were written side by side: `older` went on after `newer` had begun."""

    older: History
    newer: History


class _Sign(NamedTuple):
    """Evidence that a cluster was running, with its time by the cluster's clock and by the storage's."""

    time: float
    stored: float | None

    @property
    def is_confirmed(self) -> bool:
        return self.stored is not None and abs(self.stored - self.time) <= AGREEMENT_SECONDS

    def follows(self, other: _Sign) -> bool:
        """Whether this sign is later than `other`, by the clusters' clocks or by the storage's. The storage's clock
        counts only if it agrees with the cluster's for one of the two signs."""
        if self.time > other.time:
            return True
        if self.stored is None or other.stored is None or not (self.is_confirmed or other.is_confirmed):
            return False
        return self.stored > other.stored + STORAGE_RESOLUTION_SECONDS


def find(index: Index, ends: Iterable[Segment] = ()) -> list[Conflict]:
    """The conflicts between the archive's histories, oldest first.

    Two histories conflict if they have the same generation, the number that orders an archive's histories. They also
    conflict if the older one's last sign of life follows the newer one's first. The signs are snapshots, heads (the
    records of how far a history reaches), and `ends`, the last stored batches of changes. `ends` reveal a conflict even
    if a head is missing or could not be replaced.
    """
    first: dict[History, _Sign] = {}
    last: dict[History, list[_Sign]] = {}
    for snapshot in index.snapshots:
        sign = _Sign(snapshot.point.time, index.stored.get(snapshot.manifest))
        first.setdefault(snapshot.history, sign)
        last[snapshot.history] = [sign]
    for history, head in index.heads.items():
        sign = _Sign(head.end.time, index.stored.get(layout.head_name(history)))
        first.setdefault(history, sign)
        last.setdefault(history, []).append(sign)
    for segment in ends:
        last[segment.history].append(_Sign(segment.end.time, segment.stored))
    return [
        Conflict(older, newer)
        for older, newer in combinations(sorted(first), 2)
        if older.generation == newer.generation or any(sign.follows(first[newer]) for sign in last[older])
    ]


def histories(index: Index) -> set[History]:
    """The histories that are part of a conflict."""
    return {history for conflict in find(index) for history in conflict}
