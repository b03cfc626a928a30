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
    """A background job would be stopped if it changed the terminal's mode."""
    try:
        return sys.stdin is not None and os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # it is not this process's controlling terminal, so there is no job control
        return sys.stdin.isatty()


@contextmanager
def keys(wanted: bool) -> Iterator[Callable[[float], bytes]]:
    """Yields a function that returns what is typed within so many seconds. Without a keyboard, it only waits."""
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
