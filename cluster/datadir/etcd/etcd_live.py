"""Reads the database of a running etcd, without its lock and without a copy.

bbolt never overwrites a page of its newest commit, and ends each commit by writing a meta page. So whatever was read
between two equal readings of the meta pages is intact. If they differ, the walk resumes in the newest commit, after the
last key that it has yielded. The entries can therefore come from several commits: they are good for a rehearsal, but
not for an import.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import Iterator
from functools import partial

from kvorum._shared.backup import snapshot_file
from kvorum._shared.bbolt import META_BODY, PAGE, Damaged, Database, Entry

STALL_SECONDS_MAX = 10.0
"""How long etcd's commits may keep a walk from reading its next page."""
_META_OFFSETS = (0, *(4096 << power for power in range(5)))
"""The first meta page, and the second one for each page size."""


class LiveDatabase(Database):
    """The database in the file with this descriptor, which etcd may be writing. Raises Damaged only for damage within
    one commit, TimeoutError if etcd commits too often, and OSError."""

    def __init__(self, file: int) -> None:
        self._file = file
        deadline = time.monotonic() + STALL_SECONDS_MAX
        while not self._open():
            _check(deadline)

    def leaves(self, bucket: bytes, start: bytes = b"") -> Iterator[list[Entry]]:
        deadline = time.monotonic() + STALL_SECONDS_MAX
        while True:
            _check(deadline)
            if not self._open():
                continue
            commit = self._opened
            try:
                for leaf in super().leaves(bucket, start):
                    if self._commit() != commit:
                        break
                    if unseen := [entry for entry in leaf if entry[0] >= start]:
                        yield unseen
                        start = unseen[-1][0] + b"\0"
                        deadline = time.monotonic() + STALL_SECONDS_MAX
                else:
                    return
            except Damaged:
                if self._commit() == commit:
                    raise

    def _open(self) -> bool:
        """Read the buckets of the newest commit. Returns False if etcd has committed again meanwhile."""
        self._opened = self._commit()
        try:
            super().__init__(partial(snapshot_file.read, self._file), os.fstat(self._file).st_size)
        except Damaged:
            if self._commit() == self._opened:
                raise
        return self._commit() == self._opened

    def _commit(self) -> list[bytes]:
        """The meta pages, which change with every commit."""
        return [os.pread(self._file, PAGE.size + META_BODY.size, at) for at in _META_OFFSETS]


def _check(deadline: float) -> None:
    if time.monotonic() > deadline:
        raise TimeoutError(errno.ETIMEDOUT, "etcd changes its database faster than it can be read. Try again")
