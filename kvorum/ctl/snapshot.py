"""The `snapshot save` and `snapshot status` commands. The files have etcd's snapshot format.

save writes to NAME.part, checks the checksum, syncs the file and then renames it. So after a crash NAME is complete or
does not exist. status also reads files that etcd's tools have saved.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from google.protobuf.message import DecodeError

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._bbolt import Damaged, Database
from kvorum._cli import progress
from kvorum._files import sync_dir
from kvorum.backup import snapshot_file
from kvorum.ctl.errors import Exit, Failure
from kvorum.ctl.options import Command, Group, Settings, with_settings
from kvorum.ctl.printer import SnapshotStatus

_DELETED = b"t"
"""The suffix that marks a deletion. It follows the change's revision (8 bytes, "_", 8 bytes)."""


@click.group("snapshot", cls=Group, short_help="Manages snapshots of a node")
def snapshot() -> None:
    """Saves and inspects snapshot files. A snapshot contains all keys, their history and the leases. etcd's tools can
    restore it."""


@snapshot.command("save", cls=Command, short_help="Stores a snapshot of a node to a file")
@click.argument("filename", nargs=-1, type=click.Path(path_type=Path), metavar="FILENAME")
@with_settings
def save(settings: Settings, filename: tuple[Path, ...]) -> None:
    """Saves a snapshot to FILENAME. --endpoints must name exactly one endpoint. --command-timeout applies to each
    chunk, not to the whole transfer."""
    settings.ignore_format()
    if len(filename) != 1:
        raise Failure(Exit.BAD_ARGS, "snapshot save expects one argument")
    settings = settings.last_endpoints_only()
    if len(settings.endpoints) != 1:
        listed = " ".join(settings.endpoints)
        raise Failure(Exit.BAD_ARGS, f"snapshot must be requested to one selected node, not multiple [{listed}]")
    (target,) = filename
    part = target.with_name(target.name + ".part")
    try:
        with settings.connected() as client, open(part, "wb", opener=_private) as file:
            version = client.status_response().storageVersion
            with progress.bar("Saving") as show:
                client.snapshot(file, progress=show)
            file.flush()
            os.fsync(file.fileno())
        part.rename(target)
        sync_dir(target.parent)
    except OSError as error:
        part.unlink(missing_ok=True)
        raise Failure(Exit.IO, str(error)) from None
    except errors.KvorumError as error:
        part.unlink(missing_ok=True)
        raise Failure(Exit.INTERRUPTED, error.text) from None
    print(f"Snapshot saved at {target}")
    print(f"Server version {version}")


@snapshot.command("status", cls=Command, short_help="Gets the status of a snapshot file")
@click.argument("filename", nargs=-1, type=click.Path(path_type=Path), metavar="FILENAME")
@with_settings
def status(settings: Settings, filename: tuple[Path, ...]) -> None:
    """Prints the hash, revision, total keys, total size and storage version of the snapshot file FILENAME. Reads the
    whole file, and verifies its checksum if it has one."""
    if len(filename) != 1:
        raise Failure(Exit.BAD_ARGS, "snapshot status requires exactly one argument")
    printer = settings.printer()
    printer.refuse("protobuf")
    with open_snapshot(filename[0]) as database, progress.bar("Reading") as show:
        found = _status_of(database, show)
    printer.snapshot_status(found)


@contextmanager
def open_snapshot(path: Path) -> Iterator[Database]:
    """Open a snapshot file and verify its checksum. A plain copy of a database file has no checksum.

    Raises:
      Failure: the file can't be read, or it is damaged. Damaged and decoding errors that are raised inside the context
        are converted to Failure too.
    """
    try:
        with open(path, "rb") as file:
            yield snapshot_file.verified(file.fileno())
    except OSError as error:
        raise Failure(Exit.ERROR, str(error)) from None
    except (Damaged, DecodeError, UnicodeDecodeError) as error:
        raise Failure(Exit.ERROR, f"{path} is damaged: {error}") from None


def _status_of(database: Database, show: progress.Update) -> SnapshotStatus:
    import google_crc32c  # lazily: without its C extension, the import prints a warning

    extend: Callable[[int, bytes], int] = google_crc32c.extend
    crc, revision, keys, version = 0, 0, set[bytes](), ""
    for name in database.buckets:
        crc = extend(crc, name)
        for leaf in database.leaves(name):
            show(database.walked, 1)
            for key, value in leaf:
                crc = extend(crc, key + value)
                if name == b"key":
                    revision = int.from_bytes(key[:8], "big")
                    change = keys.discard if key[17:] == _DELETED else keys.add
                    change(pb.KeyValue.FromString(value).key)
                elif (name, key) == (b"meta", b"storageVersion"):
                    version = value.decode("utf-8", "replace")
    return SnapshotStatus(crc, revision, len(keys), database.size, version)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
