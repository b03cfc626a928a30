"""Keeps freed memory for some seconds, and then gives it back to the system.

By default glibc gives large pieces back at once, and those between others never. To get them again takes a page fault
for each 4 KB, which was a seventh of the time of a list of 100,000 keys.
"""

from __future__ import annotations

import ctypes

KEPT_BYTES_MAX = 64 << 20
"""At the end of the heap. glibc's own limit rises to this, once a program has freed a large enough piece."""
PIECE_BYTES_MAX = 4 << 20
"""A larger piece is not kept."""
KEPT_SECONDS = 5.0
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD = -1, -3  # malloc.h


class Heap:
    """The heap of this process. With another C library than glibc, nothing changes."""

    def __init__(self) -> None:
        libc = ctypes.CDLL(None)
        self._trim = getattr(libc, "malloc_trim", None)
        if self._trim is not None:
            libc.mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES_MAX)
            libc.mallopt(_M_MMAP_THRESHOLD, PIECE_BYTES_MAX)

    def release(self) -> None:
        """Give all free pages back. Call it every KEPT_SECONDS."""
        if self._trim is not None:
            self._trim(ctypes.c_size_t(0))
