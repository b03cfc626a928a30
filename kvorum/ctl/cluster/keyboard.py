"""Waits for a key at the terminal, without Enter."""

from __future__ import annotations

import os
import select
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager


def _sleep(seconds: float) -> bytes:
    time.sleep(seconds)
    return b""


def _owns_terminal() -> bool:
    """Whether this process may change the mode of the terminal on stdin. A background job would be stopped."""
    try:
        return sys.stdin is not None and os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # it is not this process's controlling terminal, so there is no job control
        return sys.stdin.isatty()


@contextmanager
def keys(wanted: bool) -> Iterator[Callable[[float], bytes]]:
    """Yield a function that waits up to a given number of seconds for keystrokes, and returns them.

    If `wanted` is false or the process has no keyboard, the function only sleeps.
    """
    if not wanted or not _owns_terminal():
        yield _sleep
        return
    terminal = sys.stdin.fileno()

    def read(seconds: float) -> bytes:
        if not select.select([terminal], [], [], seconds)[0]:
            return b""
        return os.read(terminal, 1024) or _sleep(seconds)

    mode = termios.tcgetattr(terminal)
    try:
        tty.setcbreak(terminal, termios.TCSANOW)
        yield read
    finally:
        termios.tcsetattr(terminal, termios.TCSAFLUSH, mode)
