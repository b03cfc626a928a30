"""Opens a snapshot file that may be compressed with gzip or zip.

    plain file ─────────────────────────────────────────────────────────────▶ the file itself
    gzip ───────────────────────────────┬─▶ check the size ──▶ unpack ──────▶ a temporary file without a name
    zip ──▶ its only bbolt database ────┘

The content decides, not the name. k3s and RKE2 zip the snapshot alone. RKE adds the cluster's state, as NAME.rkestate.

A database is read in random order, so it has to be unpacked first. The copy has no name and only its owner could read
it, so neither a signal nor a crash leaves it behind. A database states its size in its first pages, so a file that is
too large, or is no snapshot, is refused before anything is written.
"""

from __future__ import annotations

import errno
import gzip
import os
import shutil
import stat
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import IO

from kvorum._shared import bbolt
from kvorum._shared.backup.streams import CHUNK_BYTES
from kvorum._shared.cli import progress

UNPACKED_BYTES_MAX = 64 << 30
"""The size of the largest database that is unpacked."""
TRAILING_BYTES_MAX = 64 << 20
"""How much may follow the database. A snapshot has a checksum there, and etcd's own file up to 16 MiB of free pages."""

_MIB = 1 << 20
_GZIP = "a gzip file"
_ZIP = "a zip file"
_SIGNATURES = {
    _GZIP: (0, (b"\x1f\x8b",)),
    _ZIP: (0, (b"PK\x03\x04", b"PK\x05\x06")),
    "compressed with zstd": (0, (b"\x28\xb5\x2f\xfd", b"\x50\x2a\x4d\x18")),
    "compressed with xz": (0, (b"\xfd7zXZ\0",)),
    "compressed with bzip2": (0, (b"BZh",)),
    "compressed with lz4": (0, (b"\x04\x22\x4d\x18",)),
    "a 7z archive": (0, (b"7z\xbc\xaf\x27\x1c",)),
    "a tar archive": (257, (b"ustar",)),
    "encrypted with age": (0, (b"age-encryption.org/", b"-----BEGIN AGE ")),
    "encrypted with PGP": (0, (b"-----BEGIN PGP MESSAGE",)),
    "encrypted with openssl": (0, (b"Salted__",)),
}
"""For each format, the offset and the possible values of the bytes that identify it."""
_ZIP_ENCRYPTED = 0x1
_NAMES_SHOWN = 5
_REMEDY = "Extract the snapshot, and give that file"
_SAVE_FIRST = "Save the snapshot in a file, and give that file"

Path = str | os.PathLike[str]
Activity = Callable[[str], AbstractContextManager[progress.Update]]


class CannotUnpack(Exception):
    """The error for a file from which no snapshot can be extracted. The text names the file and the cause."""


@contextmanager
def opened(path: Path, directory: Path | None = None, activity: Activity = progress.task) -> Iterator[IO[bytes]]:
    """Yield the uncompressed content of the snapshot file `path`, as a regular file. The snapshot is not verified.

    Args:
      directory: an existing directory whose disk holds the unpacked copy. The default is $TMPDIR or /tmp.
      activity: reports the unpacking. With `progress.bar`, a terminal shows it too.
    Raises:
      CannotUnpack: the file is a pipe or has another known format. Or it is compressed, and is cut off, corrupt,
        encrypted or too large, or does not contain exactly one snapshot.
      OSError: the file cannot be read, or the copy cannot be written. The number is ENOSPC if it does not fit.
    """
    if os.fspath(path) == "-" and not os.path.exists(path):
        raise CannotUnpack(f"a snapshot cannot be read from standard input. {_SAVE_FIRST}")
    with open(path, "rb") as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise CannotUnpack(f"{path} is a pipe or a device. {_SAVE_FIRST}")
        kind = _format_of(file.read(bbolt.HEAD_BYTES))
        file.seek(0)
        if not kind:
            yield file
            return
        if kind not in (_GZIP, _ZIP):
            raise CannotUnpack(f"{path} is {kind}, but only gzip and zip are unpacked. {_REMEDY}")
        with tempfile.TemporaryFile(buffering=0, dir=directory) as copy:
            with _decoding(path), _content(path, file, kind) as content, activity("Unpacking") as show:
                _unpack(path, content, copy, directory, show)
            copy.seek(0)
            yield copy


def _format_of(head: bytes) -> str:
    """The key of _SIGNATURES for a file that begins with `head`, or "". A bbolt database has none of them."""
    return next((kind for kind, (at, values) in _SIGNATURES.items() if head.startswith(values, at)), "")


@contextmanager
def _decoding(path: Path) -> Iterator[None]:
    """Turn the errors of gzip and zipfile into CannotUnpack."""
    try:
        yield
    except EOFError:
        raise CannotUnpack(f"{path} is cut off: its compressed data ends too early") from None
    except (gzip.BadGzipFile, zipfile.BadZipFile, zlib.error, UnicodeDecodeError) as error:
        raise CannotUnpack(f"{path} has corrupt compressed data: {error}") from None
    except NotImplementedError as error:
        raise CannotUnpack(f"{path} uses an unsupported feature of zip: {error}. {_REMEDY}") from None


@contextmanager
def _content(path: Path, file: IO[bytes], kind: str) -> Iterator[IO[bytes] | gzip.GzipFile]:
    """Yield a stream that decompresses the snapshot in `file`."""
    with ExitStack() as stack:
        if kind == _GZIP:
            yield stack.enter_context(gzip.GzipFile(fileobj=file))
        elif zipfile.is_zipfile(file):
            archive = stack.enter_context(zipfile.ZipFile(file))
            yield stack.enter_context(archive.open(_snapshot_entry(path, archive)))
        else:
            raise CannotUnpack(f"{path} is cut off: a zip file ends with the list of its files, which is missing")


def _snapshot_entry(path: Path, archive: zipfile.ZipFile) -> zipfile.ZipInfo:
    """The only file in `archive` that is a bbolt database."""
    files = [entry for entry in archive.infolist() if not entry.filename.endswith("/")]
    if not files:
        raise CannotUnpack(f"{path} is an empty zip file")
    snapshots = []
    for entry in files:
        if entry.header_offset < 0:
            raise zipfile.BadZipFile("a part of the file is missing")
        if entry.flag_bits & _ZIP_ENCRYPTED:
            raise CannotUnpack(f"{path} is encrypted with a password. {_REMEDY}")
        # zipfile knows further methods, but does not limit the memory that they use.
        if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
            raise CannotUnpack(f"{path} uses a compression method other than deflate. {_REMEDY}")
        with archive.open(entry) as content:
            if bbolt.stated_size(content.read(bbolt.HEAD_BYTES)):
                snapshots.append(entry)
    if not snapshots:
        raise CannotUnpack(f"{path} contains no snapshot, only {_listed(files)}")
    if len(snapshots) > 1:
        raise CannotUnpack(
            f"{path} contains {len(snapshots)} snapshots: {_listed(snapshots)}. Extract one, and give that file"
        )
    return snapshots[0]


def _listed(entries: list[zipfile.ZipInfo]) -> str:
    names = ", ".join(repr(entry.filename) for entry in entries[:_NAMES_SHOWN])
    return f"{names}, ..." if entries[_NAMES_SHOWN:] else names


def _unpack(
    path: Path, content: IO[bytes] | gzip.GzipFile, copy: IO[bytes], directory: Path | None, show: progress.Update
) -> None:
    """Write `content` to `copy`, which is an unbuffered file in `directory`."""
    chunk = content.read(bbolt.HEAD_BYTES)
    size = _checked_size(path, chunk)
    place = directory or tempfile.gettempdir()
    remedy = "Free some space" if directory else "Free some space, or set TMPDIR to another directory"
    disk = shutil.disk_usage(place)
    if disk.total and disk.free < size:
        shortage = f"{path} needs {-(-size // _MIB)} MiB when unpacked, but {place} has {disk.free // _MIB} MiB free"
        raise OSError(errno.ENOSPC, f"{shortage}. {remedy}")
    while chunk:
        if copy.tell() + len(chunk) > size + TRAILING_BYTES_MAX:
            raise CannotUnpack(
                f"{path} contains more than {TRAILING_BYTES_MAX // _MIB} MiB after the end of its database, which "
                f"is the limit for a compressed snapshot. {_REMEDY}"
            )
        try:
            while chunk:
                chunk = chunk[copy.write(chunk) :]
        except OSError as error:
            raise OSError(error.errno, f"cannot unpack {path} in {place}: {error.strerror}. {remedy}") from None
        show(copy.tell(), size)
        chunk = content.read(CHUNK_BYTES)


def _checked_size(path: Path, head: bytes) -> int:
    """The size of the database that begins with `head`. Raises CannotUnpack if it is none, or is too large."""
    if not head:
        raise CannotUnpack(f"{path} is empty when unpacked: the command that wrote it has probably failed")
    if kind := _format_of(head):
        raise CannotUnpack(f"the content of {path} is {kind}. {_REMEDY}")
    size = bbolt.stated_size(head)
    if not size:
        raise CannotUnpack(f"{path} contains no snapshot: its content is not a bbolt database")
    if size > UNPACKED_BYTES_MAX:
        raise CannotUnpack(
            f"{path} has {size // _MIB} MiB when unpacked, but the limit for a compressed snapshot is "
            f"{UNPACKED_BYTES_MAX >> 30} GiB. {_REMEDY}"
        )
    return size
