"""`kvorum snapshot restore ARCHIVE`: creates a new member's data directory from a point of a backup archive.

    snapshot ──decrypt──▶ a file without a name in DATA-DIR ──storage.snapshot.restore──▶ DATA-DIR/store
    changes up to the point (kvorum/backup/point.py)        ──storage.snapshot.replay───▶ DATA-DIR/store

The rest is as for a snapshot file (cluster/cli/restore.py), including the safety against crashes. The point is known
only after the changes have been read, so `snapshot_id` is set last. It covers the history, the point and the flags, but
not the chain, because all chains lead to the same data. Members that were restored to different points, for example
while an agent was still writing, therefore ignore each other.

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

from cluster.cli import restore, restore_target
from cluster.cli.restore import Options, Refused
from cluster.config.node import NodeConfig
from cluster.config.settings import ConfigError
from cluster.runtime.exits import Exit
from cluster.startup import data_dir
from kvorum import etcd_pb2 as pb
from kvorum._bbolt import Database
from kvorum._cli import progress, times
from kvorum.backup import encryption, layout, point
from kvorum.backup.archive import Archive, ArchiveError, DamagedPiece
from kvorum.backup.objects import StoreError, StoreUnavailable
from kvorum.backup.point import ExactPoint, Reading, Target
from kvorum.backup.store import open_store
from storage.engine.rocks import RocksEngine
from storage.snapshot import restore as from_snapshot
from storage.snapshot.replay import Replay


class Built(NamedTuple):
    found: from_snapshot.Found
    fingerprint: bytes


def main(
    settings: Mapping[str, str], location: str, identities: Sequence[str], target: Target, options: Options
) -> int:
    """Returns the exit code. Raises ConfigError for invalid settings."""
    return restore.run(settings, location, options, partial(_restore, location, identities, target, options))


def target_of(revision: int | None, time: str | None, exact: str | None) -> Target:
    """The target that the --to-* flags name. Raises ConfigError."""
    try:
        if exact is not None:
            return Target.at(ExactPoint.parse(exact))
        return Target(revision, None if time is None else times.parse(time))
    except ValueError as error:
        raise ConfigError(str(error)) from error


def _restore(location: str, identities: Sequence[str], target: Target, options: Options, config: NodeConfig) -> str:
    if options.skip_hash_check:
        _warn("--skip-hash-check has no effect: the pieces of an archive are always checked")
    with opened(location, identities) as archive:
        try:
            return point.read(archive, target, partial(_restore_from, config, options), _warn)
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


def _restore_from(config: NodeConfig, options: Options, reading: Reading) -> str:
    def inspect(snapshot: Database) -> None:
        restore.check_members(config, snapshot, options)
        for key, _ in snapshot.entries(b"alarm"):
            if pb.AlarmMember.FromString(key).alarm == pb.CORRUPT:
                _warn(f"a CORRUPT alarm was active in {reading.chain.snapshot.name}; run `kvorumctl backup verify`")

    with restore_target.restoring(config, 0):
        found, fingerprint = build(reading, Path(config.store_dir), Path(config.data_dir), options, inspect=inspect)
        history = reading.chain.snapshot.history
        checksum = hashlib.sha256(f"{history.id} {options.bump_revision} ".encode() + fingerprint).digest()
        data_dir.begin_restored(config, layout.restored_id(history, int.from_bytes(checksum[:8], "big")))
        restore.create_log(config)
    exact = reading.point
    return (
        f"{restore.summary(found)}\nRestored revision {exact.revision} of {point.show_time(reading.time)}. "
        f"Restore the other members with --to-point {exact}"
    )


def build(
    reading: Reading,
    store: Path,
    scratch: Path,
    options: Options,
    *,
    inspect: Callable[[Database], None] = lambda snapshot: None,
    between: Callable[[Replay], None] = lambda replay: None,
) -> Built:
    """Create a store with the reading's point. The snapshot is kept in `scratch` while it is loaded.

    Args:
      inspect: called with the snapshot before it is loaded.
      between: called before each change other than events, and at the end, when the current revision is complete.
    """
    with reading.snapshot(scratch, partial(progress.bar, "Reading")) as snapshot:
        inspect(snapshot)
        found = restore.fill(store, snapshot, Options(), with_alarms=False)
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
        found = replay.finish(bump=options.bump_revision, mark_compacted=options.mark_compacted)
        engine.flush()
        return Built(found, replay.fingerprint())


def _warn(text: str) -> None:
    print(f"kvorum: warning: {text}", file=sys.stderr)
