"""Reads the WAL of etcd 3.4 to 3.7.

    SEQ-INDEX.wal   checksum | the ids | entries, hard states and snapshot markers | zeros
    record          u64 little-endian: length, and in the top byte the padding | protobuf: type, running CRC-32C, data

INDEX follows the last entry that was written before the file. An entry replaces all earlier ones with the same or a
higher index. As in etcd, the last file may end with a torn record: one that is cut off, or has a sector of zeros. It
was never synced, so it was never acknowledged. Any other invalid record is damage.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from kvorum._shared.bbolt import Damaged
from native._wal import lib

NORMAL = 0
CONF_CHANGE = 1
_METADATA, _ENTRY, _STATE, _CRC, _SNAPSHOT = range(1, 6)
_SECTOR_BYTES = 512


class Entry(NamedTuple):
    position: int
    """The entry's Raft index."""
    type: int
    data: bytes


class Wal:
    """A reader for those WAL files of etcd that can have entries after the index `after`. The IDs, the hard state and
    the last index are 0 until `entries` has read them."""

    def __init__(self, files: Sequence[Path], after: int) -> None:
        files = sorted(files)
        first = max((at for at, path in enumerate(files) if int(path.name[17:33], 16) <= after + 1), default=0)
        self._files = files[first:]
        self.is_whole = bool(files) and int(files[first].name[:16], 16) == 0
        """Whether the files that are read have every entry since the cluster's first."""
        self.first = int(files[first].name[17:33], 16) if files else 0
        """The index from which the files that are read have the entries."""
        self.cluster_id = 0
        self.member_id = 0
        self.term = 0
        self.commit = 0
        self.snapshot = 0
        self.last = 0

    def entries(self) -> Iterator[Entry]:
        """Yield the entries in the order of writing, including those that were replaced later, and set the attributes.
        Raises Damaged, DecodeError and OSError."""
        # The numbers are protobuf fields. Entry: 1 type, 3 index, 4 data. Hard state: 1 term, 3 commit. Snapshot: 1
        # index. A gap before an entry, or a snapshot beyond the last entry, means that the WAL lacks some entries.
        for kind, data in self._records():
            record = fields(data)
            if kind == _ENTRY:
                self.is_whole &= record.get(3, 0) <= self.last + 1
                self.last = record.get(3, 0)
                yield Entry(self.last, record.get(1, NORMAL), record.get(4, b""))
            elif kind == _STATE:
                self.term = record.get(1, 0)
                self.commit = record.get(3, 0)
            elif kind == _SNAPSHOT:
                self.snapshot = max(self.snapshot, record.get(1, 0))
                self.is_whole &= self.snapshot <= self.last
                self.last = max(self.last, self.snapshot)
            elif kind == _METADATA:
                self.member_id = record.get(1, 0)
                self.cluster_id = record.get(2, 0)
            elif kind != _CRC:
                raise Damaged(f"etcd's WAL has a record of the unknown type {kind}")

    def _records(self) -> Iterator[tuple[int, bytes]]:
        """Yield the type and the data of each record, after checking its CRC. This ends at a torn record in the last
        file, and raises Damaged at any other invalid one."""
        crc = None
        for path in self._files:
            for at, frame, size in _frames(path):
                # The fields are 1: type, 2: running CRC, 3: data.
                record = _record(frame[:size]) if size <= len(frame) else {}
                data = record.get(3, b"")
                if crc is None:  # the first record continues a file that is not read
                    crc = record.get(2, 0)
                crc = lib.crc32c(crc, data, len(data))
                if 1 in record and record.get(2, 0) == crc:
                    yield record[1], data
                elif path == self._files[-1] and (size > len(frame) or _has_zero_sector(frame, at)):
                    return
                else:
                    raise Damaged(f"{path} has an invalid record at offset {at - 8}")


def _frames(path: Path) -> Iterator[tuple[int, bytes, int]]:
    """Yield each record of a WAL file as its offset, its bytes with the padding, and its length without the padding.
    The bytes are empty if the end of the file cuts the record off."""
    with open(path, "rb") as file:
        at, end = 8, os.fstat(file.fileno()).st_size
        while head := int.from_bytes(file.read(8), "little"):
            size = head & ((1 << 56) - 1)
            padded = size + (head >> 56 & 7)
            yield at, file.read(padded) if at + size <= end else b"", size
            at += padded + 8


def _record(message: bytes) -> dict[int, Any]:
    """The protobuf fields of a WAL record, by number; empty if it is malformed."""
    try:
        record = fields(message)
    except DecodeError:
        return {}
    return record if isinstance(record.get(2, 0), int) and isinstance(record.get(3, b""), bytes) else {}


def _has_zero_sector(frame: bytes, at: int) -> bool:
    starts = range(-(at % _SECTOR_BYTES), len(frame), _SECTOR_BYTES)
    return any(not any(frame[max(start, 0) : start + _SECTOR_BYTES]) for start in starts)


def fields(message: bytes) -> dict[int, Any]:
    """The fields of a protobuf message, by number. Raises DecodeError."""
    return dict(all_fields(message))


def all_fields(message: bytes) -> list[tuple[int, Any]]:
    """The number and the value of each field of a protobuf message, with those that repeat. Raises DecodeError."""
    found = UnknownFieldSet(Empty.FromString(message))
    return [(found[i].field_number, found[i].data) for i in range(len(found))]
