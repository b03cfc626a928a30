"""Conversions between binary files and iterables of chunks, the form in which an archive's data moves."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator
from typing import IO, Any, BinaryIO, cast

CHUNK_BYTES = 1 << 20


def chunks_of(file: IO[bytes]) -> Iterator[bytes]:
    """The rest of `file`, in chunks of at most CHUNK_BYTES."""
    while chunk := file.read(CHUNK_BYTES):
        yield chunk


def as_chunks(data: bytes | Iterable[bytes]) -> Iterator[bytes]:
    return iter([bytes(data)] if isinstance(data, bytes | bytearray | memoryview) else data)


def as_file(chunks: Iterable[bytes]) -> BinaryIO:
    """A buffered file that reads `chunks`. It cannot seek. An exception of `chunks` propagates from read()."""
    return cast(BinaryIO, io.BufferedReader(_ChunkReader(chunks)))


class _ChunkReader(io.RawIOBase):
    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._rest:
            chunk = next(self._chunks, None)
            if chunk is None:
                return 0
            self._rest = memoryview(chunk)
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size
