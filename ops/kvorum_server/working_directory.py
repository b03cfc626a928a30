"""Chooses where the image's `etcd`, `etcdctl` and `etcdutl` resolve relative paths.

The image's working directory is its volume, so a file that a command writes there outlives the container. etcd's image
works in /, so a command for it can name a mount without the leading slash. Such a command gets that directory.
Data directories are looked for in both (cluster/datadir/places.py).
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterable
from pathlib import Path

OWN, ETCDS = Path("/var/lib/kvorum"), Path("/")


def enter() -> None:
    """Change to the directory for this process's arguments and variables, unless the user has chosen another."""
    variables = [text for name, text in os.environ.items() if name.startswith(("ETCD_", "ETCDCTL_"))]
    if os.getcwd() == str(OWN) and names_a_path_of_etcds([*sys.argv[1:], *variables]):
        os.chdir(ETCDS)


def names_a_path_of_etcds(words: Iterable[str]) -> bool:
    """Whether a word has a relative path of a file, or into a directory, that exists only in etcd's directory."""
    for text in (part for word in words for part in re.split("[=,]", word)):
        first, slash, _ = os.path.normpath(text).partition("/")
        exists = os.path.isdir if slash else os.path.isfile
        if first and exists(ETCDS / first) and not os.path.lexists(OWN / first):
            return True
    return False
