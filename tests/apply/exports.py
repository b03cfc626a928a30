"""A fake export of a snapshot, which the test controls."""

from __future__ import annotations

import hashlib

from cluster.apply.snapshots.sender import (
    ExportOptions,
)

DATABASE = bytes(range(256)) * 1024 * 3 + bytes(4096)  # three pieces and a bit
WHOLE = DATABASE + hashlib.sha256(DATABASE).digest()


class Export:
    """It has what it was given, and takes it in parts of at most `part` bytes."""

    def __init__(self, order: ExportOptions) -> None:
        self.order = order
        self.data = bytearray()
        self.ended = self.closed = False
        self.part = 1 << 30

    def read(self, size_max: int) -> bytes | None:
        assert not self.closed
        assert size_max > 0
        if not self.data:
            return b"" if self.ended else None
        data = bytes(self.data[: min(size_max, self.part)])
        del self.data[: len(data)]
        return data

    def close(self) -> None:
        assert not self.closed
        self.closed = True

    def give(self, database: bytes = WHOLE, size: int = len(DATABASE)) -> None:
        self.data += size.to_bytes(8, "little") + database
