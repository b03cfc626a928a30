"""Finds the place of a time in one history of an archive, by the rule of kvorum/_shared/time_marks.py.

    snapshot │ segment │ segment │ m  m  m │ segment │ head
                                      ▲ T

A *history* is the life of one cluster between two restores, and a *chain* is a snapshot and the segments (stored
batches of changes) that follow it without a gap. A *time mark* (m) is a record among the changes that gives the time of
those that follow it. A *place* is a revision and a log index. T is the time that is searched for.

The times in the names of the segments are marks that cost no download. Only where these pass T or go back is a segment
read, for the marks inside it. So a wrong mark in another segment has no effect. Of the snapshots' times only the first
of an unbroken range is used, because a snapshot can get its time at the end of its upload.

Release 0.2.0 writes no marks while its newest one is in the future. For the changes of such a period only the times of
the segments are known, so a time inside one of them is uncertain.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum._shared import time_marks
from kvorum._shared.backup.archive import Archive, Chain
from kvorum._shared.backup.layout import Point, Segment


class Place(NamedTuple):
    """A state within one history: all changes up to `revision`, and after it those of the log entries up to
    `log_index`. None stands for all changes before the next revision."""

    revision: int
    log_index: int | None = None


class Found(NamedTuple):
    """The earliest and the latest place at which a time can lie. They are equal if the place is certain. `first` is
    None if the time may precede what the archive has, and `last` if it may follow that."""

    first: Place | None
    last: Place | None
    overruled: bool = False
    """Whether marks elsewhere in the history contradict this result, and were ignored as those of a wrong clock."""

    @property
    def place(self) -> Place | None:
        """The place, if it is certain."""
        return self.first if self.first == self.last else None


class Beyond(NamedTuple):
    """The result for a time that is after the end of `chain`, and before any later chain."""

    chain: Chain


_BEFORE, _AFTER = Place(-1), Place(-2)


def locate(archive: Archive, chains: list[Chain], time: float) -> Found | Beyond | None:
    """Find a time in `chains`, which are those of one history, oldest first. Returns None if the time precedes them.
    Raises DamagedPiece."""
    time_ms = math.floor(round(time * 1000, 3))
    result: Found | Beyond | None = None
    for chain in unbroken(chains):
        found = _Range(archive, chain, time_ms).locate()
        if found is None:
            continue
        # If an earlier range has the time too, the result spans both, unless the earlier one has found exactly the
        # revision at which this range begins.
        if isinstance(result, Found) and not (result.place and result.place.revision == chain.snapshot.point.revision):
            found = Found(result.first, found.last if isinstance(found, Found) else None)  # both ranges claim the time
        result = found
    return result


def unbroken(chains: list[Chain]) -> list[Chain]:
    """Merge the chains of one history into its ranges without a gap. A chain that ends no later than its predecessor is
    merged into it: the result has the earlier snapshot, and the later chain's end and damage."""
    found: list[Chain] = []
    for chain in chains:
        if found and chain.end.position <= found[-1].end.position:
            found[-1] = found[-1]._replace(end=chain.end, broken=chain.broken)
        else:
            found.append(chain)
    return found


class _Range:
    """Searches one unbroken chain for a time."""

    def __init__(self, archive: Archive, chain: Chain, time_ms: int) -> None:
        self._archive = archive
        self._chain = chain
        self._time_ms = time_ms
        self._unmarked: dict[Place, Place] = {}
        """Maps the end of each run of changes without time marks to its beginning."""

    def locate(self) -> Found | Beyond | None:
        cut = time_marks.cut(self._marks(), _AFTER, self._time_ms)
        if cut.last == _BEFORE:
            return None
        if cut.first == _AFTER:
            return Beyond(self._chain)
        first = self._unmarked.get(cut.first, cut.first)
        return Found(None if first == _BEFORE else first, None if cut.last == _AFTER else cut.last, cut.overruled)

    def _marks(self) -> Iterator[tuple[Place, int]]:
        """Yield the chain's time marks as (place, milliseconds), beginning with an artificial one for its snapshot.

        The snapshot's true time lies between the last mark before it and its recorded time, which can be the end of its
        upload. The first mark is lowered within these bounds, so that the changes made during the upload do not look as
        if a clock had been set back.
        """
        snapshot = self._chain.snapshot
        later = self._later_marks()
        following = next(later)
        start_ms = _ms(snapshot.point)
        # `resume` is a position in the changes at or before the snapshot, so `lowest` is the time of a mark before it.
        lowest = _last_mark(snapshot.resume)
        if lowest and start_ms <= self._time_ms:
            start_ms = min(start_ms, lowest)
        elif lowest and following[1] > lowest - time_marks.BACK_MS:
            start_ms = min(start_ms, following[1])
        yield _BEFORE, start_ms
        yield following
        yield from later

    def _later_marks(self) -> Iterator[tuple[Place, int]]:
        """Yield the marks after the snapshot: the end of each segment, and the end of the chain. The marks inside a
        segment are downloaded only if it spans the wanted time, or if the time goes back in it."""
        reached = self._chain.snapshot.point
        previous = None
        for segment in self._archive.segments(self._chain):
            before, after = _ms(reached), _ms(segment.end)
            if before <= self._time_ms < after or after <= before - time_marks.BACK_MS:
                yield from self._inside(reached, previous, segment)
            yield _place(segment.end), _ms(segment.end)
            reached = segment.end
            previous = segment
        yield Place(self._chain.end.revision), _ms(self._chain.end) + 1  # the range includes its last millisecond

    def _inside(self, start: Point, previous: Segment | None, segment: Segment) -> Iterator[tuple[Place, int]]:
        """Download the changes from `start` to the end of `segment`, and yield their time marks. `previous` is the
        segment that ends at `start`, or None if the snapshot is there.

        If the first changes have no mark because the preceding mark was in the future (see the module's docstring),
        their range is recorded in `_unmarked`.
        """
        snapshot = self._chain.snapshot
        # A chain that covers only this segment, so that changes() reads nothing else.
        part = self._chain._replace(snapshot=snapshot._replace(point=start), end=segment.end, broken=None)
        first_mark = None
        is_unmarked = False
        with closing(self._archive.changes(part)) as changes:
            for change in changes:
                if change.HasField("time_ms"):
                    place = Place(change.revision, change.index - 1)
                    first_mark = first_mark or place
                    yield place, change.time_ms
                elif first_mark is None:
                    is_unmarked = True
        if is_unmarked:
            # The newest time mark before these changes. If it was in their future, they could get no mark.
            last_mark_ms = _last_mark(self._archive.body(previous).resume if previous else snapshot.witness)
            if last_mark_ms >= _ms(start) + time_marks.BACK_MS:
                self._unmarked[first_mark or _place(segment.end)] = _place(start)


def _last_mark(position: bytes) -> int:
    """The time in milliseconds of the newest mark before a serialized ChangePosition, or 0."""
    return pb.ChangePosition.FromString(position).time_ms


def _place(point: Point) -> Place:
    return Place(point.revision, None if point.position.sub_revision else point.position.entry)


def _ms(point: Point) -> int:
    return round(point.time * 1000)
