"""Removes what is not needed to restore any moment of the retention period.

    ── S1 ──────── S2 ─────────┬─────── S3 ──────▶ time
       removed   ◀─┘ the base  └ the cutoff

A history's *base* is its newest snapshot from before the cutoff whose file has just been read and found intact. Only
objects before a base are removed, and a whole history only if it ended before the cutoff and a newer one has a base.
The cutoff is counted from the newest time in the archive, or from the local time if that is earlier, so one clock that
runs ahead removes nothing, and neither does a pause of the backups.

Why kills, wrong clocks and other writers are harmless: every removal is justified by a later, intact snapshot, and that
one is removed only for a still later one. So the newest intact snapshot and all segments after it stay. Manifests go
first, so that a half-removed chain is not listed. A history's head goes last, so that the next run finishes the work.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

from kvorum.backup import layout
from kvorum.backup.archive import Archive, Index
from kvorum.backup.layout import DamagedPiece, History, Position, Snapshot

UPLOAD_SECONDS = 3600.0
"""A snapshot file without a manifest stays for this long, because its writer may be about to add one."""


class Plan(NamedTuple):
    bases: dict[History, Snapshot]
    kept: set[History]
    """The histories that reach into the retention period."""
    generation: int
    """The newest one with a base."""

    def removes(self, history: History, position: Position) -> bool:
        """Whether an object that ends at `position` is obsolete."""
        if history.generation < self.generation and history not in self.kept:
            return True
        return history in self.bases and position < self.bases[history].point.position

    def removes_snapshot(self, snapshot: Snapshot) -> bool:
        """The snapshots of an idle cluster have the same position, so the time and then the name decide."""
        base = self.bases.get(snapshot.history, snapshot)
        older = (snapshot.point, snapshot.name) < (base.point, base.name)
        return older or self.removes(snapshot.history, snapshot.point.position)


def plan(index: Index, seconds: float, now: float, is_intact: Callable[[Snapshot], bool]) -> Plan:
    """Decide what to remove."""
    ends = {history: head.end.time for history, head in index.heads.items()}
    for snapshot in index.snapshots:
        ends[snapshot.history] = max(ends.get(snapshot.history, 0.0), snapshot.point.time)
    cutoff = min(now, max(ends.values(), default=0.0)) - seconds
    kept = {history for history, end in ends.items() if end > cutoff}
    bases: dict[History, Snapshot] = {}
    for snapshot in reversed(index.snapshots):
        if snapshot.history not in bases and snapshot.point.time <= cutoff and is_intact(snapshot):
            bases[snapshot.history] = snapshot
    return Plan(bases, kept, max((history.generation for history in bases), default=0))


class Retention:
    def __init__(self, archive: Archive, seconds: float) -> None:
        self._archive, self._store, self._seconds = archive, archive.store, seconds
        self._applied: Plan | None = None

    def run(self, now: float, on_damage: Callable[[DamagedPiece], None]) -> int:
        """Returns the number of objects that were removed."""

        def is_intact(snapshot: Snapshot) -> bool:
            try:
                self._archive.check_snapshot(snapshot)
            except DamagedPiece as damage:
                on_damage(damage)
                return False
            return True

        index = self._archive.index()
        unchecked = plan(index, self._seconds, now, lambda _: True)
        if self._applied == unchecked:  # spares the download of the bases
            return 0
        removed = 0
        for name in self._obsolete(index, plan(index, self._seconds, now, is_intact), now):
            self._store.delete(name)
            removed += 1
        self._applied = unchecked
        return removed

    def _obsolete(self, index: Index, plan: Plan, now: float) -> Iterator[str]:
        if not plan.bases:
            return
        complete = {name: snapshot for snapshot in index.snapshots for name in (snapshot.manifest, snapshot.name)}
        for stored in sorted(self._store.list(layout.SNAPSHOTS), key=lambda stored: not stored.name.endswith(".json")):
            if stored.name in complete:
                if plan.removes_snapshot(complete[stored.name]):
                    yield stored.name
            elif now - stored.modified > UPLOAD_SECONDS:
                named = layout.parse_snapshot_name(stored.name)
                if named and plan.removes(*named):
                    yield stored.name
        for stored in self._store.list(layout.CHANGES):
            if segment := layout.parse_segment_name(stored.name):
                if plan.removes(segment.history, segment.end.position):
                    yield stored.name
                elif segment.history >= max(plan.bases):
                    break
        for stored in self._store.list(layout.HASHES):
            hashed = layout.parse_hash_name(stored.name)
            if hashed and plan.removes(hashed[0], Position(hashed[1] + 1)):
                yield stored.name
        for stored in self._store.list(layout.HEADS):
            history = layout.parse_head_name(stored.name)
            if history and history.generation < plan.generation and history not in plan.kept:
                yield stored.name
