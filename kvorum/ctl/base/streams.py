"""Standard input, output and error that are closed, or that refuse writes."""

from __future__ import annotations

import os
import sys


def open_missing() -> None:
    """Replace each stream that the caller has closed, as with `>&-`, so that no other file gets its descriptor.

    Input is then empty, and errors are discarded. Output still fails, because a lost result is no success.
    """
    streams = (("stdin", "r", os.O_RDONLY), ("stdout", "w", os.O_RDONLY), ("stderr", "w", os.O_WRONLY))
    for name, mode, access in streams:
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, access)  # the lowest free number, which is this stream's
            os.set_inheritable(descriptor, True)
            setattr(sys, name, os.fdopen(descriptor, mode, errors="backslashreplace"))


def drain_output() -> None:
    """Write the buffered output of a command that has failed. If that fails too, discard it.

    Python would otherwise try again at exit, and replace the exit code.
    """
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
