"""Finds the files and folders in a data directory that the settings refer to, such as a log file.

A data directory that contains only these still counts as empty (cluster/datadir/files.py).
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path


def referenced_entries(values: Mapping[str, str], data_dir: str) -> tuple[str, ...]:
    """The entries of `data_dir` that the settings `values` refer to, such as a log or a directory of certificates."""
    found: set[str] = set()
    for setting, text in values.items():
        if setting.endswith(("-file", "-urls", "-log", "-outputs", "-backup")):
            for part in filter(None, map(str.strip, text.split(","))):
                path = Path(os.path.abspath(re.sub("^(file|unixs?):(//)?", "", part)))
                if path.is_relative_to(data_dir):
                    found.update(path.relative_to(data_dir).parts[:1])
    return tuple(sorted(found))
