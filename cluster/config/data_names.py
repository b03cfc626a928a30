"""The names of and in a data directory on which the settings depend. cluster/datadir/files.py lists all its files."""

from __future__ import annotations

import os
from pathlib import Path

from storage.migrations.detection import MEMBER, MEMBER_MIGRATING

ETCD_DATABASE = "member/snap/db"


def default_names(name: str) -> tuple[str, str]:
    """kvorum's and etcd's data directory for the member `name`, if none is set.

    cluster/datadir/places.py chooses between them.
    """
    return f"{name}.kvorum", f"{name}.etcd"


def names_its_members(directory: str | Path) -> bool:
    """Whether `directory` has data of kvorum or etcd with a member list, which overrides the --initial-* settings."""
    names = (MEMBER, MEMBER_MIGRATING, ETCD_DATABASE)
    return any(os.path.exists(os.path.join(directory, name)) for name in names)
