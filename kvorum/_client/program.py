"""Finds the `kvorum` program, which the client's package does not include."""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig


def find_server() -> str | None:
    """The path of the `kvorum` program, or None.

    One beside the running program or its Python is preferred to PATH, because that environment may not be activated.
    """
    path = os.pathsep.join([os.path.dirname(sys.argv[0]), sysconfig.get_path("scripts"), *os.get_exec_path()])
    return shutil.which("kvorum", path=path.lstrip(os.pathsep))
