"""Reads a stream of unknown size, up to a limit."""

from __future__ import annotations

import io
from typing import BinaryIO

_CHUNK_BYTES = 1 << 16


def read_at_most(stream: BinaryIO, size_max: int) -> bytes:
    """Read up to `size_max` bytes. `stream.read(size_max)` would allocate that much however little there is to read."""
    content = io.BytesIO()
    while chunk := stream.read(min(_CHUNK_BYTES, size_max - content.tell())):
        content.write(chunk)
    return content.getvalue()
