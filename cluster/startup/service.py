"""The user and the directories of the packaged service (ops/systemd/kvorum.service), for commands that root runs."""

from __future__ import annotations

import os
import pwd
from pathlib import Path

USER = "kvorum"
SETTINGS = "/etc/kvorum"
STATE = "/var/lib/kvorum"
"""The service's directory for data. systemd creates it before each start, and gives it to USER."""
RUNTIME = "/run/kvorum"
"""The parent of the service's run directory. systemd creates it before each start, and gives it to USER."""


def is_within(path: str, directory: str) -> bool:
    return Path(os.path.abspath(path)).is_relative_to(directory)


def reader_of(path: str) -> pwd.struct_passwd | None:
    """The account of the service, which must be able to read `path`, if root runs this process and `path` is in the
    service's settings or data directory. Otherwise, or if that account does not exist, None."""
    if os.geteuid() or not (is_within(path, SETTINGS) or is_within(path, STATE)):
        return None
    try:
        return pwd.getpwnam(USER)
    except KeyError:
        return None
