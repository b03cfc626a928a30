"""Reads a stream of unknown size, up to a limit, as bytes or as text."""

from __future__ import annotations

import io
import json
from typing import BinaryIO

_CHUNK_BYTES = 1 << 16


def read_at_most(stream: BinaryIO, size_max: int) -> bytes:
    """Read up to `size_max` bytes. `stream.read(size_max)` would allocate that much however little there is to read."""
    content = io.BytesIO()
    while chunk := stream.read(min(_CHUNK_BYTES, size_max - content.tell())):
        content.write(chunk)
    return content.getvalue()


def read_text(stream: BinaryIO, size_max: int, errors: str = "strict") -> str:
    """Read the whole text of a file in UTF-8, or in UTF-16 as Windows PowerShell writes it.

    A byte order mark is dropped, and line breaks stay as they are. `errors` is as for `bytes.decode`.

    Raises:
      ValueError: the file has more than `size_max` bytes, or is not such text. The message has no part of the file.
    """
    content = stream.read(size_max + 1)
    if len(content) > size_max:
        raise ValueError(f"larger than {size_max} bytes")
    try:
        return content.decode(json.detect_encoding(content), errors)
    except UnicodeError:  # its message would show a byte
        raise ValueError("expected text in UTF-8") from None
