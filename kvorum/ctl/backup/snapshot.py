"""The commands `snapshot save`, `rotate` and `status`. The files have etcd's snapshot format.

A download gets its name only after its checksum has been verified and the file is durable (atomic_write). On standard
output, only a verified download gets its last bytes. status also reads files that etcd's tools have saved.
"""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, redirect_stdout
from pathlib import Path

import click
from google.protobuf.message import DecodeError

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.backup import daily_record, snapshot_file, unpacking
from kvorum._shared.bbolt import Damaged, Database
from kvorum._shared.cli import progress
from kvorum._shared.filesystem import atomic_write
from kvorum.ctl.backup.destinations import Destination, File, StandardOutput, refuse_url
from kvorum.ctl.backup.download import Download
from kvorum.ctl.backup.rotated_files import Setback
from kvorum.ctl.backup.rotation import Rotation
from kvorum.ctl.backup.space import MemberSpace
from kvorum.ctl.base.connections import asking
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.options import Command, Group, Settings, with_settings
from kvorum.ctl.base.parameter_types import Duration
from kvorum.ctl.base.printer import SnapshotStatus
from kvorum.sync.client import Client

ATTEMPTS = 3
"""How many times the download of a snapshot is started if its connections fail."""
_DELETED = b"t"
"""The suffix that marks a deletion in a snapshot's bucket "key". It follows the revision (8 bytes, "_", 8 bytes)."""


@click.group("snapshot", cls=Group, short_help="Manages snapshots of a node")
def snapshot() -> None:
    """Saves and inspects snapshot files. A snapshot contains all keys, their history and the leases. etcd's tools can
    restore it."""


@snapshot.command("save", cls=Command, short_help="Stores a snapshot of a node to a file")
@click.argument("filename", nargs=-1, type=click.Path(allow_dash=True), metavar="FILENAME")
@with_settings
def save(settings: Settings, filename: tuple[str, ...]) -> None:
    """Saves a snapshot to FILENAME. --endpoints must name exactly one endpoint. --command-timeout applies to each
    chunk, not to the whole transfer.

    With - as FILENAME, it writes the snapshot to standard output, and fails if that is incomplete."""
    settings.ignore_format()
    if len(filename) != 1:
        raise Failure(Exit.BAD_ARGS, "snapshot save expects one argument")
    refuse_url(filename[0], "save")
    _require_one_endpoint(settings)
    if filename[0] == "-":
        _stream(settings)
        return
    try:
        _save(settings, Path(filename[0]))
    except OSError as error:
        advice = ". To write to standard output, use `snapshot save -`" if filename[0] == "/dev/stdout" else ""
        raise Failure(Exit.IO, f"{error}{advice}") from None


@snapshot.command("rotate", cls=Command, short_help="Adds a snapshot to a directory, and removes old ones")
@click.argument("location", type=click.Path(), metavar="DIRECTORY")
@click.option("--retention", default="7d", type=Duration(), help="How long snapshots are kept.  [default: 7d]")
@click.option(
    "--record",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Record the outcome in this directory, for the member's metrics.",
)
@with_settings
def rotate(settings: Settings, location: str, retention: float, record: Path | None) -> None:
    """Saves a snapshot as DIRECTORY/TIME.db, and then removes those that it has saved of this cluster and that are
    older than --retention. Other files stay. If the cluster's revision has gone back, it saves the snapshot, keeps the
    earlier ones, and fails until they are moved away.

    If space is short, it first removes the oldest ones, but never the newest intact one. On a disk that a member uses,
    it fails rather than take the space that the member needs. --endpoints must name exactly one endpoint.
    """
    settings.ignore_format()
    directory = Path(location)
    try:
        with _recorded(record):
            refuse_url(location, "rotate")
            _require_one_endpoint(settings)
            _rotate(settings, directory, retention)
    except OSError as error:
        reason = str(error) if error.filename else error.strerror
        raise Failure(Exit.IO, f"cannot keep snapshots in {directory}: {reason}") from None


def _rotate(settings: Settings, directory: Path, retention: float) -> None:
    """Lock the directory, save a new snapshot in it, and remove those that are older than `retention` seconds.

    The first chunk shows the snapshot's size, and old snapshots are then removed if space is short. After each later
    chunk, the free space is checked again.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    space = MemberSpace(directory, settings.endpoints, lambda: asking(settings, settings.command_timeout))
    rotation = Rotation(space, print)
    with rotation.locked():
        rotation.remove_partial()
        try:
            space.measure()
            with settings.connected() as client:
                header = client.status_response().header
        except errors.KvorumError as error:
            raise Failure(Exit.BAD_CONNECTION, f"cannot ask {settings.endpoints[0]}: {error.text}") from None
        new = rotation.begin(header.cluster_id, header.revision)
        has_begun = False

        def admit(remaining: int) -> None:
            nonlocal has_begun
            if has_begun:
                space.check(remaining)
            else:
                rotation.label(new)
                rotation.make_room(remaining)
                has_begun = True

        try:
            _save(settings, new.path, admit)
        except OSError:
            if rotation.setback:  # the snapshots that it keeps may be what fills the disk
                warn(_described(rotation.setback))
            raise
        rotation.expire(new.path.stat().st_mtime - retention)
        if rotation.setback:
            raise Failure(Exit.ERROR, _described(rotation.setback))


def _described(setback: Setback) -> str:
    """The message that the cluster's revision has gone back, with the command that accepts this."""
    directory = shlex.quote(str(setback.run.path.parent.absolute()))
    moment = setback.run.path.stem
    names = " ".join(run.path.name for run in setback.earlier)
    return (
        f"the revision has gone back from {setback.former_revision} to {setback.run.revision} before {moment}, so the "
        "earlier snapshots are kept.\n"
        "If the cluster has lost its data, restore one of them. If they are another cluster's, correct --endpoints or "
        "use another directory. To accept the new revision, as after a restore, move them aside:\n"
        f"  (cd {directory} && mkdir -p before-{moment} && mv {names} before-{moment}/)"
    )


@contextmanager
def _recorded(directory: Path | None) -> Iterator[None]:
    """Record in `directory`, if one is given, whether the block has succeeded."""
    succeeded = False
    try:
        yield
        succeeded = True
    finally:
        if directory is not None:
            try:
                daily_record.write(directory, succeeded=succeeded)
            except OSError as error:
                if succeeded:
                    raise
                warn(f"cannot record the failure: {error}")


def _require_one_endpoint(settings: Settings) -> None:
    if len(settings.endpoints) != 1:
        listed = " ".join(settings.endpoints)
        raise Failure(Exit.BAD_ARGS, f"snapshot must be requested to one selected node, not multiple [{listed}]")


def _save(settings: Settings, target: Path, admit: Callable[[int], None] | None = None) -> None:
    """Download a snapshot to `target`, by way of a partial file. Raises OSError and Failure.

    `admit` is called after each chunk with the number of bytes that remain. It can raise to stop the download.
    """
    try:
        with settings.connected() as client, atomic_write(target) as file:
            version = client.status_response().storageVersion
            _download(settings, client, File(file), admit)
    except errors.KvorumError as error:
        raise Failure(Exit.INTERRUPTED, error.text) from None
    print(f"Snapshot saved at {target}")
    if version:  # etcd reports none before 3.6
        print(f"Server version {version}")


def _stream(settings: Settings) -> None:
    """Download a snapshot to standard output. Raises Failure."""
    output = StandardOutput()
    try:
        # A prompt for the password must not become part of the snapshot.
        with redirect_stdout(sys.stderr), settings.connected() as client:
            _download(settings, client, output)
    except errors.KvorumError as error:
        outcome = f"incomplete after {output.written_bytes} bytes" if output.written_bytes else "empty"
        raise Failure(Exit.INTERRUPTED, f"{error.text}. The output is {outcome}: discard it") from None
    except OSError as error:
        raise Failure(Exit.IO, f"cannot write the snapshot to standard output: {error.strerror}") from None


def _download(
    settings: Settings, client: Client, destination: Destination, admit: Callable[[int], None] | None = None
) -> None:
    """Write a snapshot to `destination`, in up to ATTEMPTS attempts.

    A download cannot be resumed, so each further attempt starts from the beginning, on a new connection. There is none
    if the destination cannot take back what it has got.
    """
    began = time.monotonic()
    with progress.bar("Saving") as show, ExitStack() as clients:

        def copy(download: Download) -> None:
            for chunk in download.chunks():
                received, total = download.received_bytes, download.total_bytes
                show(received, total, "" if total else f"measuring the store, {time.monotonic() - began:.0f} s")
                if chunk:
                    destination.write(chunk, is_last=download.is_complete)
                    if admit is not None:
                        admit(total - received)

        for attempt in range(1, ATTEMPTS + 1):
            try:
                with closing(Download(client, client.timeout)) as download:
                    copy(download)
                return
            except (errors.ConnectionLost, errors.DeadlineExceeded) as error:
                # Retries are for a connection that breaks, or stalls in the middle of a transfer. A timeout before the
                # first byte is neither: the node has delivered no data in this attempt, so the command fails.
                never_began = isinstance(error, errors.DeadlineExceeded) and not download.received_bytes
                if never_began or attempt == ATTEMPTS or not destination.rewind():
                    raise
                warn(f"starting the snapshot again: {error.text}")
            client.close()
            client = clients.enter_context(settings.client(settings.endpoints[0]))


@snapshot.command("status", cls=Command, short_help="Gets the status of a snapshot file")
@click.argument("filename", nargs=-1, type=click.Path(), metavar="FILENAME")
@with_settings
def status(settings: Settings, filename: tuple[str, ...]) -> None:
    """Prints the hash, revision, total keys, total size and storage version of the snapshot file FILENAME. Reads the
    whole file, and verifies its checksum if it has one. A .gz or .zip file is first unpacked in $TMPDIR."""
    if len(filename) != 1:
        raise Failure(Exit.BAD_ARGS, "snapshot status requires exactly one argument")
    refuse_url(filename[0], "status")
    printer = settings.printer()
    printer.refuse("protobuf")
    with open_snapshot(Path(filename[0])) as database, progress.bar("Reading") as show:
        found = _status_of(database, show)
    printer.snapshot_status(found)


@contextmanager
def open_snapshot(path: Path) -> Iterator[Database]:
    """Open a snapshot file, which may be compressed, and verify its checksum. A copy of a database file has none.

    Raises:
      Failure: the file can't be read, or it is damaged. Damaged and decoding errors that are raised inside the context
        are converted to Failure too.
    """
    try:
        with unpacking.opened(path, activity=progress.bar) as file:
            with progress.clock("Verifying the checksum"):
                database = snapshot_file.verified(file.fileno())
            yield database
    except (OSError, unpacking.CannotUnpack) as error:
        raise Failure(Exit.ERROR, str(error)) from None
    except (Damaged, DecodeError, UnicodeDecodeError) as error:
        raise Failure(Exit.ERROR, f"{path} is damaged: {error}") from None


def _status_of(database: Database, show: progress.Update) -> SnapshotStatus:
    """Compute a snapshot's status. As in etcdutl, the hash is a CRC-32C of all bucket names, keys and values."""
    import google_crc32c  # lazily: without its C extension, the import prints a warning

    extend: Callable[[int, bytes], int] = google_crc32c.extend
    crc = 0
    revision = 0
    keys = set[bytes]()
    version = ""
    for name in database.buckets:
        crc = extend(crc, name)
        for leaf in database.leaves(name):
            show(database.walked, 1)
            for key, value in leaf:
                crc = extend(crc, key + value)
                # This bucket has every stored change, in revision order. Replaying them gives the present keys.
                if name == b"key":
                    revision = int.from_bytes(key[:8], "big")
                    change = keys.discard if key[17:] == _DELETED else keys.add
                    change(pb.KeyValue.FromString(value).key)
                elif (name, key) == (b"meta", b"storageVersion"):
                    version = value.decode("utf-8", "replace")
    return SnapshotStatus(crc, revision, len(keys), database.size, version)
