"""Finds a point in an archive, and reads the snapshot and the changes that lead to it.

    Target ──choice.py──▶ one history, and a revision ──▶ its chains that cover it, newest first ──▶ Reading

The *target* is the state that the user wants to read. A *history* is the life of one cluster between two restores, and
a *chain* is a snapshot and the segments (stored batches of changes) that follow it without a gap. A *piece* is any
object of the archive. A *time mark* is a record among the changes that gives the time of those that follow it.

A revision N stands for the state just before revision N + 1: it includes the leases, users and compactions that changed
in between. A time stands for a place among the time marks (timeline.py). An ExactPoint names either result without
reference to a clock or to the end of the archive, so it means the same while an agent is still writing.

No other point is ever read in place of the target. If a chain's snapshot is damaged, an older chain of the same history
is tried. Otherwise the error names the damaged piece and the last good point.

The first attempt lists only the segments near the target (excerpt.py). If it fails, all are listed: another chain may
do, and an error names all available ranges.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from pathlib import Path

from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import choice
from kvorum._shared.backup.archive import ATTEMPTS, Archive, Catalogue, Chain, DamagedPiece
from kvorum._shared.backup.layout import History, Point
from kvorum._shared.backup.snapshot_copy import Blocks, Meter, SnapshotCopy
from kvorum._shared.backup.targets import Ambiguous as Ambiguous
from kvorum._shared.backup.targets import Broken as Broken
from kvorum._shared.backup.targets import ExactPoint as ExactPoint
from kvorum._shared.backup.targets import Outside as Outside
from kvorum._shared.backup.targets import Target as Target
from kvorum._shared.backup.targets import Unavailable as Unavailable
from kvorum._shared.backup.targets import Uncertain as Uncertain
from kvorum._shared.backup.targets import show_time as show_time
from kvorum._shared.bbolt import Damaged

Bar = Callable[[], AbstractContextManager[Callable[[int, int], None] | None]]
Warn = Callable[[str], None]


class BadSnapshot(Exception):
    """A chain's snapshot is damaged. An older chain may still lead to the target."""


class _LateSnapshot(Exception):
    """A chain's snapshot has the target's revision, but was taken after the target."""


class Reading:
    """One attempt to read a target from a chain. Call snapshot() first, and then exhaust changes(). After that, `point`
    is the state that was read.

    `harmless` is called for a damaged piece that directly follows the target, and so does not affect it. If the target
    is a time, choice.make() must have filled in its revision. `catalogue` is the listing in which the chain was found.
    """

    def __init__(
        self,
        archive: Archive,
        chain: Chain,
        target: Target,
        harmless: Callable[[DamagedPiece], None],
        catalogue: Catalogue | None = None,
    ) -> None:
        assert target.time is None or target.revision is not None
        self._archive = archive
        self.chain = chain
        self._target = target
        self._harmless = harmless
        self._catalogue = catalogue
        self.last_revision = chain.end.revision if target.revision is None else target.revision
        self._revision = chain.snapshot.point.revision
        self._index = 0
        self.time = chain.snapshot.point.time
        """The time of the last change that was read, or of the snapshot if none was."""

    @property
    def catalogue(self) -> Catalogue:
        if self._catalogue is None:
            self._catalogue = self._archive.catalogue()
        return self._catalogue

    @property
    def point(self) -> ExactPoint:
        id_prefix = choice.id_prefix(self._catalogue, self.chain.snapshot.history) if self._catalogue else ""
        return ExactPoint(self.chain.generation, self._revision, self._index, id_prefix)

    def measure_snapshot(self, on_size: Callable[[int], None], bar: Bar = nullcontext) -> None:
        """Download the snapshot without storing it, to learn how much disk space a compressed copy would need.
        `on_size` is called repeatedly with the size so far, and can raise to stop the download."""
        try:
            with bar() as progress:
                self._archive.copy_snapshot(self.chain.snapshot, Meter(on_size), progress)
        except DamagedPiece as damage:
            raise BadSnapshot(str(damage)) from damage

    @contextmanager
    def snapshot(
        self, directory: Path | None = None, bar: Bar = nullcontext, *, compresses: bool = False
    ) -> Iterator[SnapshotCopy]:
        """Download the chain's snapshot into unnamed files in `directory`, so that not even a crash leaves it behind.
        `bar` shows the progress of the download. `compresses` saves disk space, and takes longer."""
        with closing(Blocks(directory, self.chain.snapshot.size, compresses=compresses)) as blocks:
            try:
                with bar() as progress:
                    self._archive.copy_snapshot(self.chain.snapshot, blocks, progress)
                blocks.finish()
                database = SnapshotCopy(blocks)
                # consistent_index is the last Raft log entry that the snapshot includes.
                self._index = int.from_bytes(dict(database.entries(b"meta")).get(b"consistent_index", b""), "big")
                if self._is_later(self._revision, self._index):
                    raise _LateSnapshot
                yield database
            except DamagedPiece as damage:
                raise BadSnapshot(str(damage)) from damage
            except Damaged as damage:
                raise BadSnapshot(f"{self.chain.snapshot.name} is damaged: {damage}") from damage

    def changes(self) -> Generator[pb.Change]:
        """Yield the changes from the snapshot to the target, without time marks, and advance `point` and `time`.

        Raises DamagedPiece if damage precedes the target. Raises Outside if the chain ends before the target, or if the
        target's revision and log index do not belong together.
        """
        # The latest time mark. `mark_index` is its log index, or 0 once a change has followed it.
        mark_time = self.time
        mark_index = 0
        with closing(self._archive.changes(self.chain)) as changes:
            try:
                for change in changes:
                    if change.events:
                        ended = self._trim(change)
                        if change.events:
                            self._revision = _revision_of(change.events[-1])
                            self.time = mark_time
                            mark_index = 0
                            yield change
                        if ended:
                            self._check_index(mark_index, changes)
                            return
                    elif self._is_later(change.revision, change.index):
                        return
                    elif change.HasField("time_ms"):
                        mark_time = change.time_ms / 1000
                        mark_index = change.index
                    elif self._given_index is not None and change.index > self._given_index:
                        raise self._never_existed(f"entry {change.index} came before that revision")
                    else:
                        self._index = change.index
                        self.time = mark_time
                        mark_index = 0
                        yield change
            except DamagedPiece as damage:
                if not self._is_complete(damage.last_good):
                    raise
                self._harmless(damage)
                return
        if not self._is_complete(self.chain.end, at_end=True):
            raise choice.outside(self._archive, self.catalogue, self._target)

    @property
    def _given_index(self) -> int | None:
        """The target's log index if the user has named it, and None if it was derived from a time."""
        return self._target.log_index if self._target.time is None else None

    def _check_index(self, marked: int, rest: Iterator[pb.Change]) -> None:
        """Raise Outside if the log index that the user has named belongs to a later revision than the target's.

        The named index is too late if it is at or after the entry that made the revision after the target's. `marked`
        is that entry's log index, taken from its time mark, or 0 if the entry has no time mark. With 0, the check uses
        an upper bound of the entry's index: the index of the next change without events in `rest` (the unread changes),
        or one past the chain's end if there is no such change.
        """
        given = self._given_index
        if given is None or given <= self._index:
            return
        if not marked:
            with suppress(DamagedPiece):  # the target does not depend on it
                marked = next((change.index for change in rest if not change.events), self.chain.end.position.entry + 1)
        # A value of 1 comes from a chain end without a log index, and proves nothing.
        if self._index < marked <= given and marked > 1:
            raise self._never_existed(f"entry {marked} came after that revision")

    def _never_existed(self, reason: str) -> Outside:
        return Outside(f"{self._target} never existed: {reason}.{choice.ranges(self.catalogue)}")

    def _trim(self, change: pb.Change) -> bool:
        """Remove the events after the target. Returns whether there were any."""
        if _revision_of(change.events[-1]) <= self.last_revision:
            return False
        del change.events[sum(_revision_of(event) <= self.last_revision for event in change.events) :]
        return True

    def _is_later(self, revision: int, index: int) -> bool:
        """Whether the state at this revision and log index comes after the target."""
        last = self._target.log_index
        return revision > self.last_revision or (revision == self.last_revision and last is not None and index > last)

    def _is_complete(self, read: Point | None, *, at_end: bool = False) -> bool:
        """Whether the target has been reached, now that the changes up to `read` have been read. A target of the newest
        state is reached only `at_end` of the chain."""
        if self._target.revision is None:
            return at_end
        read = read or self.chain.snapshot.point
        last = self._target.log_index
        has_index = last is None or max(self._index, read.position.entry) >= last
        return read.revision >= self._target.revision and has_index


def _revision_of(event: bytes) -> int:
    return pb.Event.FromString(event).kv.mod_revision


def choose(archive: Archive, target: Target, warn: Warn) -> History:
    """The history that `read` would use. Raises the same errors."""
    return choice.make(archive, archive.catalogue(), target, warn).history


def read[T](archive: Archive, target: Target, consume: Callable[[Reading], T], warn: Warn) -> T:
    """Call `consume` with a Reading of the target, and return its result. If the snapshot turns out to be unusable, or
    retention removes the chain, the exception passes through `consume`, which is called again with another chain.

    Raises Outside, Broken, and the errors of the archive's store and of decryption.
    """
    warn = functools.cache(warn)  # attempts repeat their warnings
    # First try a partial listing. After any failure, use the whole one, and repeat while retention removes chains.
    with suppress(Unavailable):
        return _read(archive, archive.catalogue(target), target, consume, warn)
    for _ in range(ATTEMPTS - 1):
        catalogue = archive.catalogue()
        try:
            return _read(archive, catalogue, target, consume, warn)
        except Broken:
            if not any(archive.has_expired(chain.snapshot) for chain in catalogue.chains):
                raise
    return _read(archive, archive.catalogue(), target, consume, warn)


def _read[T](archive: Archive, catalogue: Catalogue, target: Target, consume: Callable[[Reading], T], warn: Warn) -> T:
    """Read the target from the newest chain in `catalogue` that covers it, and return the result of `consume`.

    If a chain's snapshot is damaged, or was taken after the target, the next older chain is tried. After a success,
    `warn` gets the damage that was bypassed. If no chain works, it raises Broken with the last good point, or Outside
    if nothing is damaged.
    """
    history, target = choice.make(archive, catalogue, target, warn)
    chains = [
        chain
        for chain in reversed(catalogue.chains_of(history))
        if target.revision is None or chain.snapshot.point.revision <= target.revision
    ]
    faults: list[str] = []
    unusable: list[Chain] = []
    harmless = list(catalogue.damage)
    for chain in chains:
        if not _covers(chain, target, chains):
            continue
        try:
            result = consume(Reading(archive, chain, target, harmless.append, catalogue))
        except _LateSnapshot:
            unusable.append(chain)
        except BadSnapshot as damage:
            faults.append(str(damage))
            unusable.append(chain)
        except DamagedPiece as damage:
            last_good = (history, damage.last_good or chain.snapshot.point)
            raise choice.broken(catalogue, target, [*faults, str(damage)], last_good) from damage
        else:
            for fault in faults:
                warn(f"{fault}. An older snapshot was used instead")
            for text in list(dict.fromkeys(map(str, harmless)))[: choice.LISTED_MAX]:
                warn(f"{text}. It was not needed for {target}")
            return result
    # No chain has worked. The last good point is the end of the newest usable chain before the target.
    usable = [chain for chain in catalogue.chains if chain not in unusable]
    earlier = next((chain for chain in chains if chain in usable), None)
    if earlier is not None and earlier.broken is not None:
        faults.append(str(earlier.broken))
    if not faults and not catalogue.damage:
        raise choice.outside(archive, catalogue, target)
    if earlier is None:
        # Fall back to an older history, but not to one that was begun beside another, which may be a restore drill.
        drills = {conflict.newer for conflict in catalogue.conflicts}
        before = [chain for chain in usable if chain.snapshot.history < history]
        earlier = next((chain for chain in reversed(before) if chain.snapshot.history not in drills), None)
    good = earlier and (earlier.snapshot.history, earlier.end)
    raise choice.broken(catalogue, target, faults, good, choice.ranges(catalogue._replace(chains=usable)))


def _covers(chain: Chain, target: Target, chains: list[Chain]) -> bool:
    """Whether the chain reaches the target. For the newest state, it must be unbroken and end no earlier than the
    newest chain, `chains[0]`."""
    if target.revision is None:
        return chain.broken is None and chain.end.position >= chains[0].end.position
    return chain.end.revision >= target.revision
