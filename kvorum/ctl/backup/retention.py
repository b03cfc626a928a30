"""Removes what is not needed to restore any moment of the retention period.

    ── S1 ──────── S2 ─────────┬─────── S3 ──────▶ time
       removed   ◀─┘ the base  └ the start of the period

A *history* is the life of one cluster between two restores. It is stored as snapshot files, a *manifest* for each of
them, *segments* (batches of changes), and a *head* that the agent rewrites every few seconds to record how far the
segments reach. Where a store refuses to replace objects, each head is a new object, a *dated head*. `own` is always the
history that the calling agent writes. A *chain* is a snapshot with the segments that follow it without a gap. The
*store* is the directory or bucket that holds these objects.

An agent shortens only the history that it writes. The *base* is that history's newest snapshot from before the period
whose file has been read and found intact, and only objects before it are removed. Given a base, another history is
removed as a whole once nothing was written to it for the period, whatever its number. The exception is an earlier
history that went on after this one began: this one may be a drill, and that one production's.

Something is old only if three clocks agree: the cluster's, the store's and this machine's. The first two are read from
the history's newest object, so a pause of the backups removes nothing. A snapshot that seems older than one before it
has a wrong time, and is no base.

Why kills, wrong clocks and other writers are harmless: every removal is justified by a later, intact snapshot, and that
one is removed only for a still later one. So the newest intact snapshot and all segments after it stay. Manifests go
first, so that a half-removed chain is not listed. A history's head goes last, so that the next run finishes the work.

A refused deletion does not stop the others, and never makes the archive look damaged: a manifest that stays keeps its
file, and either its segments or a mark that they have ended.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from kvorum._shared.backup import layout
from kvorum._shared.backup.archive import Archive, Index
from kvorum._shared.backup.layout import DamagedPiece, History, Point, Position, Snapshot
from kvorum._shared.backup.objects import Store, StoredObject, StoreError, StoreUnavailable
from kvorum.ctl.backup.writer import DATED_HEAD_SECONDS, HEAD_SECONDS, Writer

UPLOAD_SECONDS = 3600.0
"""How long a snapshot file without a manifest is kept, because its writer may be about to add one."""
MISSED_HEADS = 3
"""How many intervals between heads must pass without a write before a history counts as ended, however short the
retention period is."""
REFUSALS_MAX = 100
"""The number of refused deletions in a row after which the remaining objects of a kind are left to the next run."""


class SteadyClock:
    """A wall clock that advances at most twice as fast as the monotonic clock.

    If the system's time jumps ahead, this clock follows only gradually, so a briefly wrong time expires no backups.
    """

    def __init__(self, wall: Callable[[], float], monotonic: Callable[[], float]) -> None:
        self._wall = wall
        self._monotonic = monotonic
        self._time = wall()
        self._read_at = monotonic()

    def now(self) -> float:
        before = self._read_at
        self._read_at = self._monotonic()
        wall = self._wall()
        self._time = max(self._time, min(wall, self._time + 2 * (self._read_at - before)))
        return min(wall, self._time)


class Stamp(NamedTuple):
    """When an object was written, by the clocks of the store (0 if it has none) and of the cluster."""

    store: float
    cluster: float


class Plan(NamedTuple):
    bases: list[Snapshot]
    """The own history's snapshots with a plausible time before the period, oldest first. The newest intact one becomes
    the base."""
    ended: set[History]
    """The other histories that were not written during the period."""


def last_writes(archive: Archive, index: Index, heads: list[StoredObject], own: History) -> dict[History, Stamp]:
    """When each history was last written, judged by its snapshots and heads. For histories other than `own`, the last
    segment counts too, because a head can be lost."""
    signs = [(each.history, Stamp(index.stored[each.manifest], each.point.time)) for each in index.snapshots]
    for stored in heads:
        if (history := layout.parse_head_name(stored.name)) is not None:
            time = index.heads[history].end.time if history in index.heads else 0.0
            signs.append((history, Stamp(stored.modified, time)))
    for history, position in {each.history: each.point.position for each in index.snapshots}.items():
        if history != own:
            for segment, _ in deque(archive.listed(history, position), maxlen=1):
                signs.append((history, Stamp(segment.stored or 0.0, segment.end.time)))
    # The last entry for a history wins, which is its latest stamp.
    return dict(sorted(signs))


def plan(
    index: Index, last: dict[History, Stamp], dated: set[History], own: History, seconds: float, now: float
) -> Plan:
    """Find the snapshots of `own` that are older than `seconds`, and the other histories that have ended.

    `last` is from last_writes(), and `dated` has the histories with dated heads.
    """
    stamps = {each: Stamp(index.stored[each.manifest], each.point.time) for each in index.snapshots}
    if own not in last:
        return Plan([], set())
    own_latest = last[own]

    def age_in_store(stamp: Stamp) -> float:
        return own_latest.store - stamp.store if stamp.store else math.inf

    bases = []
    youngest = math.inf
    for snapshot, stamp in stamps.items():
        # The age is the least that the three clocks show: the cluster's, the store's and this machine's.
        age = min(own_latest.cluster - stamp.cluster, age_in_store(stamp), now - min(stamp))
        # A snapshot that seems older than an earlier one, or lies in the future, has a wrong time.
        if snapshot.history == own and 0 <= age <= youngest:
            youngest = age
            bases += [snapshot] if age >= seconds else []
    ended = set()
    for history, stamp in last.items():
        silence = max(seconds, MISSED_HEADS * (DATED_HEAD_SECONDS if history in dated else HEAD_SECONDS))
        # Another cluster's clock can be far ahead of this one's. The store's clock then decides.
        is_recent = stamp.cluster > own_latest.cluster - silence and not (
            stamp.store and stamp.cluster > own_latest.cluster
        )
        if history != own and not is_recent and min(age_in_store(stamp), now - min(stamp)) >= silence:
            ended.add(history)
    return Plan(bases, ended)


class _Remover:
    """Deletes objects, and goes on after refusals."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.removed = 0
        self.refused = 0
        self.first_refusal = ""

    def remove(self, name: str) -> bool:
        try:
            self._store.delete(name)
        except StoreUnavailable:
            raise
        except StoreError as refusal:
            self.refused += 1
            self.first_refusal = self.first_refusal or str(refusal)
            return False
        self.removed += 1
        return True

    def remove_all(self, names: Iterable[str]) -> bool:
        """Delete the objects, and return whether all are gone. It gives up after REFUSALS_MAX refusals in a row."""
        refused = self.refused
        in_a_row = 0
        for name in names:
            in_a_row = 0 if self.remove(name) else in_a_row + 1
            if in_a_row >= REFUSALS_MAX:
                break
        return self.refused == refused

    def finish(self) -> int:
        """The number of objects that were removed. Raises StoreError if any deletion was refused."""
        if self.refused:
            counts = f"{self.refused} deletions were refused, and {self.removed} succeeded"
            raise StoreError(f"{counts}; the first: {self.first_refusal}")
        return self.removed


class Retention:
    """Removes the objects that are not needed to restore a moment of the last `seconds`.

    An earlier history that was still written after the agent's own began is normally kept, because it may be
    production's. With `adopt`, it expires like any other.
    """

    def __init__(self, archive: Archive, seconds: float, *, adopt: bool = False) -> None:
        self._archive = archive
        self._store = archive.store
        self.seconds = seconds
        self._adopt = adopt
        self._checked: tuple[object, Snapshot | None] = (None, None)

    def run(self, now: float, on_damage: Callable[[DamagedPiece], None], own: History | None = None) -> int:
        """Remove what has expired, and return the number of removed objects.
        `own` is the caller's history, by default the highest.

        Raises StoreError, in the case of refusals only after removing what it can.
        """
        index = self._archive.index()
        if not index.snapshots:
            return 0
        own = own or index.snapshots[-1].history
        files = list(self._store.list(layout.SNAPSHOTS))
        heads = list(self._store.list(layout.HEADS))
        last = last_writes(self._archive, index, heads, own)
        dated = {
            history
            for stored in heads
            if (history := layout.parse_head_name(stored.name)) and stored.name != layout.head_name(history)
        }
        bases, ended = plan(index, last, dated, own, self.seconds, now)
        ended -= self._rivals(index, last, own, ended)
        remover = _Remover(self._store)
        if (base := self._base(bases, ended, on_damage)) is not None:
            self._remove_before(base, index, ended, files, heads, remover)
        # Remove the old dated heads. The last two names are the newest dated head and the replaceable one.
        remover.remove_all([each.name for each in heads if layout.parse_head_name(each.name) == own][:-2])
        return remover.finish()

    def shorten(self, now: float, on_damage: Callable[[DamagedPiece], None], own: History) -> Snapshot | None:
        """Give up the oldest snapshot of `own` and its changes, even within the period, if a later one is intact.

        Returns the new base, or None if nothing can be removed. Raises StoreError.
        """
        index = self._archive.index()
        files = list(self._store.list(layout.SNAPSHOTS))
        heads = list(self._store.list(layout.HEADS))
        # With a period of 0, every snapshot with a plausible time can be a base. The oldest would free nothing.
        candidates = plan(index, last_writes(self._archive, index, heads, own), set(), own, 0.0, now).bases
        for candidate in candidates[1:]:
            if (base := self._base([candidate], set(), on_damage)) is not None:
                remover = _Remover(self._store)
                self._remove_before(base, index, set(), files, heads, remover)
                remover.finish()
                return base
        return None

    def _base(
        self, bases: list[Snapshot], ended: set[History], on_damage: Callable[[DamagedPiece], None]
    ) -> Snapshot | None:
        """The newest snapshot among `bases` whose file is intact, or None. Damaged ones are reported to `on_damage`.

        The check downloads the file, so its result is cached until the newest of `bases` or the set `ended` changes,
        which is when more could be removed.
        """
        if self._checked[0] != (bases[-1:], ended):
            base = None
            for snapshot in reversed(bases):
                try:
                    self._archive.check_snapshot(snapshot)
                except DamagedPiece as damage:
                    on_damage(damage)
                else:
                    base = snapshot
                    break
            self._checked = (bases[-1:], set(ended)), base
        return self._checked[1] if self._checked[1] in bases else None

    def _rivals(self, index: Index, last: dict[History, Stamp], own: History, others: set[History]) -> set[History]:
        """The histories among `others` that are earlier than `own`, but went on after it began. They must be kept.

        The store's clock decides what came after. If both histories have the same cluster ID, the cluster's times must
        show the overlap too, because a second agent of that cluster can store the end of the old history late.
        """
        clusters = {snapshot.history: snapshot.cluster_id for snapshot in index.snapshots}
        earlier = {each for each in others & clusters.keys() if each < own}
        if self._adopt or not earlier:
            return set()
        # The first segment shows when `own` began. Without it, all earlier histories are kept.
        first = next(self._store.list(layout.segments_prefix(own)), None)
        segment = layout.parse_segment_name(first.name) if first else None
        if first is None or segment is None:
            return earlier
        rivals = set()
        for history in earlier:
            by_clusters = last[history].cluster > segment.end.time
            # If the store's times are equal, the clusters' times decide.
            by_store = by_clusters if last[history].store == first.modified else last[history].store > first.modified
            if by_store and (by_clusters or clusters[history] != clusters.get(own)):
                rivals.add(history)
        return rivals

    def _remove_before(
        self,
        base: Snapshot,
        index: Index,
        ended: set[History],
        files: list[StoredObject],
        heads: list[StoredObject],
        remover: _Remover,
    ) -> None:
        """Remove the objects of the base's history that precede it, and all objects of the `ended` histories.

        The order is: manifests, their snapshot files, leftovers of incomplete snapshots, segments, recorded hashes,
        heads. If the store refuses to delete a manifest, its snapshot file stays. So do the segments after it, unless
        _end_chain() marks them as removed on purpose.
        """
        own = base.history
        older = [each for each in index.snapshots[: index.snapshots.index(base)] if each.history == own]
        expired = older + [each for each in index.snapshots if each.history in ended]
        # `held` are the snapshots whose manifests the store refuses to delete.
        held = [each for each in expired if not remover.remove(each.manifest)]
        remover.remove_all(each.name for each in expired if each not in held)
        ended = ended - {each.history for each in held}
        # Segments are kept from `start` on. Held snapshots directly before the base keep theirs, and so stay
        # restorable. The chains of earlier held snapshots are marked as ended.
        start = base.point.position
        while older and older[-1] in held:
            start = older.pop().point.position
        for snapshot in older:
            if snapshot in held:
                self._end_chain(snapshot, start)

        # `store_now` is the store's time of the latest write to `own`, and serves as the current time.
        established = {each.history for each in index.snapshots} | {layout.parse_head_name(each.name) for each in heads}
        store_now = max((stored.modified for stored in heads + files if str(own) in stored.name), default=0.0)

        def is_obsolete(stored: StoredObject, history: History, end: Position) -> bool:
            if history not in established:  # its writer never finished a snapshot, or has not yet
                return store_now - stored.modified > self.seconds
            return history in ended or (history == own and end < start)

        # Remove the leftovers of incomplete snapshots, manifests first. Recent ones may belong to a running upload.
        complete = {name for snapshot in index.snapshots for name in (snapshot.manifest, snapshot.name)}
        remover.remove_all(
            stored.name
            for stored in sorted(files, key=lambda stored: not stored.name.endswith(".json"))
            if stored.name not in complete
            and (named := layout.parse_snapshot_name(stored.name))
            and (named[0] in ended or store_now - stored.modified > UPLOAD_SECONDS)
            and is_obsolete(stored, *named)
        )
        self._remove_segments(own, is_obsolete, remover)
        remover.remove_all(
            stored.name
            for stored in self._store.list(layout.HASHES)
            if (hashed := layout.parse_hash_name(stored.name))
            and is_obsolete(stored, hashed[0], Position(hashed[1] + 1))
        )
        remover.remove_all(stored.name for stored in heads if layout.parse_head_name(stored.name) in ended)

    def _end_chain(self, snapshot: Snapshot, start: Position) -> None:
        """Write an empty segment just after a snapshot that could not be deleted, to mark the gap up to `start` as
        intended. Readers then do not report the removed segments as damage."""
        position = snapshot.point.position._replace(entry=snapshot.point.position.entry + 1)
        if position < start:
            Writer(self._store).segment(
                snapshot.history, position, Point(position, snapshot.point.time), b"", first=True
            )

    def _remove_segments(
        self, own: History, is_obsolete: Callable[[StoredObject, History, Position], bool], remover: _Remover
    ) -> None:
        """Remove the obsolete segments. Each history is listed only up to the first segment that is not obsolete.

        In `own`, the empty segments that an agent writes when it starts without the earlier changes (Segment.first)
        stay: they show when that history began, and that its gaps are not damage.
        """

        def obsolete(folder: str) -> Iterator[str]:
            for stored in self._store.list(folder):
                if segment := layout.parse_segment_name(stored.name):
                    if not is_obsolete(stored, segment.history, segment.end.position):
                        return
                    if not (segment.first and segment.history == own):
                        yield stored.name

        for folder in self._store.folders(layout.CHANGES):
            remover.remove_all(obsolete(folder))
