"""Engines without a disk: one that keeps everything, and one whose crashes a test controls.

`MemoryEngine` is the simplest implementation of the Engine contract. Everything that runs on RocksDB runs on it, in the
same tests. `LossyEngine` is a MemoryEngine with a simulated disk; the test decides what gets there and when:

    write ──▶ visible, tail [b1 b2 b3 ...]      crash(keep=2): b1 b2 were on disk, b3 is lost
    begin_flush(m) ... finish_flush() ──▶ everything written before begin_flush is on disk, flushed() == m

A crash keeps any prefix of the tail. RocksDB flushes memtables automatically, so more than the last explicit
flush may survive, but never a batch without those before it, and never a part of one. Pure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from sortedcontainers import SortedDict

from storage.engine.base import Batch
from storage.engine.blob_garbage import BlobBytes


class MemoryValues:
    def __init__(self, values: Iterable[bytes]) -> None:
        self._values = iter(values)

    def next_batch(self, count_max: int, bytes_max: int) -> list[bytes]:
        found, size = list[bytes](), 0
        while len(found) < count_max and size < bytes_max and (value := next(self._values, None)) is not None:
            found.append(value)
            size += len(value)
        return found


class MemoryRows:
    """Seeks by stepping through a scan, so that tests which count the rows of scans miss none."""

    def __init__(self, pairs: Iterator[tuple[bytes, bytes]]) -> None:
        self._pairs, self._from = pairs, b""
        self._last: tuple[bytes, bytes] | None = None

    def __iter__(self) -> MemoryRows:
        return self

    def __next__(self) -> tuple[bytes, bytes]:
        if not self._from or self._last is None:
            self._last = next(self._pairs)
        while self._last[0] < self._from:
            self._last = next(self._pairs)
        self._from = b""
        return self._last

    def seek(self, key: bytes) -> None:
        self._from = key


class MemoryProbe:
    """Never stops. Reads each row with a scan of its own, so that tests which count the rows of scans miss none."""

    has_stopped = False

    def __init__(self, engine: MemoryEngine, start: bytes, end: bytes) -> None:
        self._engine, self._from, self._end = engine, start, end

    def next_row(self) -> tuple[bytes, bytes] | None:
        row = self._engine.first(self._from, self._end)
        if row is None:
            return None
        self._from = row[0] + b"\0"
        return next(self._engine.scan(row[0], self._from))

    def seek(self, key: bytes) -> None:
        self._from = key


class MemoryEngine:
    """Nothing survives the process, so every flush is finished at once."""

    def __init__(self) -> None:
        self._map: SortedDict = SortedDict()
        self._flushed = 0

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._map.get(key)
        return value

    def get_many(self, keys: Sequence[bytes], *, brief: bool = False) -> list[bytes | None]:
        return [self._map.get(key) for key in keys]

    def _keys(self, start: bytes, end: bytes, reverse: bool = False) -> Iterator[bytes]:
        if start >= end:
            return iter(())
        found: Iterator[bytes] = self._map.irange(start, end, inclusive=(True, False), reverse=reverse)
        return found

    def scan(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        return iter([(key, self._map[key]) for key in self._keys(start, end, reverse)])

    def rows(self, start: bytes, end: bytes, *, brief: bool = False) -> MemoryRows:
        return MemoryRows(self.scan(start, end))

    def targets(self) -> None:
        return None

    def scan_keys(self, start: bytes, end: bytes) -> Iterator[bytes]:
        return iter(list(self._keys(start, end)))

    def values(self, start: bytes, end: bytes, *, once: bool = False) -> MemoryValues:
        return MemoryValues([value for _, value in self.scan(start, end)])

    def first(self, start: bytes, end: bytes) -> tuple[bytes, bytes] | None:
        for key in islice(self._keys(start, end), 1):
            return key, self._map[key]
        return None

    def probe(self, start: bytes, end: bytes) -> MemoryProbe:
        return MemoryProbe(self, start, end)

    def write(self, batch: Batch) -> None:
        _replay(self._map, batch)

    def share_values(self, format: int) -> None:
        pass  # memory has one layout

    def convert_values(self) -> bool:
        return False

    def begin_flush(self, mark: int) -> None:
        assert mark >= self._flushed, (mark, self._flushed)
        self._flushed = mark

    def flushed(self) -> int:
        return self._flushed

    def size_bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self._map.items())

    def memtable_bytes(self) -> int:
        return 0

    def blob_bytes(self) -> BlobBytes:
        return BlobBytes(0, 0)

    def saved_table_bytes(self) -> int:
        return 0

    def mean_key_bytes(self) -> int:
        return 0

    def uncompressed_blob_bytes(self) -> BlobBytes:
        return self.blob_bytes()

    def collect_garbage(self, data_bytes: int) -> bool:
        return False

    def is_settled(self) -> bool:
        return True

    def begin_defragment(self) -> None:
        pass  # what is deleted takes no space

    def defragmented(self) -> bool:
        return True

    def close(self) -> None:
        pass


class LossyEngine(MemoryEngine):
    """A MemoryEngine that loses its newest batches in a crash, unless the test has let a flush finish."""

    def __init__(self) -> None:
        super().__init__()
        self._disk: SortedDict = SortedDict()
        self._tail: list[Batch] = []
        self._running: tuple[int, int] | None = None  # mark, batches of the tail it covers
        self._waiting: int | None = None
        self._failed = False

    @property
    def unflushed(self) -> int:
        """How many batches a crash can lose."""
        return len(self._tail)

    @property
    def flushing(self) -> bool:
        return self._running is not None

    def write(self, batch: Batch) -> None:
        super().write(batch)
        self._tail.append(batch)

    def begin_flush(self, mark: int) -> None:
        assert mark >= self._flushed, (mark, self._flushed)
        if self._running is None:
            self._running = (mark, len(self._tail))
        else:
            self._waiting = mark

    def flushed(self) -> int:
        if self._failed:
            raise OSError("the flush failed")
        return self._flushed

    def finish_flush(self) -> None:
        """Let the current flush succeed, and begin that of the newest waiting mark, if there is one."""
        assert self._running is not None
        assert not self._failed
        self._flushed, covered = self._running
        self._harden(covered)
        self._running = None
        if self._waiting is not None:
            mark, self._waiting = self._waiting, None
            self.begin_flush(mark)

    def fail_flush(self) -> None:
        """Let the current flush fail: flushed() raises from now on."""
        assert self._running is not None
        self._failed = True

    def crash(self, keep: int = 0) -> None:
        """Lose all unflushed batches but the first `keep`. The engine is then as if opened again on the rest."""
        assert 0 <= keep <= len(self._tail), (keep, len(self._tail))
        self._harden(keep)
        self._map = self._disk.copy()
        self._tail.clear()
        self._running, self._waiting, self._flushed, self._failed = None, None, 0, False

    def _harden(self, batches: int) -> None:
        for batch in self._tail[:batches]:
            _replay(self._disk, batch)
        del self._tail[:batches]


def _replay(onto: SortedDict, batch: Batch) -> None:
    def delete_range(start: bytes, end: bytes) -> None:
        for key in list(onto.irange(start, end, inclusive=(True, False))):
            del onto[key]

    batch.replay(onto.__setitem__, lambda key: onto.pop(key, None), delete_range)
