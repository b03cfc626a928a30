"""Maps a small file into memory for writing, and reports a full disk as an error instead of a signal.

A store into a mapped page for which the file system has no space kills the process with SIGBUS. Allocating the file
prevents that only where data is overwritten in place: a copy-on-write file system needs new space after each
writeback. So a running process can still be killed there, which is a crash like any other. Its successor then gets
ENOSPC from `map_file`, and not the signal again.
"""

from __future__ import annotations

import errno
import mmap
import os

MADV_POPULATE_WRITE = 23
"""Makes pages writable as a store would, but fails with EFAULT instead of SIGBUS. Linux has it since 5.14."""


def map_file(fd: int, size: int) -> mmap.mmap:
    """Map the first `size` bytes of a file, which is extended with zeros if it is shorter. Raises OSError."""
    if os.fstat(fd).st_size < size:  # a full XFS refuses to allocate even what is allocated already
        os.posix_fallocate(fd, 0, size)
    memory = mmap.mmap(fd, size)
    try:
        memory.madvise(MADV_POPULATE_WRITE)
    except OSError as error:
        if error.errno != errno.EFAULT:  # the kernel is older, or a sandbox forbids the call
            return memory
        memory.close()
        os.pread(fd, size, 0)  # raises if a failed disk is the cause
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)) from error
    return memory
