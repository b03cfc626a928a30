"""Opens a snapshot file of kvorum or etcd for reading, without loading it into memory."""

from __future__ import annotations

import hashlib
import os
from functools import partial

from kvorum._shared.bbolt import Damaged, Database

_CHECKSUM_BYTES = 32
_READ_BYTES = 1 << 20


def database(file: int) -> Database:
    """The database in the file with this descriptor, which must stay open. Raises Damaged and OSError."""
    size = os.fstat(file).st_size
    if not size:
        raise Damaged("the file is empty")
    return Database(partial(read, file), size)


def verified(file: int) -> Database:
    """The database in the file, after verifying the checksum at its end. A copy of etcd's database file has none.
    Raises Damaged and OSError."""
    found = database(file)  # first, because it gives the better error for a file that is not a database
    expected = stored_checksum(file)
    if not expected and os.fstat(file).st_size % 512:
        raise Damaged("it is cut off, or has extra bytes at its end")
    if expected and expected != sha256(file):
        raise Damaged("the checksum at its end is wrong")
    return found


def stored_checksum(file: int) -> bytes:
    """The checksum that follows the database, or b"". As in etcd, the size decides: a database has whole pages."""
    size = os.fstat(file).st_size
    return read(file, size - _CHECKSUM_BYTES, _CHECKSUM_BYTES) if size % 512 == _CHECKSUM_BYTES else b""


def sha256(file: int) -> bytes:
    """The SHA-256 of the file, without the checksum that is stored at its end."""
    size = os.fstat(file).st_size - len(stored_checksum(file))
    checksum = hashlib.sha256()
    at = 0
    while at < size:
        piece = read(file, at, min(_READ_BYTES, size - at))
        if not piece:
            raise Damaged("the file became shorter while it was read")
        checksum.update(piece)
        at += len(piece)
    return checksum.digest()


def read(file: int, at: int, count: int) -> bytes:
    """Read `count` bytes at an offset, or fewer at the end of the file."""
    data = os.pread(file, count, at)
    while len(data) < count:
        more = os.pread(file, count - len(data), at + len(data))
        if not more:
            break
        data += more
    return data
