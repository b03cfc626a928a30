"""Opens a snapshot file of kvorum or etcd for reading, without loading it into memory."""

from __future__ import annotations

import hashlib
import os
from functools import partial

from kvorum._bbolt import Damaged, Database
from kvorum.core.snapshot import CHECKSUM_BYTES

_READ_BYTES = 1 << 20


def database(file: int) -> Database:
    """The database in the file with this descriptor, which must stay open. Raises Damaged and OSError."""
    size = os.fstat(file).st_size
    if not size:
        raise Damaged("the file is empty")
    return Database(partial(read, file), size)


def check(file: int) -> None:
    """Verify the checksum at the end. A copy of etcd's database file has none. Raises Damaged and OSError."""
    size = os.fstat(file).st_size
    if size % 512 not in (0, CHECKSUM_BYTES):
        raise Damaged("it is cut off, or has extra bytes at its end")
    if size % 512 and sha256(file, size - CHECKSUM_BYTES) != read(file, size - CHECKSUM_BYTES, CHECKSUM_BYTES):
        raise Damaged("the checksum at its end is wrong")


def sha256(file: int, size: int) -> bytes:
    """The checksum of the first `size` bytes."""
    checksum, at = hashlib.sha256(), 0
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
