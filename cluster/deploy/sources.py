"""Reads the backup that the option RESTORE names, so that a wrong or damaged one is refused before any host is changed.

The options AT and HISTORY choose a point of an archive. AT can also give the checksum that a snapshot must have.

In an archive, a *history* is the life of one cluster between two restores, and a *chain* is a snapshot and the changes
that follow it without a gap.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import IO

from cluster.datadir.restore import store_size
from cluster.deploy.inventory import Backup
from cluster.deploy.keyring import Source
from cluster.deploy.steps import Refusal
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import choice, encryption, past, point, snapshot_file, unpacking
from kvorum._shared.backup.archive import Archive, ArchiveError, Catalogue
from kvorum._shared.backup.objects import StoreError
from kvorum._shared.backup.point import ExactPoint, Reading, Target
from kvorum._shared.backup.store import open_store
from kvorum._shared.bbolt import Damaged, Database
from kvorum._shared.cli import times

Note = Callable[[str], None]
_FLAGS = {"--history ": "HISTORY=", "--age-identity FILE": "the file {key}"}
"""Maps the command-line flags that an archive's errors name to the playbook's equivalents."""


def inspect(backup: Backup, path: str, key: str, known: Source | None, note: Note, now: float | None = None) -> Source:
    """Verify and describe the snapshot or archive that the option RESTORE names. Raises Refusal and OSError.

    Args:
      path: where the backup is for this machine: `backup.location`, or the copy that was fetched from `backup.host`.
      key: the file that may have the private key of an encrypted archive.
      known: what an earlier run of the same restore has read. For an archive it is used again, because the same
        value of AT may mean another point by now.
      now: the time from which a relative moment is counted.
    """
    # An archive directory on a host is fetched as a tar file.
    if backup.host and _is_tar(path):
        path = _unpacked(path)
    if not backup.is_bucket and not os.path.isdir(path):
        return of_snapshot(backup, path)
    if backup.checksum:
        raise Refusal(f"{backup} is an archive: AT='sha256 ...' is for a snapshot")
    if known and known.point:
        return replace(known, path=path)
    try:
        with _settings_of_bucket(backup), open_store(path, wait=False) as store:
            archive = Archive(store, encryption.load_identities([key] if os.path.exists(key) else []))
            return point.read(archive, _target(backup, now), lambda reading: _of_point(reading, path), note)
    except point.Broken as broken:
        offer = f" To restore it, use AT='point {broken.last_good}'" if broken.last_good else ""
        raise Refusal(f"{broken}{offer}") from broken
    except (point.Outside, ArchiveError, StoreError, encryption.EncryptionError, ValueError) as error:
        text = str(error)
        for flag, option in _FLAGS.items():
            text = text.replace(flag, option.format(key=key))
        raise Refusal(f"cannot restore {backup}: {text}") from error


def _is_tar(path: str) -> bool:
    """Whether the file is an uncompressed tar file. tarfile alone can take a snapshot for one."""
    with open(path, "rb") as file, contextlib.suppress(Damaged):
        snapshot_file.database(file.fileno())
        return False
    with contextlib.suppress(tarfile.TarError), tarfile.open(path, "r:"):
        return True
    return False


def _unpacked(path: str) -> str:
    directory = tempfile.mkdtemp(dir=os.path.dirname(path))
    with tarfile.open(path) as archive:
        for entry in archive:  # a host need not be trustworthy, and older Pythons have no filter
            if entry.isfile() and not Path(entry.name).is_absolute() and ".." not in Path(entry.name).parts:
                archive.extraction_filter = lambda checked, _: checked
                archive.extract(entry, directory, set_attrs=False)
    return directory


@contextlib.contextmanager
def _opened(backup: Backup, path: str) -> Iterator[IO[bytes]]:
    """Open a snapshot that may be compressed. Raises Refusal and OSError."""
    try:
        with unpacking.opened(path) as file:
            yield file
    except unpacking.CannotUnpack as error:
        raise Refusal(f"cannot restore {backup}: {error}") from error


def of_snapshot(backup: Backup, path: str, *, counts_keys: bool = True) -> Source:
    """Verify and describe the snapshot file at `path`. Raises Refusal and OSError.

    Without `counts_keys`, the result has neither the number of keys nor the disk space that a restore needs.
    """
    with _opened(backup, path) as file:
        if backup.moment or backup.history:
            raise Refusal(f"{backup.location} is a snapshot, which has one moment: AT and HISTORY are for archives")
        try:
            database = snapshot_file.verified(file.fileno())
            if b"key" not in database.buckets:
                raise Damaged("it has no keys")
            revision_keys = [leaf[-1][0] for leaf in database.leaves(b"key") if leaf][-1:]
            meta = dict(database.entries(b"meta"))
            keys = past.keys_in(database) if counts_keys else None
            is_compressed = not os.path.samestat(os.fstat(file.fileno()), os.stat(path))
            meter = _Meter(os.path.getsize(path) if is_compressed else 0)
            if counts_keys:
                meter.add(database)
            etcd_members = _etcd_members(database)
        except (Damaged, ValueError) as damage:
            raise Refusal(f"{backup} is not an intact snapshot of kvorum or etcd: {damage}") from damage
        # The revision is that of the last stored change, or of a compaction if that has removed the last changes.
        revision_keys += [meta.get(name, b"") for name in (b"scheduledCompactRev", b"finishedCompactRev")]
        revision = max(1, *(int.from_bytes(key[:8], "big") for key in revision_keys))
        has_checksum = bool(snapshot_file.stored_checksum(file.fileno()))
    with open(path, "rb") as given:
        checksum = hashlib.file_digest(given, "sha256").hexdigest()
    if backup.checksum not in ("", checksum):
        raise Refusal(
            f"{backup} is not the snapshot that AT names: its SHA-256 is {checksum}. Give RESTORE the place of that "
            "snapshot, or leave AT out to restore this one"
        )
    time = "" if backup.host else f"the file is from {point.show_time(os.path.getmtime(path))}"
    found = Source(path, database.size, revision, revision, time=time, checksum=checksum, has_checksum=has_checksum)
    return replace(found, keys=keys, etcd_members=etcd_members, footprint=meter.footprint if counts_keys else None)


class _Meter:
    """Adds up the disk space that a host needs to restore a backup: for the copy of its snapshot, and for the store
    that the snapshot and the later changes become."""

    def __init__(self, copied_bytes: int = 0) -> None:
        self.footprint = copied_bytes

    def add(self, piece: Database | pb.Change) -> None:
        if isinstance(piece, Database):
            self.footprint += piece.size + store_size.estimate(piece).upper.file_bytes
        else:
            self.footprint += store_size.most_for_change(piece)


def _etcd_members(database: Database) -> dict[str, str]:
    """The names of etcd's members by ID, or {} for a snapshot of kvorum. Only etcd fills the bucket `cluster`."""
    if not dict(database.entries(b"cluster")):
        return {}
    return {id.decode(): json.loads(member).get("name") or id.decode() for id, member in database.entries(b"members")}


def newest_in(bucket: Backup, note: Note) -> Source | None:
    """The newest state of the archive in a bucket, or None if it cannot be read.

    This needs no decryption key. A failure is only reported through `note`, because a member must be able to continue
    alone (the option SURVIVOR) without the archive.
    """
    try:
        with _settings_of_bucket(bucket), open_store(bucket.location, wait=False) as store:
            archive = Archive(store, [])
            catalogue = archive.catalogue()
            last_point = _last_point(archive, catalogue, note)
    except (ArchiveError, StoreError, encryption.EncryptionError) as error:
        note(f"cannot tell whether {bucket} has newer data: {error}")
        return None
    return Source(bucket.location, 0, catalogue.highest_revision, catalogue.highest_revision, last_point)


def _last_point(archive: Archive, catalogue: Catalogue, note: Note) -> str:
    """The exact point that a restore without the option AT would restore now, or "" if that restore would fail, or the
    operator would have to choose among several histories."""
    try:
        history = choice.make(archive, catalogue, Target(), note).history
    except point.Unavailable:
        return ""
    chain = max(catalogue.chains_of(history), key=lambda chain: chain.end.position, default=None)
    if chain is None or chain.broken:
        return ""
    end = chain.end
    return str(ExactPoint(chain.generation, end.revision, end.position.entry, choice.id_prefix(catalogue, history)))


def _target(backup: Backup, now: float | None) -> Target:
    """The point of the archive that AT and HISTORY ask for. Raises ValueError."""
    if found := re.fullmatch(r"(?:revision +)?([0-9]{1,19})", backup.moment):
        target = Target(int(found[1]))
    elif backup.moment.startswith("point "):
        target = Target.at(ExactPoint.parse(backup.moment.removeprefix("point ")))
    else:
        target = Target(time=times.parse(backup.moment, now) if backup.moment else None)
    return target.within(backup.history or None)


def _of_point(reading: Reading, path: str) -> Source:
    """Describe the point of an archive that `reading` leads to. This reads the snapshot and all changes up to that
    point, and so verifies them."""
    meter = _Meter(2 * _directory_bytes(path))  # on a host, packed and unpacked
    keys = past.keys_at(reading, meter.add)
    size = reading.chain.snapshot.size + reading.chain.change_bytes
    cluster = f"{reading.chain.snapshot.cluster_id:x}"
    highest = max(reading.catalogue.highest_revision, reading.point.revision)
    # The point records the revision from which the restore bumps, so that all members start at the same revision.
    exact = str(reading.point._replace(bump_base=highest))
    found = Source(
        path, size, reading.point.revision, highest, exact, point.show_time(reading.time), cluster=cluster, keys=keys
    )
    return replace(found, footprint=meter.footprint)


def _directory_bytes(path: str) -> int:
    """The total size of the files below `path`, or 0 for a bucket."""
    total = 0
    for directory, _, names in os.walk(path, followlinks=True):
        for name in names:
            with contextlib.suppress(FileNotFoundError):  # an agent has renamed or pruned it
                total += os.path.getsize(os.path.join(directory, name))
    return total


def own_settings() -> dict[str, str]:
    """The controller's AWS variables that a host can use for a bucket. Profiles and files are left out, because they
    would mean nothing there."""
    names = ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN", "REGION", "DEFAULT_REGION", "ENDPOINT_URL")
    return {f"AWS_{name}": os.environ[f"AWS_{name}"] for name in names if f"AWS_{name}" in os.environ}


@contextlib.contextmanager
def _settings_of_bucket(backup: Backup) -> Iterator[None]:
    """Put the backup's AWS settings into the environment for a while, in place of this machine's.

    A setting that names a missing file is left out, because that file may exist only on the hosts.
    """
    before = dict(os.environ)
    if "AWS_ACCESS_KEY_ID" in backup.environment:
        for name in [name for name in before if name.startswith("AWS_") and name != "AWS_CA_BUNDLE"]:
            del os.environ[name]
    os.environ.update(
        {name: text for name, text in backup.environment.items() if text[:1] != "/" or os.path.exists(text)}
    )
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(before)
