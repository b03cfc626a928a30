"""The high-water mark of a member: the newest entry, revision and term that its responses can have revealed.

The store is flushed rarely, and the commit index in the WAL lags, so after a crash neither records how far the member
had applied. The apply process therefore writes the mark to a memory-mapped file before it responds. That takes no
system call, and the page cache keeps the file when a process or the whole node is killed.

    u64 boot | u64 revision | u64 term | u64 slot | u64 index, u64 entry term (slot 0) | the same (slot 1)

An aligned number is stored atomically. An entry takes two numbers, so it is written to the unused slot, and then `slot`
is switched. A crash between any two stores leaves a mark that covers every response that was sent.

The file is never synced. After a power loss it may hold an earlier mark, which is still true as a lower bound: applied
entries are committed and durable in this member's WAL. The mark is exact only if `boot` matches the machine's current
boot id. The file lies in the WAL's directory, because it describes that log and must survive the loss of the store.
"""

from __future__ import annotations

import os
from typing import Final

from cluster.runtime import log
from cluster.runtime.exits import lacks_space
from cluster.runtime.mapped_file import map_file
from kvorum._shared.filesystem import exists

FILE_NAME: Final = "high-water"
BOOT_ID_PATH = "/proc/sys/kernel/random/boot_id"
_BYTES: Final = 64
_BOOT: Final = 0
_REVISION: Final = 1
_TERM: Final = 2
_SLOT: Final = 3
_ENTRIES: Final = 4


class HighWater:
    """The newest entry, revision and term that this member can have revealed. Other classes only read the attributes.

    Args:
      memory: 64 bytes that outlive this process. Zeros are an empty mark.
      boot: identifies this boot of the machine.
    """

    def __init__(self, memory: memoryview | None = None, boot: int = 0) -> None:
        self._cells = cells = (memoryview(bytearray(_BYTES)) if memory is None else memory).cast("Q")
        self._boot = boot
        self._slot: int = cells[_SLOT] & 1
        self.index: int = cells[_ENTRIES + 2 * self._slot]
        self.entry_term: int = cells[_ENTRIES + 2 * self._slot + 1]
        self.revision: int = cells[_REVISION]
        self.term: int = cells[_TERM]
        self.exact: bool = cells[_BOOT] == boot
        """Whether it is certain that no response has revealed more than the mark. If not, the mark is a lower bound."""

    def advance(self, index: int, entry_term: int, revision: int) -> None:
        """Record that the store has reached this entry and revision. Call it before any response reveals them."""
        if index > self.index:
            self._set_entry(index, entry_term)
        if revision > self.revision:
            self._cells[_REVISION] = revision
            self.revision = revision
        self.advance_term(entry_term)

    def advance_term(self, term: int) -> None:
        if term > self.term:
            self._cells[_TERM] = term
            self.term = term

    def settle(self, index: int, entry_term: int, revision: int) -> None:
        """Set the mark to this entry and revision of the store, and declare it `exact`.

        Call it when the store is known to have everything that this member has revealed. If the mark was beyond the
        store, the log was truncated or replaced, which is logged as an error.
        """
        if index < self.index:
            log.error(
                f"this member had applied entry {self.index} (revision {self.revision}), and its log now ends at entry "
                f"{index} (revision {revision}): the log was cut or replaced, and acknowledged writes may be lost"
            )
            self._cells[_TERM] = entry_term
            self.term = entry_term
        self._set_entry(index, entry_term)
        self._cells[_REVISION] = revision
        self.revision = revision
        self._cells[_BOOT] = self._boot
        self.exact = True

    def _set_entry(self, index: int, entry_term: int) -> None:
        cells = self._cells
        slot = 1 - self._slot
        cells[_ENTRIES + 2 * slot] = index
        self.index = index
        cells[_ENTRIES + 2 * slot + 1] = entry_term
        self.entry_term = entry_term
        cells[_SLOT] = slot
        self._slot = slot


def open_high_water(wal_dir: str) -> HighWater:
    """Open or create the high-water mark of the member with this WAL.

    A member must start on a full disk. So if the file cannot be created, the mark is kept in memory, with a warning.
    If a file with a mark lacks space, this raises OSError: a later process would take that outdated mark for exact.
    """
    path = os.path.join(wal_dir, FILE_NAME)
    boot = _boot()
    try:
        os.makedirs(wal_dir, 0o700, exist_ok=True)
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            return HighWater(memoryview(map_file(fd, _BYTES)), boot)
        finally:
            os.close(fd)
    except OSError as error:
        if lacks_space(error) and exists(path) and os.path.getsize(path):
            raise
        log.warn(f"cannot use {path}: {error}. After a restart without a leader, the revision may be older for a while")
        return HighWater(None, boot)


def _boot() -> int:
    """A number that identifies this boot of the machine, never 0.

    If the kernel's boot id is hidden, the number is random, so every process counts as the first one after a boot.
    """
    try:
        with open(BOOT_ID_PATH, encoding="ascii") as file:
            return int(file.read().replace("-", "")[:15], 16) + 1
    except OSError, ValueError:
        return int.from_bytes(os.urandom(7), "little") + 1
