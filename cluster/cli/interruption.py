"""How a command ends at SIGTERM, SIGINT or SIGHUP: it cleans up, and then dies of that signal.

A signal that the caller has ignored, as nohup does, stays ignored. `kvorum node` and `kvorum local` install their own
handlers once they run processes (cluster/supervisor/process_manager.py).
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


class Interrupted(KeyboardInterrupt):
    """Raised in the main thread at the signal `number`."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


@contextmanager
def handled(handler: Callable[[int], object]) -> Iterator[None]:
    """Call `handler` with the number of each of the signals that arrives during the block."""
    previous = {}
    with suppress(ValueError):  # only the main thread gets signals
        for number in _SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:
                previous[number] = signal.signal(number, lambda number, frame: handler(number))
    try:
        yield
    finally:
        for number, action in previous.items():
            signal.signal(number, action)


def interrupt(number: int) -> NoReturn:
    """Raise Interrupted. Further signals are ignored, so that they do not cut the cleanup short."""
    for each in _SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    raise Interrupted(number)


@contextmanager
def postponed() -> Iterator[None]:
    """Let a signal take effect only after the block, whose steps belong together."""
    arrived: list[int] = []
    with handled(arrived.append):
        yield
    if arrived:
        signal.raise_signal(arrived[0])


def die_of(number: int) -> int:
    """End this process by the signal, so that a shell's loop ends too.

    The first process of a container cannot do that, so this returns the exit code that a shell would report.
    """
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    return 128 + number
