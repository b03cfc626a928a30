"""Tunes glibc's allocator to keep freed memory for a few seconds before returning it to the system.

By default glibc returns large blocks at once, and never returns free blocks in the middle of the heap. Allocating
returned memory again costs a page fault for each 4 KB, which slows down large range responses.
"""

from __future__ import annotations

import ctypes
import time

from storage.sizes.memory import SIZES

PIECE_BYTES_MAX = 4 << 20
"""The largest block that comes from the heap. A larger one is allocated with mmap, and returned once it is freed."""
KEPT_SECONDS = 5.0
_M_TRIM_THRESHOLD = -1  # malloc.h
_M_MMAP_THRESHOLD = -3  # malloc.h


class Heap:
    """Tunes this process's allocator, and returns free memory. It has no effect with a C library other than glibc."""

    def __init__(self) -> None:
        libc = ctypes.CDLL(None)
        self._trim = getattr(libc, "malloc_trim", None)
        self._release_at = 0.0
        if self._trim is not None:
            libc.mallopt(_M_TRIM_THRESHOLD, SIZES.heap_kept)
            libc.mallopt(_M_MMAP_THRESHOLD, min(PIECE_BYTES_MAX, SIZES.heap_kept // 2))

    def turn(self) -> None:
        """Return all free pages to the system, every KEPT_SECONDS. Call it in each turn of the process's loop."""
        now = time.monotonic()
        if now >= self._release_at and self._trim is not None:
            self._release_at = now + KEPT_SECONDS
            self._trim(ctypes.c_size_t(0))
