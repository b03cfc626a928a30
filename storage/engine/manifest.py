"""Reads and writes the records of RocksDB's MANIFEST, so that a salvage can choose which version of a store to open.

    file       blocks of 32 KiB; a rest that is too short for a fragment is zeros
    fragment   u32 checksum of type and data | u16 length | u8 type | data

A record is one or more fragments, and describes one change to the set of files. Every prefix of the records is a
version that the store once had.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable

from storage.engine.blob_files import checksum
from storage.protobuf import varint

_BLOCK_BYTES = 32 << 10
_HEAD = struct.Struct("<IHB")
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4
_DELETED_FILE = 6


def intact_records(content: bytes) -> list[bytes]:
    """The records before the first damage."""
    records, record, at = [], b"", 0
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
    content = bytearray()
    for record in records:
        at, is_first = 0, True
        while at < len(record):
            data = record[at : at + _BLOCK_BYTES - len(content) % _BLOCK_BYTES - _HEAD.size]
            is_last = at + len(data) == len(record)
            kind = (_FULL if is_last else _FIRST) if is_first else (_LAST if is_last else _MIDDLE)
            content += _HEAD.pack(checksum(bytes([kind]) + data), len(data), kind) + data
            content += bytes(_padding(len(content)))
            at, is_first = at + len(data), False
    return bytes(content)


def removal(level: int, number: int) -> bytes:
    """The record that removes a table from the store."""
    return varint(_DELETED_FILE) + varint(level) + varint(number)


def _padding(offset: int) -> int:
    rest = -offset % _BLOCK_BYTES
    return rest if rest < _HEAD.size else 0
