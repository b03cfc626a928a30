"""Bounds for the size of a restored store. The playbook's controller uses them too, so nothing here needs `native`."""

from __future__ import annotations

import math
import random
import zlib
from typing import NamedTuple

from google.protobuf.message import DecodeError

from kvorum import etcd_pb2 as pb
from kvorum._shared.bbolt import Damaged, Database
from storage.row_keys import BLOCK_BYTES, LARGE_BYTES

_ROW_BYTES_MIN, _ROW_BYTES_MAX = 12, 40
"""What a row takes in a table beyond its key and value, with its share of the index and the filter."""
_EMPTY_STORE_BYTES = 64 << 10
_SAMPLE_BYTES = 32 << 10
_SAMPLE_PERIOD_BYTES = 1 << 20
_LARGE_SAMPLE_BYTES = 32 << 20
_LZ4_TO_ZLIB_MAX = 4
"""The largest ratio of LZ4's output to zlib's. LZ4 compresses less because it has no entropy coding."""
_LZ4_RUN_BYTES = 255
"""How many bytes of input one length byte covers in LZ4's output. So LZ4 adds an overhead of one byte per this many,
even to data that does not compress."""


class StoreSize(NamedTuple):
    table_bytes: int
    blob_bytes: int
    uncompressed_blob_bytes: int = 0
    mean_key_bytes: int = 0

    @property
    def file_bytes(self) -> int:
        return self.table_bytes + self.blob_bytes


class Bounds(NamedTuple):
    lower: StoreSize
    upper: StoreSize


def estimate(snapshot: Database) -> Bounds:
    """Bounds for the size of the store that the snapshot becomes (storage/snapshot/change_rows.py). Raises Damaged.

    The effect of compression is estimated from samples, so the bounds are likely to hold, but not certain.
    """
    changes = 0
    large_changes = 0
    large_bytes = 0
    small_bytes = 0
    key_bytes = 0
    user_key_bytes = 0
    compression = _Compression()
    blobs = _BlobSample(min(1.0, _LARGE_SAMPLE_BYTES / snapshot.size))
    for _, stored in snapshot.entries(b"key"):
        try:
            kv = pb.KeyValue.FromString(stored)
        except DecodeError as error:
            raise Damaged(f"it contains invalid data: {error}") from error
        changes += 1
        key_rows = 2  # its history, and its latest value
        if kv.version != 1:  # the next compaction visits it
            key_rows += 1
        if kv.lease:
            key_rows += 1
        size = len(kv.key)
        user_key_bytes += size
        index_bytes = size * min(size, BLOCK_BYTES) // BLOCK_BYTES  # the index has a key for each block
        key_bytes += key_rows * (size + index_bytes + _ROW_BYTES_MAX)
        if len(stored) >= LARGE_BYTES:
            large_changes += 1
            large_bytes += len(stored)
            blobs.add(stored)
        else:
            small_bytes += len(stored)
            compression.add(stored)
    # At best, each small value is stored once and compressed. At worst, it is stored twice, uncompressed: in the key's
    # history, and as its latest value. Large values are stored once, in blob files.
    least = int(small_bytes * compression.ratio())
    least_blobs, most_blobs = blobs.bounds(large_bytes)
    lower = StoreSize(least + changes * _ROW_BYTES_MIN, least_blobs, large_bytes)
    blob_headers = large_changes * 2 * _ROW_BYTES_MAX
    most = 2 * small_bytes + key_bytes + changes * _ROW_BYTES_MAX + _EMPTY_STORE_BYTES
    mean_key_bytes = user_key_bytes // max(changes, 1) + _ROW_BYTES_MAX
    return Bounds(lower, StoreSize(most, most_blobs + blob_headers, large_bytes, mean_key_bytes))


def most_for_change(change: pb.Change) -> int:
    """The most bytes that a change of an archive adds to the store, without compression."""
    most = change.ByteSize() + _ROW_BYTES_MAX
    for event in map(pb.Event.FromString, change.events):
        # As in `estimate`: up to four rows have the key, which the index may repeat, and a small value is stored a
        # second time.
        most += 4 * (2 * len(event.kv.key) + _ROW_BYTES_MAX) + 3 * _ROW_BYTES_MAX
        if (size := event.kv.ByteSize()) < LARGE_BYTES:
            most += size
    return most


class _BlobSample:
    """Compresses a random share of the large values with zlib, each by itself as in a blob file."""

    def __init__(self, share: float) -> None:
        self._share = share
        self._random = random.Random(0)  # --check and the start must agree
        self._sizes: list[int] = []
        self._savings: list[int] = []

    def add(self, value: bytes) -> None:
        if self._random.random() < self._share:
            size = min(len(value), len(zlib.compress(value)))
            self._sizes.append(size)
            self._savings.append(max(0, len(value) - _LZ4_TO_ZLIB_MAX * size))

    def bounds(self, total_bytes: int) -> tuple[int, int]:
        """A low and a high estimate of the size of all large values after LZ4. `total_bytes` is their raw size."""
        least = min(total_bytes, self._least_total(self._sizes))
        most = max(least, total_bytes - self._least_total(self._savings))
        return least, most + total_bytes // _LZ4_RUN_BYTES

    def _least_total(self, sampled: list[int]) -> int:
        """A low estimate of the sum over all values: the sample's sum, less three standard errors, scaled up."""
        error = math.sqrt((1 - self._share) * sum(size * size for size in sampled))
        return max(0, int((sum(sampled) - 3 * error) / self._share))


class _Compression:
    """Estimates how well a stream of small values compresses, from the first 32 KiB of each MiB. It uses zlib, which
    does better than RocksDB's LZ4, so the estimated size is too low if the samples are typical of the stream."""

    def __init__(self) -> None:
        self._compressor = zlib.compressobj()
        self._position = 0
        self._sampled_bytes = 0
        self._compressed_bytes = 0

    def add(self, data: bytes) -> None:
        if self._position % _SAMPLE_PERIOD_BYTES < _SAMPLE_BYTES:
            self._sampled_bytes += len(data)
            self._compressed_bytes += len(self._compressor.compress(data))
        self._position += len(data)

    def ratio(self) -> float:
        """The compressed size of the samples divided by their original size, at most 1. This ends the stream."""
        compressed = self._compressed_bytes + len(self._compressor.flush())
        return min(1.0, compressed / max(self._sampled_bytes, 1))
