"""The ordered map under the keyspace: the Engine protocol.

The keyspace stores each key's latest KeyValue in a row that begins with `k`, and each change in one that begins with
`r` (storage.row_keys). A *brief* is a large KeyValue with the key of its `r` row in place of its value
(storage.key_values), for reads that need only the metadata.

A write is one atomic batch. A crash leaves an exact prefix of the written batches: never a part of one, and never a
later one without an earlier one. An engine may lose only the newest batches that `flushed()` does not cover yet.
`storage.engine.rocks`, `storage.engine.write_buffer` and the tests' memory engine implement it and pass the same tests.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Protocol

from storage.engine.blob_garbage import BlobBytes

STEP_BYTES = 4 << 20
"""The limit on key bytes in one step of incremental work. A row count is not enough, since a key can be as
large as a request."""


def is_step_full(count: int, count_max: int, size: int) -> bool:
    """Whether a step is complete after `count` rows whose keys total `size` bytes."""
    return count >= count_max or size >= STEP_BYTES


def step_keys(keys: Iterator[bytes], count_max: int) -> list[bytes]:
    """Take as many keys from `keys` as fit into one step. The others stay in the iterator."""
    taken = []
    size = 0
    for key in keys:
        taken.append(key)
        size += len(key)
        if is_step_full(len(taken), count_max, size):
            break
    return taken


def step_rows(rows: Iterator[tuple[bytes, bytes]], count_max: int) -> list[tuple[bytes, bytes]]:
    """Take as many rows from `rows` as fit into one step. Only their keys are measured, so the values must be small."""
    taken = []
    size = 0
    for row in rows:
        taken.append(row)
        size += len(row[0])
        if is_step_full(len(taken), count_max, size):
            break
    return taken


class Batch:
    """Changes that are written together. Later changes of a key win. Keys and values are any bytes; values may be
    empty. An engine deletes `ranges` first, and then writes `rows`."""

    def __init__(self) -> None:
        self.ranges: list[tuple[bytes, bytes]] = []
        self.rows: dict[bytes, bytes | None] = {}
        """The new value of each key, or None if the key is deleted."""
        self.size = 0
        """The total size of all keys and values in bytes, including those that a later change in the batch replaced."""

    def put(self, key: bytes, value: bytes) -> None:
        self.rows[key] = value
        self.size += len(key) + len(value)

    def delete(self, key: bytes) -> None:
        self.rows[key] = None
        self.size += len(key)

    def delete_range(self, start: bytes, end: bytes) -> None:
        """Delete the keys in [start, end) that are in the store or already in this batch. The cost does not depend on
        how many the store has."""
        self.rows = {key: value for key, value in self.rows.items() if not start <= key < end}
        self.ranges.append((start, end))

    def replay(
        self,
        put: Callable[[bytes, bytes], object],
        delete: Callable[[bytes], object],
        delete_range: Callable[[bytes, bytes], object],
    ) -> None:
        """Apply the changes by calling these functions. The rows are passed in key order, so that searches in RocksDB's
        memtable mostly hit the CPU cache."""
        for start, end in self.ranges:
            delete_range(start, end)
        for key in sorted(self.rows):
            value = self.rows[key]
            if value is None:
                delete(key)
            else:
                put(key, value)


class Values(Protocol):
    """The values of a range of keys, in order."""

    def next_batch(self, count_max: int, bytes_max: int) -> list[bytes]:
        """The next values: at most `count_max`, and none after `bytes_max` is reached. An empty list marks the end."""
        ...


class Rows(Protocol):
    """An iterator over the (key, value) pairs of a range, which can skip ahead without visiting the rows in between."""

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]: ...

    def __next__(self) -> tuple[bytes, bytes]: ...

    def seek(self, key: bytes) -> None:
        """Continue at the first pair at or after `key`. `key` must be greater than all keys returned so far, except for
        the last one."""
        ...


class Probe(Protocol):
    """A cursor that can seek in both directions, and that *stops* when it meets a long run of deleted rows instead of
    stepping over all of them. So each call takes little time. It may or may not see later writes."""

    @property
    def has_stopped(self) -> bool:
        """Whether the probe stopped at deleted rows, so that more rows might follow. Valid after `next_row` has
        returned None."""
        ...

    def next_row(self) -> tuple[bytes, bytes] | None:
        """The next (key, value) pair, or None at the end or at a stop. After None, call `seek` before reading again."""
        ...

    def seek(self, key: bytes) -> None:
        """Continue at the first pair from `key` on, which may be below the probe's start."""
        ...


class Engine(Protocol):
    """An ordered map of bytes to bytes, keys compared bytewise."""

    def get(self, key: bytes) -> bytes | None: ...

    def get_many(self, keys: Sequence[bytes], *, brief: bool = False) -> list[bytes | None]:
        """The value of each key, or None where it is missing. With `brief`, the keys must be those of `k` rows, and a
        large KeyValue can be returned as a brief (storage.key_values)."""
        ...

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """The pairs in [start, end) as of this call, in key order or, with `reverse`, descending. Later writes don't
        change them."""
        ...

    def rows(self, start: bytes, end: bytes, *, brief: bool = False) -> Rows:
        """A seekable iterator over the pairs in [start, end) as of this call. With `brief`, a large KeyValue can be
        returned as a brief (storage.key_values)."""
        ...

    def targets(self) -> Callable[[bytes], bytes | None] | None:
        """A function that looks up a brief's whole KeyValue by its `r` key, as of this call. None if the store can have
        no briefs."""
        ...

    def scan_keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        """The keys in [start, end) as of this call. No values are fetched."""
        ...

    def values(self, start: bytes, end: bytes, *, once: bool = False) -> Values:
        """The values in [start, end) as of this call. `once` marks a large range, which must not push other data out of
        a cache."""
        ...

    def first(self, start: bytes, end: bytes) -> tuple[bytes, bytes] | None:
        """The first pair in [start, end)."""
        ...

    def probe(self, start: bytes, end: bytes) -> Probe:
        """A Probe of the rows below `end`, positioned at `start`. It must not be used for `k` rows, because it does not
        resolve their references to large values."""
        ...

    def write(self, batch: Batch) -> None:
        """Write all of `batch` or nothing. It is visible at once, and durable when a later flush covers it."""
        ...

    def share_values(self, format: int) -> None:
        """Let the engine store each large value only once, instead of in both its `k` and its `r` row. `format` is the
        store's format (storage.formats), which selects the layout. No visible row changes. The caller must have written
        a state row of that format, or be filling a store that is unusable until it does."""
        ...

    def convert_values(self) -> bool:
        """Do one step of rewriting the large values that were written before `share_values` in the layout that it
        selected. Returns False if none were left."""
        ...

    def begin_flush(self, mark: int) -> None:
        """Start to make everything written so far durable, and return at once. `mark` identifies this point.

        Marks never decrease. A running flush finishes first; of the waiting marks only the newest is kept.
        """
        ...

    def flushed(self) -> int:
        """The newest mark passed to `begin_flush` whose flush has finished, or 0 if there is none since opening. Raises
        OSError on every call once a flush has failed."""
        ...

    def size_bytes(self) -> int:
        """The approximate size on disk, including deleted or overwritten data that is not reclaimed yet."""
        ...

    def memtable_bytes(self) -> int:
        """The part of `size_bytes` that is only in memory, and that the next flush writes."""
        ...

    def blob_bytes(self) -> BlobBytes:
        """The part of `size_bytes` that is in blob files, where RocksDB keeps large values: in total, and without dead
        values."""
        ...

    def saved_table_bytes(self) -> int:
        """The bytes that the compression of tables saves: `size_bytes` would be larger by this much without it."""
        ...

    def mean_key_bytes(self) -> int:
        """The mean size of a row's key in the tables, before compression."""
        ...

    def uncompressed_blob_bytes(self) -> BlobBytes:
        """What `blob_bytes` would be without compression. It can lag behind (storage/engine/blob_sizes.py)."""
        ...

    def collect_garbage(self, data_bytes: int) -> bool:
        """Start to reclaim the space of dead large values if there are too many, and to remove deleted rows that slow
        down scans. Call this regularly, with the size of the data. Returns at once, with whether either job is in
        progress. Raises OSError."""
        ...

    def is_settled(self) -> bool:
        """Whether a defragmentation that begins now has the best chance of fitting into the free disk space. On a full
        disk, it is False while other work uses the store."""
        ...

    def begin_defragment(self) -> None:
        """Start to reclaim the space of everything deleted or overwritten, and return at once. Reads and writes
        continue. Only one defragmentation runs at a time."""
        ...

    def defragmented(self) -> bool:
        """Whether the defragmentation has finished. Raises OSError if it failed, which leaves the store unchanged."""
        ...

    def close(self) -> None: ...
