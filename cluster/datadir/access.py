"""Words the remedies that concern a node's files, so that they can be followed where the node runs.

The image has no shell, mv, cp or chown, and its paths do not exist outside the container. So a remedy that changes
files ends with `where_to_act`, which names the volume. A mount point cannot be moved at all, only emptied.
"""

from __future__ import annotations

import os
from pathlib import Path

from cluster.datadir import container


def explain(error: Exception) -> str:
    """What to append to the message for `error`: if access was denied, the file, its owner and the remedy."""
    if not isinstance(error, PermissionError) or not error.filename:
        return ""
    denied = Path(os.path.abspath(os.fsdecode(error.filename)))
    uid = os.geteuid()
    for path in (denied, *denied.parents):
        try:
            status = path.stat()
        except OSError:  # it is missing, or a parent cannot be entered
            continue
        facts = f". {path} belongs to uid {status.st_uid} (mode {status.st_mode & 0o777:o})"
        if container.in_image() and _volume_of(path) is None:
            return f"{facts}, and is not on a volume. Keep the node's files on one that uid {uid} can write to"
        if status.st_uid == uid:
            remedy = "which this process runs as. Check its mode (chmod), and any security label"
            return f"{facts}, {remedy}{where_to_act(path)}"
        how = " (--user, or runAsUser)" if container.in_image() else ""
        return (
            f"{facts}, and this process runs as uid {uid}. Run it as uid {status.st_uid}{how}, or give the node's "
            f"directories and all their files to uid {uid} (chown -R){where_to_act(path)}"
        )
    return ""


def away(directory: str | Path) -> str:
    """The words that follow "move" in advice to clear `directory`: "DIR away", or "everything out of DIR" for a mount
    point, which cannot be moved."""
    return f"everything out of {directory}" if _is_mount_point(Path(directory)) else f"{directory} away"


def where_to_act(*paths: str | Path) -> str:
    """The text to append to a remedy that moves, copies or changes these files, which says where to do that. It is ""
    outside kvorum's container image."""
    if not container.in_image():
        return ""
    volumes = dict.fromkeys(filter(None, (_volume_of(Path(path)) for path in paths)))
    if not volumes:
        return ". The image has no shell or file tools, and these files are on no volume: create the container again"
    return (
        ". The image has no shell or file tools, so do that on the host or in another container, in the volume that "
        f"is mounted here at {' or '.join(map(str, volumes))}"
    )


def where_to_run() -> str:
    """Where and as whom to run a command of kvorum on this node's files, as the words after "run it"."""
    if container.in_image():
        return f"as the command of a new container with this image, the same volumes and uid {os.geteuid()}"
    return "as the node's user"


def _mount_points() -> list[Path]:
    try:
        return container.mount_points()
    except OSError:  # without /proc
        return []


def _is_mount_point(path: Path) -> bool:
    return Path(os.path.realpath(path)) in _mount_points()


def _volume_of(path: Path) -> Path | None:
    real = Path(os.path.realpath(path))
    points = set(_mount_points()) - {container.ETCD_HOME}
    return next((candidate for candidate in (real, *real.parents) if candidate in points), None)
