"""`kvorum snapshot restore ARCHIVE`: creates a new member's data directory from a point of a backup archive.

    snapshot ──decrypt──▶ a temporary copy in DATA-DIR      ──storage.snapshot.restore──▶ DATA-DIR/store
    changes up to the point (kvorum/_shared/backup/point.py)        ──storage.snapshot.replay───▶ DATA-DIR/store

A *history* is the life of one cluster between two restores. A *chain* is one of its snapshots and the changes that
follow it without a gap. A *point* is one state in a history. The *bump* is the value of --bump-revision.

The rest is as for a snapshot file (cluster/datadir/restore/from_snapshot.py), including the safety against crashes. The
point is known only after the changes have been read, so `snapshot_id` is set last. It covers the history, the point and
the flags, but not the chain, because all chains lead to the same data. Members that were restored to different points,
for example while an agent was still writing, therefore ignore each other.

A bump is added to a *base*, the highest revision of all histories, because clients may have seen any of them. That
revision grows while an agent writes. So it is rounded up to a multiple of the bump, which lets members agree that
cannot tell each other their base (first_start.py), and the point that is printed for the other members includes it.

The cluster keeps the ID that the archive records, because running clients and backup agents refuse another one. Members
of the former cluster have another `snapshot_id`, and so are ignored.

The store has no alarms. An archive does not record when those of its snapshot were cleared, and the new cluster raises
them again if their cause remains.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.datadir import data_dir
from cluster.datadir.restore import from_snapshot as restore
from cluster.datadir.restore import target_dirs
from cluster.datadir.restore.from_snapshot import Options, Refused
from cluster.datadir.restore.space import Space
from cluster.runtime.exits import Exit
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import choice, encryption, layout, point
from kvorum._shared.backup.archive import Archive, ArchiveError, DamagedPiece
from kvorum._shared.backup.objects import StoreError, StoreUnavailable
from kvorum._shared.backup.point import ExactPoint, Reading, Target
from kvorum._shared.backup.store import open_store
from kvorum._shared.bbolt import Database
from kvorum._shared.cli import progress, times
from storage.engine.rocks import RocksEngine
from storage.snapshot import restore as from_snapshot
from storage.snapshot.replay import Replay


class Built(NamedTuple):
    found: from_snapshot.Found
    fingerprint: bytes


class PointFlags(NamedTuple):
    to_revision: int | None
    to_time: str | None
    to_point: str | None
    history: str | None


def main(
    settings: Mapping[str, str], location: str, identities: Sequence[str], flags: PointFlags, options: Options
) -> int:
    """Restore a point of the archive at `location`. Returns the exit code. Raises ConfigError for invalid options."""
    try:
        exact = None if flags.to_point is None else ExactPoint.parse(flags.to_point)
        time = None if flags.to_time is None else times.parse(flags.to_time)
        target = (Target.at(exact) if exact else Target(flags.to_revision, time)).within(flags.history)
    except ValueError as error:
        raise ConfigError(str(error)) from error
    base = exact.bump_base if exact else None
    if base is not None and not options.bump_revision:
        raise ConfigError(f"the point {exact} is from a restore that raised the revision: give the same flags here")
    if time is not None:
        times.announce("--to-time", time)
    return restore.run(settings, location, options, partial(_restore, location, identities, target, base, options))


def _restore(
    location: str, identities: Sequence[str], target: Target, base: int | None, options: Options, config: NodeConfig
) -> str:
    if options.skip_hash_check:
        _warn("--skip-hash-check has no effect: the pieces of an archive are always checked")
    with opened(location, identities) as archive:
        try:
            return point.read(archive, target, partial(_restore_from, config, options, base), _warn)
        except point.Broken as broken:
            offer = f" To restore it, use --to-point {broken.last_good}" if broken.last_good else ""
            raise Refused(f"{broken}{offer}", Exit.DAMAGED) from broken


@contextmanager
def opened(location: str, identities: Sequence[str]) -> Iterator[Archive]:
    """Open an archive. Its errors become Refused, also inside the block."""
    try:
        keys = encryption.load_identities(identities)
        with open_store(location) as store:
            yield Archive(store, keys)
    except (DamagedPiece, encryption.DamagedCiphertext) as error:
        raise Refused(f"{location} is damaged: {error}", Exit.DAMAGED) from error
    except StoreUnavailable as error:
        raise Refused(str(error), Exit.NO_RESPONSE) from error
    except (point.Outside, ArchiveError, StoreError, encryption.EncryptionError) as error:
        raise Refused(str(error)) from error


def _restore_from(config: NodeConfig, options: Options, base: int | None, reading: Reading) -> str:
    summary, exact = restore_reading(config, options, base, reading)
    flags = f"--to-point {exact}" if options.bump_revision else f"--keep-history --to-point {exact}"
    history = choice.name(reading.catalogue, reading.chain.snapshot.history)
    return (
        f"{summary}\nRestored revision {exact.revision} of {point.show_time(reading.time)}, from "
        f"history {history} of cluster {reading.chain.snapshot.cluster_id:x}. "
        f"Restore the other members with {flags}"
    )


def restore_reading(config: NodeConfig, options: Options, base: int | None, reading: Reading) -> tuple[str, ExactPoint]:
    """Check the disk space, and fill the data directory with the state at the point that `reading` leads to.

    Returns a summary of the restored member, and the exact point with which to restore the other members. `base` is
    the revision to which the bump is added, or None to take it from the archive.
    """
    listed_id = config.cluster_id  # derived from the member list, unless --cluster-id is given
    config = config._replace(cluster_id=options.cluster_id or reading.chain.snapshot.cluster_id)
    space = Space(config, is_manual=not options.is_automatic)
    size = reading.chain.snapshot.size
    space.expect_download(size)
    if not space.holds_copy(size):  # a failed attempt would fill the disk, which others may use
        reading.measure_snapshot(space.require_copy, partial(progress.bar, "Measuring"))

    def inspect(snapshot: Database) -> None:
        restore.check_members(config, snapshot, options)
        space.expect(snapshot)
        for key, _ in snapshot.entries(b"alarm"):
            if pb.AlarmMember.FromString(key).alarm == pb.CORRUPT:
                _warn(f"a CORRUPT alarm was active in {reading.chain.snapshot.name}; run `kvorumctl backup verify`")

    base = _bump_base(reading.catalogue.highest_revision, base, options.bump_revision)
    store = Path(config.store_dir)
    scratch = Path(config.data_dir)
    history = reading.chain.snapshot.history
    # The snapshot ID is 0 for now. `begin_restored` below writes the real one, which depends on the replayed changes.
    with space.explained(), target_dirs.restoring(config, 0, is_automatic=options.is_automatic):
        found, fingerprint = build(
            reading,
            store,
            scratch,
            options,
            bump_base=base,
            inspect=inspect,
            compresses_copy=space.needs_compressed_copy(size),
            is_space_tight=space.is_tight,
        )
        bump = found.revision - reading.point.revision
        fingerprint += restore.lease_salt(config, options)
        checksum = hashlib.sha256(f"{history.id} {bump} ".encode() + fingerprint).digest()
        if options.new_lease_ids:
            restore.replace_lease_ids(config, checksum)
        space.confirm()
        # Members with different lists must ignore each other, and the archive's cluster ID does not tell them apart.
        snapshot_id = int.from_bytes(checksum[:8], "big") ^ listed_id ^ config.cluster_id
        data_dir.begin_restored(config, layout.restored_id(history, snapshot_id))
        restore.create_log(config)
    return restore.member_summary(config, found), reading.point._replace(bump_base=base)


def _bump_base(highest: int, given: int | None, bump: int) -> int | None:
    """The revision to which `bump` is added, or None without a bump.

    It is `given`, which another member's restore has used, or else the archive's `highest`, rounded up to a multiple of
    the bump. Warns if the archive has already reached the bumped revision.
    """
    if not bump:
        return None
    if given is None:
        return -(-highest // bump) * bump
    if highest >= given + bump:
        _warn(
            f"the archive has reached revision {highest}, and this member starts at {given + bump}. That is right only "
            f"if it joins members that were restored with this point. For a new restore, omit :{given} from "
            "--to-point on the first machine, or clients will see revisions a second time"
        )
    return given


def build(
    reading: Reading,
    store: Path,
    scratch: Path,
    options: Options,
    *,
    bump_base: int | None = None,
    inspect: Callable[[Database], None] = lambda snapshot: None,
    compresses_copy: bool = False,
    is_space_tight: Callable[[], bool] = lambda: False,
    between: Callable[[Replay], None] = lambda replay: None,
) -> Built:
    """Create a store with the state at the point that `reading` leads to: load the snapshot, and replay the changes.
    A copy of the snapshot is kept in the directory `scratch` while it is loaded.

    Args:
      bump_base: the revision to which the bump is added, by default the point's.
      inspect: called with the snapshot before it is loaded.
      compresses_copy: whether the temporary copy of the snapshot is compressed.
      is_space_tight: whether the store's build saves space rather than time. Called after `inspect`.
      between: called at moments when the store has a complete revision: before each change that has no key events,
        and at the end.
    """
    with reading.snapshot(scratch, partial(progress.bar, "Reading"), compresses=compresses_copy) as snapshot:
        inspect(snapshot)
        snapshot.begin_last_pass()
        found = restore.fill(store, snapshot, Options(), with_alarms=False, saves_space=is_space_tight())
    first = found.revision
    with closing(RocksEngine(store)) as engine, progress.bar("Replaying") as show:
        replay = Replay(engine, found)
        with closing(reading.changes()) as changes:
            for change in changes:
                if not change.events:
                    between(replay)
                replay.apply(change)
                show(replay.revision - first, reading.last_revision - first, f"revision {replay.revision}")
        between(replay)
        # The final revision is `bump_base` plus the option, so the distance to that base is added too.
        bump = options.bump_revision + (0 if bump_base is None else bump_base - replay.revision)
        found = replay.finish(bump=bump, mark_compacted=options.mark_compacted)
        engine.flush()
        return Built(found, replay.fingerprint())


def _warn(text: str) -> None:
    print(f"kvorum: warning: {text}", file=sys.stderr)
