"""Finds a point in an archive, and reads the snapshot and the changes that lead to it.

    Target ──▶ the newest history that has it ──▶ its chains that cover it, newest first ──▶ Reading

A revision N stands for the state just before revision N + 1: it includes the leases, users and compactions that changed
in between. A time stands for the changes up to the first later time mark. An ExactPoint names either result without
reference to a clock or to the end of the archive, so it means the same while an agent is still writing.

No other point is ever read in place of the target. If a chain's snapshot is damaged, an older chain of the same history
is tried. Otherwise the error names the damaged piece and the last good point.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple, TypeVar

from kvorum import etcd_pb2 as pb
from kvorum._bbolt import Damaged, Database
from kvorum.backup import snapshot_file
from kvorum.backup.archive import Archive, Catalogue, Chain, DamagedPiece
from kvorum.backup.layout import Point

T = TypeVar("T")
Bar = Callable[[], AbstractContextManager[Callable[[int, int], None] | None]]
_LISTED_MAX = 10


class Unavailable(Exception):
    """The requested state cannot be read. The text is a complete message for the user."""


class Outside(Unavailable):
    """The requested point is in none of the available ranges."""


class Broken(Unavailable):
    """The point depends on a damaged piece. `last_good` is the newest earlier point that does not, as far as the
    archive has been read."""

    def __init__(self, text: str, last_good: ExactPoint | None = None) -> None:
        super().__init__(text)
        self.last_good = last_good


class ExactPoint(NamedTuple):
    """In the history `generation`: all up to `revision`, and after it the changes of the log entries up to `log_index`.
    None stands for all changes before the next revision."""

    generation: int
    revision: int
    log_index: int | None = None

    @classmethod
    def parse(cls, text: str) -> ExactPoint:
        """The inverse of str(). Raises ValueError."""
        if not re.fullmatch(r"[0-9]{1,19}(:[0-9]{1,20}){1,2}", text):
            raise ValueError(f"{text!r} is not a point: expected HISTORY:REVISION or HISTORY:REVISION:INDEX")
        return cls(*map(int, text.split(":")))

    def __str__(self) -> str:
        return ":".join(str(number) for number in self if number is not None)


class Target(NamedTuple):
    """What to read: a revision, a time in Unix seconds, an exact point, or by default the newest state."""

    revision: int | None = None
    time: float | None = None
    generation: int | None = None
    log_index: int | None = None

    @classmethod
    def at(cls, point: ExactPoint) -> Target:
        return cls(point.revision, None, point.generation, point.log_index)

    def compare(self, point: Point) -> int:
        """Whether `point` is before the target (-1), after it (1), or neither."""
        if self.revision is not None:
            return (point.revision > self.revision) - (point.revision < self.revision)
        if self.time is not None:
            return (point.time > self.time) - (point.time < self.time)
        return -1

    def __str__(self) -> str:
        if self.generation is not None and self.revision is not None:
            return f"point {ExactPoint(self.generation, self.revision, self.log_index)}"
        if self.revision is not None:
            return f"revision {self.revision}"
        return "the newest state" if self.time is None else f"the time {show_time(self.time)}"


class BadSnapshot(Exception):
    """A chain's snapshot is damaged, but an older chain may do."""


class _LateSnapshot(Exception):
    """A chain's snapshot has the target's revision, but was taken after the target."""


class Reading:
    """One attempt to read a target from a chain: first `snapshot`, then all of `changes`, and then `point` is final.

    `harmless` is called for a damaged piece that directly follows the target.
    """

    def __init__(
        self, archive: Archive, chain: Chain, target: Target, harmless: Callable[[DamagedPiece], None]
    ) -> None:
        self._archive, self.chain, self._target, self._harmless = archive, chain, target, harmless
        self.last_revision = chain.end.revision if target.revision is None else target.revision
        self._revision, self._index = chain.snapshot.point.revision, 0
        self.time = chain.snapshot.point.time
        """When the last change that was read was made, or the snapshot if there is none."""

    @property
    def point(self) -> ExactPoint:
        return ExactPoint(self.chain.generation, self._revision, self._index)

    @contextmanager
    def snapshot(self, directory: Path | None = None, bar: Bar = nullcontext) -> Iterator[Database]:
        """The chain's snapshot, in a file without a name in `directory`, so that not even a crash leaves it behind.
        `bar` shows the progress of the download."""
        with tempfile.TemporaryFile(dir=directory) as file:
            try:
                with bar() as progress:
                    self._archive.copy_snapshot(self.chain.snapshot, file, progress)
                file.flush()
                database = snapshot_file.database(file.fileno())
                self._index = int.from_bytes(dict(database.entries(b"meta")).get(b"consistent_index", b""), "big")
                if self._is_later(self._revision, self._index):
                    raise _LateSnapshot
                yield database
            except DamagedPiece as damage:
                raise BadSnapshot(str(damage)) from damage
            except Damaged as damage:
                raise BadSnapshot(f"{self.chain.snapshot.name} is damaged: {damage}") from damage

    def changes(self) -> Generator[pb.Change, None, None]:
        """The changes from the snapshot to the target, without time marks."""
        target, mark = self._target, self.time
        with closing(self._archive.changes(self.chain)) as changes:
            try:
                for change in changes:
                    if change.events:
                        ended = self._trim(change)
                        if change.events:
                            self._revision, self.time = _revision_of(change.events[-1]), mark
                            yield change
                        if ended:
                            return
                    elif self._is_later(change.revision, change.index):
                        return
                    elif change.HasField("time_ms"):
                        mark = change.time_ms / 1000
                        if target.time is not None and mark > target.time:
                            return
                    else:
                        self._index, self.time = change.index, mark
                        yield change
            except DamagedPiece as damage:
                if not self._is_complete(damage.last_good):
                    raise
                self._harmless(damage)
                return
        if not self._is_complete(self.chain.end, at_end=True):
            raise _outside(self._archive, self._archive.catalogue(), target)

    def _trim(self, change: pb.Change) -> bool:
        """Remove the events after the target. Returns whether there were any."""
        if _revision_of(change.events[-1]) <= self.last_revision:
            return False
        del change.events[sum(_revision_of(event) <= self.last_revision for event in change.events) :]
        return True

    def _is_later(self, revision: int, index: int) -> bool:
        last = self._target.log_index
        return revision > self.last_revision or (revision == self.last_revision and last is not None and index > last)

    def _is_complete(self, read: Point | None, *, at_end: bool = False) -> bool:
        """Whether the target has been reached, now that the changes up to `read` have been read."""
        if self._target.revision is None and self._target.time is None:
            return at_end
        read = read or self.chain.snapshot.point
        last = self._target.log_index
        return self._target.compare(read) >= 0 and (last is None or max(self._index, read.position.entry) >= last)


def _revision_of(event: bytes) -> int:
    return pb.Event.FromString(event).kv.mod_revision


def read(archive: Archive, target: Target, consume: Callable[[Reading], T], warn: Callable[[str], None]) -> T:
    """Call `consume` with a Reading of the target, and return its result. If the snapshot turns out to be unusable, the
    exception passes through `consume`, which is called again with another chain.

    Raises Outside, Broken, and the errors of the archive's store and of decryption.
    """
    catalogue = archive.catalogue()
    chains = _chains_before(archive, catalogue, target, warn)
    faults: list[str] = []
    unusable: list[Chain] = []
    harmless = list(catalogue.damage)
    for chain in chains:
        if not _covers(chain, target, chains):
            continue
        try:
            result = consume(Reading(archive, chain, target, harmless.append))
        except _LateSnapshot:
            unusable.append(chain)
        except BadSnapshot as damage:
            faults.append(str(damage))
            unusable.append(chain)
        except DamagedPiece as damage:
            last_good = (chain.generation, damage.last_good or chain.snapshot.point)
            raise _broken(target, [*faults, str(damage), *map(str, catalogue.damage)], last_good) from damage
        else:
            for fault in faults:
                warn(f"{fault}. An older snapshot was used instead")
            for text in list(dict.fromkeys(map(str, harmless)))[:_LISTED_MAX]:
                warn(f"{text}. It was not needed for {target}")
            return result
    usable = [chain for chain in catalogue.chains if chain not in unusable]
    earlier = next((chain for chain in chains if chain in usable), None)
    if earlier is not None and earlier.broken is not None:
        faults.append(str(earlier.broken))
    faults += [str(listed) for listed in catalogue.damage]
    if not faults:
        raise _outside(archive, catalogue, target)
    if earlier is None:
        generation = chains[0].generation if chains else catalogue.generation
        earlier = next((chain for chain in reversed(usable) if chain.generation < generation), None)
    raise _broken(target, faults, earlier and (earlier.generation, earlier.end), _ranges(usable))


def _chains_before(archive: Archive, catalogue: Catalogue, target: Target, warn: Callable[[str], None]) -> list[Chain]:
    """The chains that begin at or before the target in the history that has it, or would have it without damage. The
    newest comes first."""
    if target == Target():
        return [chain for chain in reversed(catalogue.chains) if chain.generation == catalogue.generation]
    is_lost = all(chain.generation < catalogue.generation for chain in catalogue.chains)
    if is_lost and target.generation is None and target.revision is not None:
        return []  # the lost history may have had this revision, with other data
    histories: dict[int, list[Chain]] = {}
    for chain in reversed(catalogue.chains):
        if target.generation in (None, chain.generation) and target.compare(chain.snapshot.point) <= 0:
            histories.setdefault(chain.generation, []).append(chain)
    covering = [chains for chains in histories.values() if any(target.compare(chain.end) >= 0 for chain in chains)]
    found = next((chains for chains in histories.values() if chains in covering or chains[0].broken), [])
    if not found and not catalogue.damage:
        raise _outside(archive, catalogue, target)
    if found and found[0].generation < catalogue.generation and target.generation is None:
        warn(f"{target} is from before the cluster was restored or replaced (history {found[0].generation})")
    for other in covering:
        if other is not found and target.revision is not None:
            point = ExactPoint(other[0].generation, target.revision)
            warn(f"{target} was also reached before the cluster was restored or replaced; that state is point {point}")
    return found


def _covers(chain: Chain, target: Target, chains: list[Chain]) -> bool:
    if target == Target():
        return chain.broken is None and chain.end.position >= chains[0].end.position
    return target.compare(chain.end) >= 0


def _outside(archive: Archive, catalogue: Catalogue, target: Target) -> Outside:
    return Outside(f"{archive.location} does not have {target}.{_ranges(catalogue.chains)}")


def _broken(target: Target, faults: list[str], last_good: tuple[int, Point] | None, ranges: str = "") -> Broken:
    text = f"cannot read {target}: {'; '.join(list(dict.fromkeys(faults))[:_LISTED_MAX])}.{ranges}\n"
    if last_good is None:
        return Broken(f"{text}There is no earlier good point.")
    generation, point = last_good
    text += f"The last good point is revision {point.revision} of {show_time(point.time)}."
    return Broken(text, ExactPoint(generation, point.revision))


def _ranges(chains: list[Chain]) -> str:
    """A line for each range of points, oldest first."""
    ranges: list[tuple[int, Point, Point]] = []
    for chain in chains:
        start = chain.snapshot.point
        if ranges and ranges[-1][0] == chain.generation and start.time <= ranges[-1][2].time:
            start = ranges.pop()[1]
        ranges.append((chain.generation, start, chain.end))
    return "".join(
        f"\nAvailable: revisions {start.revision} to {end.revision}, "
        f"{show_time(start.time)} to {show_time(end.time)} (history {generation})"
        for generation, start, end in ranges
    )


def show_time(seconds: float) -> str:
    """RFC 3339 in the local time zone, rounded down to milliseconds."""
    return datetime.fromtimestamp(seconds, UTC).astimezone().isoformat(timespec="milliseconds").replace("+00:00", "Z")
