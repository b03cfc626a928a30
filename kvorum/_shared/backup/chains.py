"""Links snapshots and segments into chains, by their positions alone.

    snapshots      S1                  S2                        S3
    writer A     |----|-----|-----|------|----|               |----|---| head
    writer B              |-----|------|----|------|    gap
    chain of S1    <------------------------------->
    chain of S2                        <----------->
    chain of S3                                                  <------>

A *history* is the life of one cluster between two restores. A *segment* is a stored batch of its changes, and its
*head* records how far the segments reach, and until when nothing else changed. A *chain* is a snapshot and the segments
that follow it without a gap. A *position* is a place between two changes, and a *point* is a position with its time. A
segment has the changes between the positions `after` and `end`. The *writer*, or *agent*, is the process that stores
the segments.

The segments of a history form one log, which all its snapshots share. A segment extends a chain if it begins at or
before the chain's end and ends after it. Segments are offered in the order of their ends, so one pass finds the longest
chain: a segment that does not fit can only become usable through one that ends later and makes it redundant. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import layout
from kvorum._shared.backup.layout import DamagedPiece, Head, Point, Position, Segment, Snapshot
from kvorum._shared.backup.objects import StoredObject

HEAD_LAG_SECONDS = 90.0
"""How far the time in a head may lag behind the time of the chain's last segment, because heads are written only
periodically. A larger lag shows that a clock was set back, and the head's time then counts."""


class Chain(NamedTuple):
    """A snapshot and the segments that follow it without a gap. Every point from the snapshot to `end` is in it."""

    snapshot: Snapshot
    end: Point
    broken: DamagedPiece | None
    """The damage that ends the chain early, or None. A gap is not damage if the cluster had dropped those changes
    before the agent could fetch them."""
    segments: int
    change_bytes: int
    last: Segment | None
    listing: Sequence[StoredObject] | None = None
    """The listed segment objects from which the chain was built, or None if they were not kept. Reading the chain then
    lists them again."""

    @property
    def generation(self) -> int:
        return self.snapshot.history.generation


class Linker:
    """Builds the chain of one snapshot, in constant memory."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.snapshot = snapshot
        self.end = snapshot.point
        self._last: Segment | None = None
        self._segments = 0
        self._bytes = 0
        self._obstacle: DamagedPiece | None = None
        self._restarted = False

    def needs(self, segment: Segment) -> bool:
        return segment.after <= self.end.position < segment.end.position

    def offer(self, segment: Segment, damage: DamagedPiece | None = None) -> bool:
        """Extend the chain by the segment if it continues the chain's end, and return whether it did.

        With `damage`, the segment exists but cannot be used. If a segment lies beyond the chain's end but cannot extend
        it, the reason is remembered for finish(): damage, a missing segment, or a gap that the writer has marked as
        intended (Segment.first).
        """
        if segment.end.position <= self.end.position:
            return False
        if self.needs(segment) and damage is None:
            self.end = segment.end
            self._last = segment
            self._obstacle = None
            self._restarted = False
            self._segments += 1
            self._bytes += segment.size
            return True
        if self._obstacle is None and not self._restarted:
            if self.needs(segment):
                self._obstacle = damage
            elif segment.first:
                self._restarted = True
            else:
                self._obstacle = self._missing(segment.after)
        return False

    def finish(self, head: Head | None, *, newest: bool) -> Chain:
        """Return the chain, after using `head` to advance its end time or to detect missing segments.

        `head` must have been read before the segments were listed.
        `newest` means that the history has no later snapshot.
        """
        end = self.end
        broken = self._obstacle
        # If the chain has all the segments that the head names, nothing changed until the head's time. That time is
        # ignored only if it lags a little behind the chain's own.
        if head is not None and head.after <= end.position <= head.end.position:
            if not 0 < end.time - head.end.time < HEAD_LAG_SECONDS:
                end = Point(end.position, head.end.time)
        elif head is not None and head.after > end.position and broken is None:
            # The head is beyond the chain's end. So a segment is missing, unless the writer has marked the gap as
            # intended. A later snapshot must then follow the gap.
            if not self._restarted:
                broken = self._missing(head.after)
            elif newest:
                name = f"{layout.SNAPSHOTS}{self.snapshot.history}-*"
                broken = DamagedPiece(name, f"is missing: no snapshot leads to revision {head.after.revision}")
        if broken is not None:
            broken = DamagedPiece(broken.name, broken.reason, end)
        return Chain(self.snapshot, end, broken, self._segments, self._bytes, self._last)

    def _missing(self, end: Position) -> DamagedPiece:
        name = f"{layout.segments_prefix(self.snapshot.history)}{end}-*.seg"
        return DamagedPiece(
            name, f"is missing: it has changes after revision {self.end.revision}, up to {end.revision}"
        )


def between(changes: Iterable[pb.Change], start: Position, after: Position, last_revision: int) -> Iterator[pb.Change]:
    """Yield the part of `changes` that comes after the position `after`, without events beyond `last_revision`.
    `changes` begin at the position `start`."""
    # A position has the last complete revision, and in `sub_revision` the number of events of the next one that precede
    # it. Events carry no sub-revision, so `count` numbers them within `revision`.
    revision = start.revision + 1
    count = start.sub_revision
    for change in changes:
        if not change.events:
            if Position(change.revision, 0, change.index) > after:
                yield change
            continue
        kept = []
        for event in change.events:
            its_revision = pb.Event.FromString(event).kv.mod_revision
            if its_revision != revision:
                revision = its_revision
                count = 0
            if (revision - 1, count) >= (after.revision, after.sub_revision) and revision <= last_revision:
                kept.append(event)
            count += 1
        if kept:
            yield pb.Change(events=kept)
