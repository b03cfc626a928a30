"""The package kvorum-server: a node of a kvorum cluster, with the command `kvorum`.

The folders beside this file are imported as cluster, storage, native and kvorum. Other programs use such names, too, so
this folder is on the import path of a node's own processes only.
"""

from __future__ import annotations

import importlib
import sys
from pathlib import Path


def main(module: str = "cluster.cli.main", function: str = "main") -> int:
    """Run the `kvorum` command, or one of the image's commands. Returns the exit code."""
    sys.path.insert(0, str(Path(__file__).parent))
    return int(getattr(importlib.import_module(module), function)())
