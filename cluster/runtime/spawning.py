"""Starts a module as a child process. cluster/runtime/child.py is the child's side."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from cluster.runtime.child import PARENT


def spawn(arguments: list[str], *, inherit: int | None = None, environment: dict[str, str]) -> subprocess.Popen[bytes]:
    """Start `python -m ARGUMENTS` as a child that can end with this process (cluster/runtime/child.py).

    The child has a process group of its own: Ctrl-C in a terminal reaches only the parent, which then stops the others
    in order. It imports from where this module was imported, whatever the current directory contains (-P). It inherits
    only stdout, stderr and the file descriptor `inherit`; its stdin is /dev/null. Raises OSError if the system can't
    start a process.
    """
    if sys.flags.isolated:  # as for a release's bundled Python, which must not load the host's Python packages
        environment = {name: text for name, text in environment.items() if not name.startswith("PYTHON")}
        environment["PYTHONNOUSERSITE"] = "1"
    root = str(Path(__file__).resolve().parents[2])
    path = os.pathsep.join(filter(None, (root, environment.get("PYTHONPATH"))))
    return subprocess.Popen(
        [sys.executable, "-P", "-m", *arguments],
        env={**environment, "PYTHONPATH": path, PARENT: str(os.getpid())},
        pass_fds=() if inherit is None else (inherit,),
        stdin=subprocess.DEVNULL,
        process_group=0,
    )
