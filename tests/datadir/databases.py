"""Small bbolt files in etcd's layout, without a checksum."""

from __future__ import annotations

import random
import struct

from kvorum import etcd_pb2 as pb
from storage.snapshot import bolt


def value(number: int, size: int, ratio: int) -> bytes:
    """It compresses to about one part in `ratio`."""
    return random.Random(-number - 1).randbytes(size // ratio).ljust(size)


def database(
    changes: int, *, keys: int = 0, key_bytes: int = 10, value_bytes: int = 0, ratio: int = 1, bucket: bytes = b"key"
) -> bytes:
    """Random keys and values. Those in another bucket take space in the file only, as free pages do."""
    keys, rows = keys or changes, []
    for number in range(changes):
        kv = pb.KeyValue(
            key=random.Random(number % keys).randbytes(key_bytes),
            value=value(number, value_bytes, ratio),
            create_revision=number % keys + 2,
            mod_revision=number + 2,
            version=number // keys + 1,
        )
        rows.append((struct.pack(">QcQ", number + 2, b"_", 0), kv.SerializeToString()))
    buckets = {b"key": list, bucket: lambda: rows}
    return b"".join(bolt.pages(buckets, bolt.plan(buckets)))
