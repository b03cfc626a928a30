"""The files that `snapshot rotate` has written into a directory, and what they show about the cluster's past.

    TIME.db                      a snapshot
    .TIME.db.CLUSTER.REVISION    its *label*, an empty file: a snapshot does not record its cluster

A label is written before its snapshot, and stays if the download fails. A snapshot without a label is from a release
before 0.9.0. It counts as the running cluster's, and its revision is read from the file. All other names are ignored.

A *setback* is a run whose revision is below that of an earlier snapshot, as after a loss of data:

    revision   90    100  │  2     60    130
               ─────────  └ the setback

It is derived from the files alone. So it lasts when the revision has caught up, and ends when the operator has moved
the earlier snapshots away.
"""

from __future__ import annotations

import re
import stat
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from kvorum._shared.backup import snapshot_file
from kvorum._shared.bbolt import Damaged

NAME = r"\d{4}-\d\d-\d\dT\d{6}Z\.db"
_LABEL = re.compile(rf"\.({NAME})\.([0-9a-f]+)\.(\d+)")


class Run(NamedTuple):
    """One run of `snapshot rotate`."""

    path: Path
    """Its snapshot, which may not exist."""
    cluster_id: int | None
    """None if it has no label."""
    revision: int | None
    """None if it has no label, and its snapshot cannot be read."""

    @property
    def label(self) -> Path:
        return self.path.with_name(f".{self.path.name}.{self.cluster_id:x}.{self.revision}")

    @property
    def has_snapshot(self) -> bool:
        try:
            return stat.S_ISREG(self.path.lstat().st_mode)
        except FileNotFoundError:
            return False

    def is_of(self, cluster_id: int | None) -> bool:
        return self.cluster_id in (cluster_id, None)


class Setback(NamedTuple):
    run: Run
    earlier: list[Run]
    """The runs before it that have a snapshot, of any cluster."""
    former_revision: int


def current_name() -> str:
    """The name of a snapshot that is taken now."""
    return time.strftime("%Y-%m-%dT%H%M%SZ.db", time.gmtime())


def runs_in(directory: Path) -> list[Run]:
    """The runs that have left a label or a snapshot in `directory`, oldest first. Raises OSError."""
    paths = list(directory.iterdir())
    found = {}
    for path in paths:
        if label := _LABEL.fullmatch(path.name):
            found[label[1]] = Run(directory / label[1], int(label[2], 16), int(label[3]))
    for path in paths:
        if re.fullmatch(NAME, path.name) and path.name not in found and Run(path, None, None).has_snapshot:
            found[path.name] = Run(path, None, _revision_in(path))
    return [found[name] for name in sorted(found)]


def last_setback(runs: list[Run], new: Run) -> Setback | None:
    """The latest setback of the cluster of `new`, which may be `new` itself.

    Another cluster's snapshots count as earlier ones, because a cluster that has started empty can have a new ID. Runs
    with a later name than `new` are left out: a wrong clock has named them, so their order is unknown.
    """
    setback = None
    earlier: list[Run] = []
    highest = 0
    for run in [*(each for each in runs if each.path.name < new.path.name), new]:
        is_own = run.is_of(new.cluster_id)
        if is_own and run.revision is not None and run.revision < highest:
            setback = Setback(run, list(earlier), highest)
        if not run.has_snapshot:
            continue
        earlier.append(run)
        if run.revision is not None:
            highest = run.revision if is_own else max(highest, run.revision)
    return setback


def _revision_in(path: Path) -> int | None:
    """The revision of a snapshot's last change, or None if the file cannot be read."""
    with suppress(OSError, Damaged), open(path, "rb") as file:
        revision = 1
        for leaf in snapshot_file.database(file.fileno()).leaves(b"key"):
            if leaf:
                position, _ = leaf[-1]
                revision = int.from_bytes(position[:8], "big")
        return revision
    return None
