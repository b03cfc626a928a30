"""A temporary copy of an archive's snapshot, which can share a small disk with the store that is built from it.

    snapshot ──▶ blocks of 256 KiB, each a zlib stream ──▶ up to 64 parts, each a file without a name

A snapshot is not compressed, so it can be many times as large as the volume of the member that it came from. The copy
can therefore be compressed. It also shrinks while the store grows: the last pass over the keys reads each of their
pages once, and closes a part when it has read all of it. Not even a crash leaves a file behind.
"""

from __future__ import annotations

import tempfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import IO

from kvorum._shared.backup import snapshot_file
from kvorum._shared.bbolt import Damaged, Database, Entry

_BLOCK_BYTES = 256 << 10
_CACHED_BLOCKS = 8
_PARTS_MAX = 64


@dataclass
class _Part:
    file: IO[bytes]
    unconsumed_bytes: int = 0


class Blocks:
    """The bytes of a snapshot in temporary files. They are written once, and read after `finish`.
    The methods raise OSError."""

    def __init__(self, directory: Path | None, expected_bytes: int, *, compresses: bool) -> None:
        self._directory = directory
        self._level = zlib.Z_BEST_SPEED if compresses else zlib.Z_NO_COMPRESSION
        self._blocks_per_part = expected_bytes // (_PARTS_MAX * _BLOCK_BYTES) + 1
        self._files = ExitStack()
        self._places: list[tuple[_Part, int, int]] = []  # the part, offset and length of each block
        self._pending = bytearray()
        self._block = lru_cache(_CACHED_BLOCKS)(self._load)
        self.size = 0
        self.is_consuming = False
        """Whether the bytes that are read now will not be read again, so that their disk space can be freed."""

    def write(self, data: bytes, /) -> None:
        self._pending += data
        while len(self._pending) >= _BLOCK_BYTES:
            self._store_block()

    def finish(self) -> None:
        if self._pending:
            self._store_block()

    def read(self, at: int, count: int) -> bytes:
        """Read `count` bytes at the offset `at`, or fewer at the end. While `is_consuming`, a part's file is closed
        once all its bytes have been read. Reading from a closed part raises Damaged."""
        end = min(at + count, self.size)
        pieces = []
        while at < end:
            number, start = divmod(at, _BLOCK_BYTES)
            piece = self._block(number)[start : start + end - at]
            pieces.append(piece)
            at += len(piece)
            if self.is_consuming:
                part = self._places[number][0]
                part.unconsumed_bytes -= len(piece)
                if not part.unconsumed_bytes:
                    part.file.close()
        return b"".join(pieces)

    def close(self) -> None:
        self._block.cache_clear()
        self._files.close()

    def _store_block(self) -> None:
        """Move one block from the pending bytes to the last part, or to a new part if that one is full."""
        block = self._pending[:_BLOCK_BYTES]
        del self._pending[:_BLOCK_BYTES]
        if len(self._places) % self._blocks_per_part:
            part = self._places[-1][0]
        else:
            part = _Part(self._files.enter_context(tempfile.TemporaryFile(dir=self._directory)))  # noqa: SIM115
        stored = zlib.compress(block, self._level)
        self._places.append((part, part.file.tell(), len(stored)))
        part.file.write(stored)
        part.file.flush()
        part.unconsumed_bytes += len(block)
        self.size += len(block)

    def _load(self, number: int) -> bytes:
        part, offset, length = self._places[number]
        if part.file.closed:
            raise Damaged("a page is in a tree more than once")
        try:
            return zlib.decompress(snapshot_file.read(part.file.fileno(), offset, length), bufsize=_BLOCK_BYTES)
        except zlib.error as error:
            raise OSError(f"the disk has damaged the temporary copy of the snapshot: {error}") from error


class Meter:
    """Measures the size that compressed Blocks would have, and stores nothing. After each full block, it calls
    `on_size` with the total so far."""

    def __init__(self, on_size: Callable[[int], None]) -> None:
        self._on_size = on_size
        self._pending = bytearray()
        self._size = 0

    def write(self, data: bytes, /) -> None:
        self._pending += data
        while len(self._pending) >= _BLOCK_BYTES:
            self._size += len(zlib.compress(self._pending[:_BLOCK_BYTES], zlib.Z_BEST_SPEED))
            del self._pending[:_BLOCK_BYTES]
            self._on_size(self._size)


class SnapshotCopy(Database):
    """A bbolt database that is read from finished Blocks."""

    def __init__(self, blocks: Blocks) -> None:
        super().__init__(blocks.read, blocks.size)
        self._blocks = blocks
        self._is_last_pass = False

    def begin_last_pass(self) -> None:
        """Make the next pass over the keys the last one, which frees their disk space.
        The other buckets stay readable."""
        self._is_last_pass = True

    def leaves(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Entry]]:
        consumes = self._is_last_pass and bucket == b"key"
        self._blocks.is_consuming = consumes
        for leaf in super().leaves(bucket, start):
            yield leaf
            self._blocks.is_consuming = consumes  # the caller may have read another bucket
