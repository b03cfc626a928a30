"""The `snapshot save` and `snapshot status` commands. The files have etcd's snapshot format.

save writes to NAME.part, checks the checksum, syncs the file and then renames it. So after a crash NAME is complete or
does not exist. status also reads files that etcd's tools have saved.
"""

from __future__ import annotations

import hashlib
import mmap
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
from kvorum.core.snapshot import CHECKSUM_BYTES
from kvorum.ctl.crc32c import Crc32c
from kvorum.ctl.errors import Exit, Failure
from kvorum.ctl.options import Command, Group, Settings, with_settings
from kvorum.ctl.printer import SnapshotStatus

_HASH_BYTES = 1 << 20
_DELETED = b"t"
"""The suffix that marks a deletion. It follows the change's revision (8 bytes, "_", 8 bytes)."""


@click.group("snapshot", cls=Group, short_help="Manages snapshots of a node")
def snapshot() -> None:
    """Saves and inspects snapshot files. A snapshot contains all keys, their history and the leases. etcd's tools can
    restore it."""


@snapshot.command("save", cls=Command, short_help="Stores a snapshot of a node to a file")
@click.argument("filename", nargs=-1, type=click.Path(path_type=Path))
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
        _sync_dir(target.parent)
    except OSError as error:
        part.unlink(missing_ok=True)
        raise Failure(Exit.IO, str(error)) from None
    except errors.KvorumError as error:
        part.unlink(missing_ok=True)
        raise Failure(Exit.INTERRUPTED, error.text) from None
    print(f"Snapshot saved at {target}")
    print(f"Server version {version}")


@snapshot.command("status", cls=Command, short_help="Gets the status of a snapshot file")
@click.argument("filename", nargs=-1, type=click.Path(path_type=Path))
@with_settings
def status(settings: Settings, filename: tuple[Path, ...]) -> None:
    """Prints the hash, revision, total keys, total size and storage version of the snapshot file FILENAME. Reads the
    whole file, and verifies its checksum if it has one."""
    if len(filename) != 1:
        raise Failure(Exit.BAD_ARGS, "snapshot status requires exactly one argument")
    printer = settings.printer()
    printer.refuse("protobuf")
    with mapped(filename[0]) as data, progress.bar("Reading") as show:
        found = _status_of(data, show)
    printer.snapshot_status(found)


@contextmanager
def mapped(path: Path) -> Iterator[memoryview]:
    """Map a snapshot file into memory and verify its checksum. A plain copy of a database file has no checksum.

    Raises:
      Failure: the file can't be read, or it is damaged. Damaged and decoding errors that are raised inside the context
        are converted to Failure too.
    """
    try:
        with open(path, "rb") as file:
            if not os.fstat(file.fileno()).st_size:
                raise Damaged("the file is empty")
            data = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        Database.from_bytes(data)  # gives a better error than the checks below if the file is not a database
        if len(data) % 512 not in (0, CHECKSUM_BYTES):
            raise Damaged("it is cut off, or has extra bytes at its end")
        if len(data) % 512 and hashlib.sha256(data[:-CHECKSUM_BYTES]).digest() != data[-CHECKSUM_BYTES:]:
            raise Damaged("the checksum at its end is wrong")
        yield data
    except OSError as error:
        raise Failure(Exit.ERROR, str(error)) from None
    except (Damaged, DecodeError, UnicodeDecodeError) as error:
        raise Failure(Exit.ERROR, f"{path} is damaged: {error}") from None


def _status_of(data: memoryview, progress: Callable[[int, int], None]) -> SnapshotStatus:
    database = Database.from_bytes(data)
    crc = Crc32c()
    gathered = bytearray()
    revision, keys, read = 0, set[bytes](), 0
    version = ""
    for name in database.buckets:
        gathered += name
        for key, value in database.entries(name):
            gathered += key
            gathered += value
            if name == b"key":
                revision = int.from_bytes(key[:8], "big")
                change = keys.discard if key[17:] == _DELETED else keys.add
                change(pb.KeyValue.FromString(value).key)
            elif (name, key) == (b"meta", b"storageVersion"):
                version = value.decode("utf-8", "replace")
            if len(gathered) > _HASH_BYTES:
                read += len(gathered)
                progress(read, len(data))
                crc.update(bytes(gathered))
                gathered.clear()
    crc.update(bytes(gathered))
    return SnapshotStatus(crc.value, revision, len(keys), database.size, version)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def _sync_dir(path: Path) -> None:
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
