"""`kvorum snapshot verify ARCHIVE`: the part of `kvorumctl backup verify` that needs the node's package.

A *chain* is a snapshot with the changes that follow it without a gap. A *point* is a state that can be restored. A
*history* is the life of one cluster between two restores, and a *manifest* is the file that describes a snapshot.

Each snapshot is restored into a temporary directory, with the changes up to the next snapshot or the end of its chain.
So every piece that a restore can need is read, and the result is compared with the hashes that the agent recorded. The
report is one JSON object on stdout.

Retention can remove chains meanwhile. It removes their manifests first, so a fault counts only if the manifest of a
chain that it affects is still there afterwards.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from itertools import groupby, islice
from pathlib import Path

from cluster.datadir.restore import from_archive
from cluster.datadir.restore.from_snapshot import Options, Refused
from cluster.runtime.exits import Exit
from cluster.runtime.process import exit_for
from kvorum._shared.backup import choice, point
from kvorum._shared.backup.archive import (
    ATTEMPTS,
    READ_AHEAD_SEGMENTS,
    Archive,
    ArchiveError,
    Catalogue,
    Chain,
    DamagedPiece,
)
from kvorum._shared.backup.layout import Point, Segment
from kvorum._shared.backup.point import Reading, Target
from kvorum._shared.bbolt import Damaged
from kvorum._shared.cli import progress
from storage.snapshot.replay import Replay

HASHES_MAX = 8
"""How many of a chain's recorded hashes are compared at most, always including the last. Each comparison reads the
whole store."""


@dataclass
class Report:
    snapshots: int = 0
    segments: int = 0
    hashes_compared: int = 0
    last_hash_revision: int = 0
    last_good: dict[str, object] | None = None
    """The newest point to which the archive could be restored without a wrong hash, which may be just before a damaged
    file. None if there is none, or if it is unclear which of several histories is the newest."""
    faults: list[str] = field(default_factory=list)
    conflicts: list[str] = field(default_factory=list)

    def fault(self, text: str) -> None:
        if text not in self.faults:
            self.faults.append(text)

    def good(self, catalogue: Catalogue, chain: Chain, last: Point) -> None:
        exact = choice.exact(catalogue, chain.snapshot.history, last.revision)
        self.last_good = {"point": str(exact), "revision": last.revision, "time": point.show_time(last.time)}


class _WrongHash(Exception):
    pass


def main(location: str, identities: Sequence[str], directory: str | None) -> int:
    """Verify the archive, with temporary stores in `directory`, and print the report. Returns the exit code."""
    try:
        with progress.task("Verifying the archive"), from_archive.opened(location, identities) as archive:
            report = verify(archive, directory)
    except Refused as refused:
        print(f"kvorum: {refused}", file=sys.stderr)
        return refused.code
    except OSError as error:
        print(f"kvorum: cannot restore {location} to {directory or tempfile.gettempdir()}: {error}", file=sys.stderr)
        return exit_for(error)
    print(json.dumps(asdict(report)))
    return Exit.DAMAGED if report.faults else 0


def verify(archive: Archive, directory: str | None) -> Report:
    """Restore and check every chain of the archive. If retention removes all of them meanwhile, start over with the new
    ones. Raises OSError, and the errors of the archive's store and of decryption."""
    for _ in range(ATTEMPTS):
        with progress.clock("Listing"):
            catalogue = archive.catalogue()
        report = _verify(archive, catalogue, directory)
        if report.snapshots or report.faults:
            return report
    raise ArchiveError(f"{archive.location} was not verified: its snapshots expire faster than they can be checked")


def _verify(archive: Archive, catalogue: Catalogue, directory: str | None) -> Report:
    """Make one pass over the chains in `catalogue`, and report their faults and the newest good point. The faults of a
    chain that retention has removed meanwhile are dropped."""
    report = Report(conflicts=choice.conflict_texts(catalogue))
    for damage in catalogue.damage:
        report.fault(str(damage))
    for _, group in groupby(catalogue.chains, lambda chain: chain.snapshot.history):
        chains = list(group)
        _check_segments(archive, chains, report)
        # Newest first, so that an older chain takes over the points of a snapshot that is damaged.
        following: Point | None = None
        newer_good = False
        for chain in reversed(chains):
            # Replay only up to the next newer snapshot that has proved usable.
            last = chain.end if following is None else min(chain.end, following)
            faults_before = len(report.faults)
            with progress.task(f"Snapshot {report.snapshots + 1} of {len(catalogue.chains)}"):
                good = _restore(archive, chain, last, directory, report)
            if report.faults[faults_before:] and archive.has_expired(chain.snapshot):
                del report.faults[faults_before:]
                continue
            report.snapshots += 1
            if good is not None:
                following = chain.snapshot.point
                if not newer_good:
                    report.good(catalogue, chain, good)
                newer_good = True
    if choice.is_contested(catalogue):
        report.last_good = None
    return report


def _check_segments(archive: Archive, chains: list[Chain], report: Report) -> None:
    """Read all segments (files of changes) of the history to which `chains` belong, and report the damaged ones. This
    includes those that no restore reads: segments after a gap, and the duplicates of a second agent."""

    oldest = chains[0]

    def damage_of(segment: Segment) -> str:
        try:
            archive.body(segment)
        except DamagedPiece as damage:
            before = [chain.snapshot for chain in chains if chain.snapshot.point.position <= segment.end.position]
            return "" if all(map(archive.has_expired, before)) else str(damage)
        return ""

    segments = (segment for segment, _ in archive.listed(oldest.snapshot.history, oldest.snapshot.point.position))
    with ThreadPoolExecutor(READ_AHEAD_SEGMENTS) as pool, progress.clock("Reading the changes") as show:
        while some := list(islice(segments, 100)):
            report.segments += len(some)
            for text in filter(None, pool.map(damage_of, some)):
                report.fault(text)
            show(0, 0, f"{report.segments} segments")


def _restore(archive: Archive, chain: Chain, last: Point, directory: str | None, report: Report) -> Point | None:
    """Restore a chain up to `last` in a temporary directory, compare it with the recorded hashes, and add any faults to
    `report`. Returns the newest good point, or None if the snapshot cannot be trusted."""
    try:
        recorded = [each for each in archive.hashes(chain) if each.revision <= last.revision]
    except DamagedPiece as damage:
        report.fault(str(damage))
        recorded = []
    # Take at most HASHES_MAX evenly spaced hashes, counting back from the last.
    pending = recorded[:: -(len(recorded) // HASHES_MAX + 1)]  # newest first

    def compare(replay: Replay) -> None:
        while pending and pending[-1].revision <= replay.revision:
            expected = pending.pop()
            # HashKV has two variants, the sum and the ordered hash of earlier releases (storage/state/hashes.py). A
            # record does not say which it has: an agent of an earlier release cannot know that.
            actual = replay.hash_kv(expected.revision, expected.compact_revision, summed=True)
            if actual != expected.hash:
                actual = replay.hash_kv(expected.revision, expected.compact_revision, summed=False)
            if actual is not None:
                report.hashes_compared += 1
                report.last_hash_revision = max(report.last_hash_revision, expected.revision)
                if actual != expected.hash:
                    raise _WrongHash(
                        f"revision {expected.revision} has the hash {actual} when restored from {chain.snapshot.name}, "
                        f"but had {expected.hash} in the cluster"
                    )

    reading = Reading(archive, chain, Target(last.revision), lambda damage: report.fault(str(damage)))
    with tempfile.TemporaryDirectory(prefix="kvorum.verify-", dir=directory) as scratch:
        try:
            from_archive.build(reading, Path(scratch, "store"), Path(scratch), Options(), between=compare)
        except DamagedPiece as damage:
            report.fault(str(damage))
            return damage.last_good
        except (point.BadSnapshot, _WrongHash) as error:
            report.fault(str(error))
            return None
        except Damaged as damage:
            report.fault(f"the changes after {chain.snapshot.name} are damaged: {damage}")
            return None
    return last
