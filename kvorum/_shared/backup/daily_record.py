"""The outcome of the daily snapshots, which `kvorumctl snapshot rotate` writes and the member reports.

    DIRECTORY/succeeded    modified at the last success
    DIRECTORY/failed       exists from a failure until the next success

Both files are empty, so they need no space on a full disk and cannot be torn. A run that is killed records nothing, and
shows as a success that is overdue. The record is apart from the snapshots, which may be on a network file system: the
member must never wait for one.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from kvorum._shared.filesystem import exists


class Record(NamedTuple):
    succeeded_at: float | None
    failed: bool


def write(directory: Path, *, succeeded: bool) -> None:
    """Record whether a daily snapshot has `succeeded`. A success also clears an earlier failure. Raises OSError."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / ("succeeded" if succeeded else "failed")).touch()
    if succeeded:
        (directory / "failed").unlink(missing_ok=True)


def read(directory: Path) -> Record:
    """Read the recorded outcome of the daily snapshots. Raises OSError."""
    try:
        succeeded_at = (directory / "succeeded").stat().st_mtime
    except FileNotFoundError:
        succeeded_at = None
    return Record(succeeded_at, exists(directory / "failed"))
