"""Recognises a directory that `etcdutl snapshot restore` has made, and in which etcd has decided nothing since.

Its database is complete and is the same on all members, so each member can import its own. The database of a former
member may lag behind its WAL and behind the other members. The WAL tells the two apart. etcdutl (3.4 to 3.7) writes one
file, after the database, with exactly these records:

    checksum | the ids | snapshot 0 | N entries of term 1 that add the N members | commit N | snapshot N

A new etcd has no such snapshot, and etcd appends a record before it votes or accepts an entry. etcdutl's last step
records N as the database's applied index.

    record    u64 little-endian: length, and in the top byte the padding | protobuf: type, running CRC-32C, data
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from kvorum.backup import snapshot_file
from native._wal import lib

_WAL = "0000000000000000-0000000000000000.wal"
_METADATA, _ENTRY, _STATE, _CRC, _SNAPSHOT = range(1, 6)
_RECORD_BYTES_MAX = 1 << 20
"""etcdutl's records are far smaller."""


class Restored(NamedTuple):
    """What etcdutl has written. `members` has the name and the peer URLs for each id."""

    database: Path
    cluster_id: int
    member_id: int
    members: dict[int, tuple[str, list[str]]]


def read(database: Path, wal_files: Sequence[Path]) -> Restored | None:
    """None unless the files are as a complete restore leaves them. Raises OSError."""
    if [path.name for path in wal_files] != [_WAL]:
        return None
    with open(wal_files[0], "rb") as wal, open(database, "rb") as file:
        try:
            found = _parse(_records(wal), database)
            applied = dict(snapshot_file.database(file.fileno()).entries(b"meta")).get(b"consistent_index", b"")
        except (ValueError, KeyError, TypeError, DecodeError):
            return None  # the explicit import reports damage
    return found if int.from_bytes(applied, "big") == len(found.members) else None


def _parse(records: Iterator[tuple[int, dict[int, Any]]], database: Path) -> Restored:
    """Raises ValueError, KeyError, TypeError or DecodeError at the first record that etcdutl does not write."""
    end: tuple[int, dict[int, Any]] = (0, {})
    kinds, (_, ids, _) = zip(*(next(records, end) for _ in range(3)), strict=True)
    members: dict[int, tuple[str, list[str]]] = {}
    kind, fields = next(records, end)
    while kind == _ENTRY and (fields[1], fields[2], fields[3]) == (1, 1, len(members) + 1):  # type, term, index
        member = json.loads(_fields(fields[4])[4])  # the context of the change
        members[int(member["id"])] = str(member["name"]), [str(url) for url in member["peerURLs"]]
        kind, fields = next(records, end)
    last_kind, snapshot = next(records, end)
    if (
        (*kinds, kind, last_kind) != (_CRC, _METADATA, _SNAPSHOT, _STATE, _SNAPSHOT)
        or (fields[1], fields[3], snapshot[1]) != (1, len(members), len(members))  # term, commit, index
        or next(records, None) is not None
        or ids[1] not in members
    ):
        raise ValueError("not the WAL of a restore")
    return Restored(database, cluster_id=ids[2], member_id=ids[1], members=members)


def _records(wal: BinaryIO) -> Iterator[tuple[int, dict[int, Any]]]:
    """The type of each record, and the fields of its data. Zeros follow the last one."""
    crc = 0
    while head := int.from_bytes(wal.read(8), "little"):
        size, padding = head & ((1 << 56) - 1), head >> 56 & 7
        if size > _RECORD_BYTES_MAX:
            raise ValueError("the record is too large")
        record = _fields(wal.read(size + padding)[:size])
        data = record.get(3, b"")
        crc = lib.crc32c(crc, data, len(data))
        if record.get(2, 0) != crc:
            raise ValueError("the record is damaged")
        yield record[1], _fields(data)


def _fields(message: bytes) -> dict[int, Any]:
    """The fields of a protobuf message, by number."""
    fields = UnknownFieldSet(Empty.FromString(message))
    return {fields[i].field_number: fields[i].data for i in range(len(fields))}
