"""A directory of snapshot files, from which the oldest are removed for their age or for space.

    remove_partial() ──▶ begin(run) ──▶ label() ──▶ make_room(size) ──▶ the caller writes the snapshot ──▶ expire()

Only the snapshots that `snapshot rotate` has taken of this cluster are removed (rotated_files.py). Their modification
time is their age. If the cluster's revision has gone back, those up to that *setback* stay too.

Members may share the disk (space.py). Old snapshots are removed while its free space is below `need.wanted`, and a new
one *fits* only if it leaves `need.least`.

Why a kill between any two lines is harmless: make_room() spares the newest snapshot that begin() has found intact,
and expire() the one that was just made durable. So an intact snapshot remains if there was one. A label is durable
before its snapshot exists, and is removed after it. A lock on the directory keeps two runs from each removing the
snapshot that the other spares.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from kvorum._shared.backup import snapshot_file
from kvorum._shared.bbolt import Damaged
from kvorum._shared.cli import progress
from kvorum._shared.filesystem import if_supported, remove_abandoned, sync_dir
from kvorum.ctl.backup import rotated_files
from kvorum.ctl.backup.rotated_files import Run, Setback
from kvorum.ctl.backup.space import MemberSpace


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
        self._runs: list[Run] = []
        self._removable: list[Run] = []
        self._dispensable: list[_File] = []
        self.setback: Setback | None = None
        """Where the cluster's revision has last gone back, as begin() has found."""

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
        for path in remove_abandoned(self._directory):
            self._report(f"Removed {path}: it is unfinished")
        # Releases before 0.9.0 have written to TIME.db.part.
        named = [path for path in self._directory.iterdir() if re.fullmatch(rf"{rotated_files.NAME}\.part", path.name)]
        for stored in _files(named):
            with suppress(FileNotFoundError, BlockingIOError):
                with suppress(PermissionError), open(stored.path, "rb") as file, if_supported():
                    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                self._remove(stored, "it is unfinished")

    def begin(self, cluster_id: int, revision: int) -> Run:
        """Name the new snapshot of a cluster that is at `revision`, and decide which of the old ones may be removed.
        make_room() also spares the newest intact one.

        This reads whole files, so call it before the download of the new snapshot begins: a member abandons a download
        that pauses.
        """
        self._runs = rotated_files.runs_in(self._directory)
        new = Run(self._free_path(), cluster_id, revision)
        self.setback = rotated_files.last_setback(self._runs, new)
        own = [run for run in self._runs if run.is_of(cluster_id)]
        self._removable = [run for run in own if not self.setback or run.path > self.setback.run.path]
        if count := sum(run.has_snapshot for run in self._runs if run not in own):
            self._report(f"Snapshots of other clusters in {self._directory}, which stay: {count}")
        files = _files(run.path for run in self._removable)
        good = next((stored for stored in reversed(files) if self._is_intact(stored.path)), None)
        newer = files[files.index(good) + 1 :] if good else files
        # A file that this user cannot read may be intact.
        spared = {good, *[stored for stored in newer if not os.access(stored.path, os.R_OK)][-1:]}
        self._dispensable = [stored for stored in files if stored not in spared]
        return new

    def _free_path(self) -> Path:
        """The path for a snapshot of this second. If another run has used it, this waits for the next second."""
        taken = {run.path for run in self._runs}
        while (path := self._directory / rotated_files.current_name()) in taken:
            time.sleep(1 - time.time() % 1)
        return path

    def label(self, new: Run) -> None:
        """Record the cluster and the revision of the new snapshot."""
        new.label.touch()
        with if_supported():
            sync_dir(self._directory)

    def make_room(self, count: int) -> None:
        """Remove the oldest snapshots that begin() has not spared, until a new one of `count` bytes would leave the
        members on this disk the free space that they want. If it cannot fit anyway, snapshots are removed only for the
        members' sake, and OSError is raised."""
        need = self._space.need
        free = self._space.free_bytes()
        fits = free + sum(stored.freed_bytes for stored in self._dispensable) - count >= need.least
        self._free(self._dispensable, need.wanted + (count if fits else 0) - free)
        self._space.check(count)

    def expire(self, before: float) -> None:
        """Remove the snapshots that are older than the Unix time `before`. Then remove more, oldest first, while a
        member on this disk has less free space than it wants. The new snapshot always stays."""
        paths = [run.path for run in self._removable]
        for stored in _files(paths):
            if stored.modified < before:
                self._remove(stored, "it has expired")
        self._free(_files(paths), self._space.need.wanted - self._space.free_bytes())
        for run in self._removable:
            if run.cluster_id is not None and not run.has_snapshot:
                run.label.unlink(missing_ok=True)

    def _free(self, files: list[_File], count: int) -> None:
        """Remove `files` in order until `count` bytes are freed. It adds up their sizes, because some file systems show
        freed space only later."""
        for stored in files:
            if count > 0 and stored.freed_bytes:
                self._remove(stored, "the disk is short of space")
                count -= stored.freed_bytes

    def _is_intact(self, path: Path) -> bool:
        """Whether the snapshot ends with a correct checksum. A file without a checksum does not count as intact,
        because it may have been cut off at a page boundary."""
        try:
            with open(path, "rb") as file:
                with progress.task("Verifying an earlier snapshot"):
                    snapshot_file.verified(file.fileno())
                return bool(snapshot_file.stored_checksum(file.fileno()))
        except (OSError, Damaged) as error:
            self._report(f"Cannot rely on {path}: {error}")
            return False

    def _remove(self, stored: _File, reason: str) -> None:
        stored.path.unlink(missing_ok=True)
        self._report(f"Removed {stored.path}: {reason}")


def _files(paths: Iterable[Path]) -> list[_File]:
    """The regular files among `paths`, oldest first."""
    found = []
    for path in paths:
        with suppress(FileNotFoundError):
            if stat.S_ISREG((status := path.lstat()).st_mode):
                found.append(_File(status.st_mtime, path, status.st_size if status.st_nlink == 1 else 0))
    return sorted(found)
