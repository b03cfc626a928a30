"""Checks the content of one table (NNNNNN.sst), without reading the blob files that it refers to.

rocksdict has no reader for a single table, and its iterators load every value from the blob files. But RocksDB's repair
scans the rows of each table in a directory as they are stored, which verifies the checksums of their blocks. It never
changes a table, and reports the result in its LOG. So it is run on a temporary directory with only a link to the table.
"""

from __future__ import annotations

import re
from pathlib import Path

from rocksdict import Rdict

from storage.engine.copies import isolated
from storage.engine.rocks_errors import translated
from storage.engine.rocks_options import store_options

_FAILED = re.compile(r"Table #\d+: ignoring (.*)")
_PASSED = re.compile(r"Table #\d+: \d+ entries OK$", re.M)


def verify(path: Path, fd: int) -> None:
    """Check the table that is open as `fd`, by reading all its rows. `path` is where the store has or had it. Raises
    StoreDamaged, or OSError."""
    with isolated(path, fd) as directory:
        try:
            Rdict.repair(str(directory), store_options())
        except Exception as error:
            raise OSError(f"cannot check {path}: {error}") from error
        report = (directory / "LOG").read_text(errors="replace").replace(str(directory), str(path.parent))
    if failed := _FAILED.search(report):
        raise translated(Exception(failed[1] if path.name in failed[1] else f"{failed[1]} ({path})"))
    if not _PASSED.search(report):
        raise OSError(f"cannot check {path}: RocksDB has logged no result")
