"""Reads and writes the records of RocksDB's MANIFEST, so that a salvage can choose which version of a store to open.

    file       blocks of 32 KiB; a rest that is too short for a fragment is zeros
    fragment   u32 checksum of type and data | u16 length | u8 type | data

A record is one or more fragments. One of the first lists all files that the store had when this MANIFEST was begun, and
each later one describes a change. A prefix of the records that includes the list is a version that the store once had.
RocksDB refuses a shorter one.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from pathlib import Path

from storage.engine.blob_files import checksum
from storage.protobuf import varint

TABLE_BYTES = 128
"""The approximate maximum size of a table's entry in MANIFEST, besides its first and last key."""
BLOB_BYTES = 32
"""The approximate maximum size of a blob file's entry in MANIFEST."""

_BLOCK_BYTES = 32 << 10
_HEAD = struct.Struct("<IHB")
_FULL = 1
_FIRST = 2
_MIDDLE = 3
_LAST = 4
_NEXT_FILE_NUMBER = 3
_DELETED_FILE = 6


def current(store: Path) -> str:
    """The name of the MANIFEST that is in use. Raises OSError."""
    return (store / "CURRENT").read_text(errors="replace").strip()


def intact_records(content: bytes) -> list[bytes]:
    """The records in a MANIFEST's content, up to the first damage."""
    records = []
    record = b""
    at = 0
    while at + _HEAD.size <= len(content):
        expected, length, kind = _HEAD.unpack_from(content, at)
        data = content[at + _HEAD.size : at + _HEAD.size + length]
        if len(data) < length or checksum(bytes([kind]) + data) != expected:
            break
        record += data
        if kind in (_FULL, _LAST):
            records.append(record)
            record = b""
        at += _HEAD.size + length
        at += _padding(at)
    return records


def encode(records: Iterable[bytes]) -> bytes:
    """The content of a MANIFEST with these records. A record that crosses the end of a block is split into
    fragments."""
    content = bytearray()
    for record in records:
        at = 0
        is_first = True
        while at < len(record):
            data = record[at : at + _BLOCK_BYTES - len(content) % _BLOCK_BYTES - _HEAD.size]
            is_last = at + len(data) == len(record)
            kind = (_FULL if is_last else _FIRST) if is_first else (_LAST if is_last else _MIDDLE)
            content += _HEAD.pack(checksum(bytes([kind]) + data), len(data), kind) + data
            content += bytes(_padding(len(content)))
            at = at + len(data)
            is_first = False
    return bytes(content)


def preamble() -> bytes:
    """A record to put first in the MANIFEST of a store that is only read. It supplies the next file number, which
    RocksDB requires and the list of files lacks."""
    return varint(_NEXT_FILE_NUMBER) + varint(1)


def removal(level: int, number: int) -> bytes:
    """The record that removes a table from the store."""
    return varint(_DELETED_FILE) + varint(level) + varint(number)


def _padding(offset: int) -> int:
    rest = -offset % _BLOCK_BYTES
    return rest if rest < _HEAD.size else 0
