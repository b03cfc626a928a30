"""The default names of a data directory, and the files that show whether it has a member's data.

cluster/datadir/files.py lists all its files.
"""

from __future__ import annotations

import os
from pathlib import Path

from storage.migrations.detection import MEMBER, MEMBER_MIGRATING

ETCD_DATABASE = "member/snap/db"


def default_names(name: str) -> tuple[str, str]:
    """The default names of the data directory of the member `name`: kvorum's, and etcd's.

    cluster/datadir/places.py chooses between them.
    """
    return f"{name}.kvorum", f"{name}.etcd"


def names_its_members(directory: str | Path) -> bool:
    """Whether `directory` has data of kvorum or etcd with a member list, which overrides the --initial-* settings."""
    names = (MEMBER, MEMBER_MIGRATING, ETCD_DATABASE)
    return any(os.path.exists(os.path.join(directory, name)) for name in names)
