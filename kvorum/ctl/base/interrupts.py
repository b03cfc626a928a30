"""How a command ends at SIGTERM or SIGHUP: it cleans up as after Ctrl-C, and then dies of that signal.

A signal that the caller has ignored, as nohup does, stays ignored. `lock`, `elect` and `backup run` install their own
handlers.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic

CLEAN_UP_SECONDS = 1.0
"""How long a clean-up is safe from further signals. A later one ends a clean-up that hangs."""

_SIGNALS = [number for number in signal.Signals if number.name in ("SIGTERM", "SIGHUP")]  # Windows has no SIGHUP
_ignored_until = 0.0


class _Terminated(KeyboardInterrupt):
    """Raised on SIGTERM or SIGHUP. Its argument is the signal's number."""


@contextmanager
def signals_as_interrupts() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into a KeyboardInterrupt, so that the block can clean up. Then they end the process."""
    global _ignored_until
    _ignored_until = 0.0
    is_main = threading.current_thread() is threading.main_thread()
    numbers = [number for number in _SIGNALS if is_main and signal.getsignal(number) == signal.SIG_DFL]
    for number in numbers:
        signal.signal(number, _interrupt)
    try:
        try:
            yield
        finally:
            for number in numbers:
                signal.signal(number, signal.SIG_DFL)
    except _Terminated as terminated:
        signal.raise_signal(terminated.args[0])
        raise  # the first process of a container survives its own signal


def begin_clean_up() -> None:
    """Ignore SIGTERM and SIGHUP for CLEAN_UP_SECONDS.

    The first signal does this itself. A command calls it if its clean-up can begin before the signal arrives: when a
    terminal is closed, the read at the prompt fails first.
    """
    global _ignored_until
    _ignored_until = monotonic() + CLEAN_UP_SECONDS


def _interrupt(number: int, frame: object) -> None:
    if monotonic() >= _ignored_until:
        begin_clean_up()
        raise _Terminated(number)
