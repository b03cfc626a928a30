"""Explains why a file of a node cannot be used."""

from __future__ import annotations

import os
from pathlib import Path


def explain(error: Exception) -> str:
    """What to append to the message for `error`: if access was denied, the file, its owner and the remedy."""
    if not isinstance(error, PermissionError) or not error.filename:
        return ""
    denied, uid = Path(os.path.abspath(os.fsdecode(error.filename))), os.geteuid()
    for path in (denied, *denied.parents):
        try:
            status = path.stat()
        except OSError:  # it is missing, or a parent cannot be entered
            continue
        facts = f". {path} belongs to uid {status.st_uid} (mode {status.st_mode & 0o777:o})"
        if status.st_uid == uid:
            return f"{facts}, which this process runs as. Check its mode (chmod), and any security label"
        return (
            f"{facts}, and this process runs as uid {uid}. Run it as uid {status.st_uid}, or give the node's "
            f"directories and all their files to uid {uid} (chown -R)"
        )
    return ""
