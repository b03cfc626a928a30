"""Lists and checks a store's blob files (NNNNNN.blob), in which RocksDB keeps large values outside its tables.

    file     header, 30 bytes | record | record ... | footer, 32 bytes
    record   u64 key length | u64 value length | u64 0 | u32 checksum of these | u32 checksum of the rest | key | value
    footer   u32 magic | u64 number of records | 16 bytes 0 | u32 checksum

The header says whether the file is compressed. Each value is then its uncompressed length as a varint, and LZ4 data.
The header has no checksum, so it is compared with the values.

RocksDB opens a blob file only when it reads a value, so it does not notice a missing one when it opens the store. Its
errors for a damaged one do not name the file. `check` and `located` make up for both.
"""

from __future__ import annotations

import os
import re
import struct
import time
from collections.abc import Iterable
from math import inf
from pathlib import Path
from typing import BinaryIO, NamedTuple

from kvorum._shared import varint
from native._wal import lib
from storage import row_keys
from storage.engine.blob_garbage import BlobFile
from storage.engine.rocks_errors import StoreDamaged

_READ_BYTES = 256 << 10
_MAGIC = 0x248F37
_HEADER = struct.pack("<III18x", _MAGIC, 1, 0)
_LZ4_HEADER = struct.pack("<IIIxB16x", _MAGIC, 1, 0, 4)
_RECORD = struct.Struct("<QQ8xII")
_FOOTER = struct.Struct("<IQ16xI")
_BLOB_LINE = re.compile(
    r"\nblob_file_number: (\d+) total_blob_count: (\d+) total_blob_bytes: (\d+) .* garbage_blob_bytes: (\d+)$", re.M
)
_TABLE_LINE = re.compile(r"^ (\d+):\d+\[.*\] blob_file:(\d+)", re.M)
_BLOB_ERROR = re.compile(
    r"(?i)\bblob (?:file|log|record|crc|size|offset)|(?:reading|reading a|uncompress) blob|column family ID mismatch"
)
_TAGGED_ROWS = (row_keys.LATEST, row_keys.REVISIONS, *row_keys.PADDING_KEYS)
"""The key prefixes of the rows whose uncompressed values always begin with a byte below 0x80: a protobuf tag, or the 0
of padding. A compressed value never does, so `_contradicts` can tell the two apart."""
_FILE_NAME = re.compile(r"\d\.(?:blob|sst)")


class Listing(NamedTuple):
    """The blob files of one version of the store."""

    files: list[BlobFile]
    """The blob files, oldest first."""
    oldest: dict[str, int]
    """The number of the oldest blob file that each table refers to, by table name. Tables without one are left out."""


def listing(description: str) -> Listing:
    """Parse RocksDB's property `sstables`, the only place where rocksdict reveals blob files."""
    files = [
        BlobFile(int(number), int(records), len(_HEADER) + int(size) + _FOOTER.size, int(garbage))
        for number, records, size, garbage in _BLOB_LINE.findall(description)
    ]
    oldest = {f"{int(table):06d}.sst": int(number) for table, number in _TABLE_LINE.findall(description)}
    # Check that the patterns have missed no blob file: none that is listed, and none that a table refers to.
    if len(files) != description.count("blob_file_number") or not set(oldest.values()) <= {f.number for f in files}:
        raise OSError("this version of RocksDB lists its blob files in an unknown form")
    return Listing(files, oldest)


def check(store: Path, files: Iterable[BlobFile]) -> None:
    """Check that the files exist, and have their size and footer. Raises StoreDamaged, or OSError."""
    for expected in files:
        path = store / expected.name
        try:
            with open(path, "rb", buffering=0) as file:
                size = os.fstat(file.fileno()).st_size
                footer = os.pread(file.fileno(), _FOOTER.size, expected.size - _FOOTER.size)
        except FileNotFoundError:
            raise StoreDamaged(f"{path} is missing") from None
        if size != expected.size:
            raise StoreDamaged(f"{path} has {size} bytes instead of {expected.size}")
        if footer != _footer(expected.records):
            raise StoreDamaged(f"{path} has a damaged footer")


def verify(path: Path, fd: int) -> None:
    """Check every record of the blob file that is open as `fd`. `path` is where the store has or had it. Raises
    StoreDamaged, or OSError."""
    with open(fd, "rb", _READ_BYTES, closefd=False) as file:
        file.seek(0)
        offset = _first_damage(file)
    if offset is not None:
        raise StoreDamaged(f"checksum mismatch ({path}, offset {offset})")


def is_uncompressed(path: Path) -> bool:
    """Whether the blob file's header says that it is uncompressed. False if the file is gone."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read(len(_HEADER)) == _HEADER
    except FileNotFoundError:
        return False


def saved_bytes(path: Path) -> int:
    """The bytes that compression saves in a blob file. The count stops at a damaged record, which is left for `verify`
    and the reads to report. Raises OSError."""
    saved = 0
    with open(path, "rb", _READ_BYTES) as file:
        if file.read(len(_LZ4_HEADER)) != _LZ4_HEADER:
            return 0
        at = len(_LZ4_HEADER)
        end = os.fstat(file.fileno()).st_size - _FOOTER.size
        while at < end:
            key_size, value_size, _, _ = _RECORD.unpack(file.read(_RECORD.size))
            following = at + _RECORD.size + key_size + value_size
            if following > end:
                break
            file.seek(key_size, os.SEEK_CUR)
            # A compressed value begins with its uncompressed length.
            try:
                uncompressed_size, _ = varint.read(file.read(5), 0)
            except ValueError:
                break
            saved += uncompressed_size - value_size
            at = file.seek(following)
    return max(saved, 0)


def located(store: Path, damage: StoreDamaged, seconds: float = inf) -> StoreDamaged:
    """The error `damage`, extended by the damaged file's name if it is about a blob file. The search reads the blob
    files for about `seconds` at most."""
    if not _BLOB_ERROR.search(str(damage)) or _FILE_NAME.search(str(damage)):
        return damage
    deadline = time.monotonic() + seconds
    for path in sorted(store.glob("*.blob"), key=lambda path: (len(path.name), path.name)):  # unfinished ones last
        try:
            with open(path, "rb") as file:
                offset = _first_damage(file)
        except FileNotFoundError:  # deleted by the store's owner
            continue
        except OSError as error:
            return StoreDamaged(f"{damage} ({path}: {error.strerror})")
        if offset is not None:
            return StoreDamaged(f"{damage} ({path}, offset {offset})")
        if time.monotonic() > deadline:
            break
    return StoreDamaged(f"{damage} (one of {store}/*.blob)")


def _first_damage(file: BinaryIO) -> int | None:
    """The offset of the first damaged part of a blob file, or None if the file is intact."""
    end = os.fstat(file.fileno()).st_size - _FOOTER.size
    header = file.read(len(_HEADER))
    if header not in (_HEADER, _LZ4_HEADER):
        return 0
    at = len(_HEADER)
    records = 0
    while at < end:
        head = file.read(_RECORD.size)
        key_size, value_size, head_checksum, body_checksum = _RECORD.unpack(head)
        size = key_size + value_size
        if head_checksum != checksum(head[:-8]) or at + _RECORD.size + size > end:
            return at
        body = file.read(size)
        if body_checksum != checksum(body):
            return at
        # The record is intact, so a contradiction means that the file's header, at offset 0, is damaged.
        if _contradicts(header, body, key_size):
            return 0
        at = at + _RECORD.size + size
        records = records + 1
    return None if file.read() == _footer(records) else at


def _contradicts(header: bytes, body: bytes, key_size: int) -> bool:
    """Whether an intact record proves the file's header wrong about compression. A compressed value begins with its
    original length as a varint. That is at least LARGE_BYTES, so the first byte is at least 0x80."""
    can_be_compressed = body[key_size : key_size + 1] >= b"\x80"
    if header == _LZ4_HEADER:
        return not can_be_compressed
    return can_be_compressed and body.startswith(_TAGGED_ROWS)


def _footer(records: int) -> bytes:
    return _FOOTER.pack(_MAGIC, records, checksum(_FOOTER.pack(_MAGIC, records, 0)[:-4]))


def checksum(data: bytes) -> int:
    """CRC-32C, masked as RocksDB stores it."""
    crc: int = lib.crc32c(0, data, len(data))
    return ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF
