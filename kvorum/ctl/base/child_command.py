"""Runs the child command of `watch` or `lock`. Failures are reported with Go's error texts, as in etcdctl."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from typing import NamedTuple

KILLED = 255
"""kvorumctl's exit code if a signal killed the command. etcdctl returns the same: the -1 of Go's ProcessState."""


class Ended(NamedTuple):
    """The command's exit code, and an error text. The text is "" if the command succeeded."""

    code: int
    error: str


def run(command: Sequence[str], variables: Mapping[str, str]) -> Ended:
    """Run a command with additional environment variables, and wait until it ends.

    As with etcdctl, the command reads /dev/null, gets the other descriptors that kvorumctl has inherited, and keeps
    running if kvorumctl is interrupted.
    """
    try:
        child = subprocess.Popen(command, env={**os.environ, **variables}, stdin=subprocess.DEVNULL, close_fds=False)
    except FileNotFoundError:
        where = f'exec: "{command[0]}": executable file not found in $PATH'
        return Ended(1, where if os.sep not in command[0] else f"fork/exec {command[0]}: no such file or directory")
    except OSError as error:
        return Ended(1, f"fork/exec {command[0]}: {(error.strerror or str(error)).lower()}")
    code = child.wait()
    if code < 0:
        return Ended(KILLED, f"signal: {(signal.strsignal(-code) or str(-code)).lower()}")
    return Ended(code, f"exit status {code}" if code else "")
