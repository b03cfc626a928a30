"""A directory of snapshot files, from which the oldest are removed for their age or for space.

    remove_partial() ──▶ verify() ──▶ make_room(size) ──▶ the caller writes NAME.part and renames it ──▶ expire(NAME)

Every regular file *.db counts as a snapshot, and its modification time as its age. Other files stay.

Members may share the disk (space.py). Old snapshots are removed while its free space is below `need.wanted`, and a new
one *fits* only if it leaves `need.least`.

Why a kill between any two lines is harmless: make_room() spares the newest snapshot that verify() has found intact,
and expire() the one that was just made durable. So an intact snapshot remains if there was one. A lock on the directory
keeps two runs from each removing the snapshot that the other spares.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from kvorum._shared.bbolt import Damaged
from kvorum.backup import snapshot_file
from kvorum.backup.directory import if_supported
from kvorum.backup_agent.space import MemberSpace


class _File(NamedTuple):
    modified: float
    path: Path
    freed_bytes: int
    """The bytes that removing the file frees: 0 if it has other hard links."""


class Rotation:
    """Removes old snapshots from a directory. Its methods raise OSError. `report` gets a line for each file that is
    removed or damaged."""

    def __init__(self, space: MemberSpace, report: Callable[[str], None]) -> None:
        self._space = space
        self._directory = space.directory
        self._report = report
        self._dispensable: list[_File] = []

    @contextmanager
    def locked(self) -> Iterator[None]:
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            try:
                with if_supported():
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise OSError(errno.EBUSY, "another `snapshot rotate` is using it") from None
            yield
        finally:
            os.close(descriptor)

    def remove_partial(self) -> None:
        """Remove the unfinished files of dead writers. A writer that still runs holds a lock on its file."""
        for stored in self._files("*.db.part"):
            with suppress(FileNotFoundError, BlockingIOError):
                with suppress(PermissionError), open(stored.path, "rb") as file, if_supported():
                    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                self._remove(stored, "it is unfinished")

    def verify(self) -> None:
        """Find the newest intact snapshot, and record the others as those that make_room() may remove.

        This reads whole files, so call it before the download of the new snapshot begins: a member abandons a download
        that pauses.
        """
        files = self._files("*.db")
        good = next((stored for stored in reversed(files) if self._is_intact(stored.path)), None)
        newer = files[files.index(good) + 1 :] if good else files
        # A file that this user cannot read may be intact.
        spared = {good, *[stored for stored in newer if not os.access(stored.path, os.R_OK)][-1:]}
        self._dispensable = [stored for stored in files if stored not in spared]

    def make_room(self, count: int) -> None:
        """Remove the oldest snapshots that verify() has not spared, until a new one of `count` bytes would leave the
        members on this disk the free space that they want. If it cannot fit anyway, snapshots are removed only for the
        members' sake, and OSError is raised."""
        need = self._space.need
        free = self._space.free_bytes()
        fits = free + sum(stored.freed_bytes for stored in self._dispensable) - count >= need.least
        self._free(self._dispensable, need.wanted + (count if fits else 0) - free)
        self._space.check(count)

    def expire(self, newest: Path, before: float) -> None:
        """Remove the snapshots that are older than the Unix time `before`. Then remove more, oldest first, while a
        member on this disk has less free space than it wants. The file `newest` always stays."""
        for stored in self._files("*.db"):
            if stored.path != newest and stored.modified < before:
                self._remove(stored, "it has expired")
        others = [stored for stored in self._files("*.db") if stored.path != newest]
        self._free(others, self._space.need.wanted - self._space.free_bytes())

    def _free(self, files: list[_File], count: int) -> None:
        """Remove `files` in order until `count` bytes are freed. It adds up their sizes, because some file systems show
        freed space only later."""
        for stored in files:
            if count > 0 and stored.freed_bytes:
                self._remove(stored, "the disk is short of space")
                count -= stored.freed_bytes

    def _files(self, pattern: str) -> list[_File]:
        """The regular files that match `pattern`, oldest first."""
        found = []
        for path in self._directory.glob(pattern):
            with suppress(FileNotFoundError):
                if stat.S_ISREG((status := path.lstat()).st_mode):
                    found.append(_File(status.st_mtime, path, status.st_size if status.st_nlink == 1 else 0))
        return sorted(found)

    def _is_intact(self, path: Path) -> bool:
        """Whether the snapshot ends with a correct checksum. A file without a checksum does not count as intact,
        because it may have been cut off at a page boundary."""
        try:
            with open(path, "rb") as file:
                snapshot_file.verified(file.fileno())
                return bool(snapshot_file.stored_checksum(file.fileno()))
        except (OSError, Damaged) as error:
            self._report(f"Cannot rely on {path}: {error}")
            return False

    def _remove(self, stored: _File, reason: str) -> None:
        stored.path.unlink(missing_ok=True)
        self._report(f"Removed {stored.path}: {reason}")
