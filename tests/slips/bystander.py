"""What belongs to somebody else, and must survive every slip: files beside the command's own, and a secret."""

import os
import stat
import time
from pathlib import Path

SECRET = "Zq81-not-for-logs"
"""A password, and the value of a key. No command prints it unless the user has asked for that."""

FILES = ("notes.txt", "wiki.db", "before-migration.db", "download.db.part", "plan.json", "report.tmp", "sub/keep.db")
"""Names that a careless pattern would take for a command's own."""

_YEAR_SECONDS = 365 * 86400


class Bystander:
    """Old files of another program in each of `directories`, which are created."""

    def __init__(self, *directories):
        self._states = {}
        long_ago = time.time() - _YEAR_SECONDS
        for path in (Path(directory, name) for directory in directories for name in FILES):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{path.name} of another program: {SECRET}\n")
            os.utime(path, (long_ago, long_ago))
            self._states[path] = _state(path)

    def assert_unchanged(self):
        changed = [str(path) for path, state in self._states.items() if _state(path) != state]
        assert not changed, "another program's files were changed or deleted"


def _state(path):
    if not path.is_file():
        return None
    found = path.stat()
    return path.read_bytes(), stat.S_IMODE(found.st_mode), found.st_mtime_ns
