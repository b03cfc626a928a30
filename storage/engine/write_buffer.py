"""Coalesces the batches of many write transactions into one engine write.

    write ──▶ pending ──(it is full; a scan, a flush, or a deletion of a range)──▶ engine
    get   ◀── pending, else the engine

A RocksDB write has a high fixed cost. Without the buffer, a sequential client would wait for one in every request,
although the WAL has already made its write durable.

Why a crash is harmless: an engine may lose the newest batches that no flush covers (storage/engine/base.py). The
pending ones are the newest, they reach the engine in one atomic write, and they do so before a flush begins. If that
write fails, they stay pending: no read misses them, and no flush begins without them. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from storage.engine.base import Batch, Engine, Probe, Rows, Values
from storage.engine.blob_garbage import BlobBytes

ROWS_MAX: Final = 1024
BYTES_MAX: Final = 512 << 10


class WriteBuffer:
    """An Engine that buffers the writes to another engine, which it owns. Any call that writes the pending rows may
    raise that engine's OSError."""

    def __init__(self, engine: Engine, rows_max: int = ROWS_MAX) -> None:
        self._engine = engine
        self._rows_max = rows_max
        self._pending = Batch()

    def write(self, batch: Batch) -> None:
        if batch.ranges:
            self._drained().write(batch)
            return
        pending = self._pending
        pending.rows.update(batch.rows)
        pending.size += batch.size
        if len(pending.rows) >= self._rows_max or pending.size >= BYTES_MAX:
            self._drained()

    def _drained(self) -> Engine:
        """Write the pending rows, and return the engine."""
        if self._pending.rows:
            self._engine.write(self._pending)
            self._pending = Batch()
        return self._engine

    def get(self, key: bytes) -> bytes | None:
        rows = self._pending.rows
        return rows[key] if key in rows else self._engine.get(key)

    def get_many(self, keys: Sequence[bytes], *, brief: bool = False) -> list[bytes | None]:
        rows = self._pending.rows
        values = self._engine.get_many(keys, brief=brief)
        for at, key in enumerate(keys):
            if key in rows:
                values[at] = rows[key]
        return values

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return self._drained().scan(start, end, reverse=reverse)

    def rows(self, start: bytes, end: bytes, *, brief: bool = False) -> Rows:
        return self._drained().rows(start, end, brief=brief)

    def targets(self) -> Callable[[bytes], bytes | None] | None:
        return self._drained().targets()

    def scan_keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        return self._drained().scan_keys(start, end)

    def values(self, start: bytes, end: bytes, *, once: bool = False) -> Values:
        return self._drained().values(start, end, once=once)

    def first(self, start: bytes, end: bytes) -> tuple[bytes, bytes] | None:
        return self._drained().first(start, end)

    def probe(self, start: bytes, end: bytes) -> Probe:
        return self._drained().probe(start, end)

    def share_values(self, format: int) -> None:
        self._drained().share_values(format)

    def convert_values(self) -> bool:
        return self._engine.convert_values()

    def begin_flush(self, mark: int) -> None:
        self._drained().begin_flush(mark)

    def flushed(self) -> int:
        return self._engine.flushed()

    def size_bytes(self) -> int:
        return self._engine.size_bytes() + self._pending.size

    def memtable_bytes(self) -> int:
        return self._engine.memtable_bytes() + self._pending.size

    def blob_bytes(self) -> BlobBytes:
        return self._engine.blob_bytes()

    def saved_table_bytes(self) -> int:
        return self._engine.saved_table_bytes()

    def mean_key_bytes(self) -> int:
        return self._engine.mean_key_bytes()

    def uncompressed_blob_bytes(self) -> BlobBytes:
        return self._engine.uncompressed_blob_bytes()

    def collect_garbage(self, data_bytes: int) -> bool:
        return self._engine.collect_garbage(data_bytes)

    def is_settled(self) -> bool:
        return self._engine.is_settled()

    def begin_defragment(self) -> None:
        self._drained().begin_defragment()

    def defragmented(self) -> bool:
        return self._engine.defragmented()

    def close(self) -> None:
        self._drained().close()
