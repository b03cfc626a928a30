"""How a command ends at SIGTERM, SIGINT or SIGHUP: it cleans up, and then dies of that signal.

A signal that the caller has ignored, as nohup does, stays ignored. Commands that run other processes or serve until
they are stopped install their own handlers: `kvorum node` and `local`, and `kvorumctl lock`, `elect` and `backup run`.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic
from typing import NoReturn

CLEAN_UP_SECONDS = 1.0
"""How long a clean-up in `signals_as_interrupts` is safe from further signals. A later one ends one that hangs."""

_TERMINATIONS = [number for number in signal.Signals if number.name in ("SIGTERM", "SIGHUP")]  # Windows has no SIGHUP
_SIGNALS = (signal.SIGINT, *_TERMINATIONS)
_ignored_until = 0.0


class Interrupted(KeyboardInterrupt):
    """Raised in the main thread at the signal `number`."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


@contextmanager
def handled(handler: Callable[[int], object], signals: Iterable[int] = _SIGNALS) -> Iterator[None]:
    """Call `handler` with the number of each of the signals that arrives during the block."""
    previous = {}
    with suppress(ValueError):  # only the main thread gets signals
        for number in signals:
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


@contextmanager
def signals_as_interrupts() -> Iterator[None]:
    """Turn SIGTERM and SIGHUP into Interrupted, so that the block cleans up as after Ctrl-C. Then they end the process.

    Unlike with `interrupt`, a later signal can end the clean-up, which may wait for the network.
    """
    global _ignored_until
    _ignored_until = 0.0
    try:
        with handled(_interrupt_unless_cleaning_up, _TERMINATIONS):
            yield
    except Interrupted as interrupted:
        die_of(interrupted.number)
        raise  # the first process of a container survives its own signal


def begin_clean_up() -> None:
    """Let `signals_as_interrupts` ignore SIGTERM and SIGHUP for CLEAN_UP_SECONDS.

    The first signal does this itself. A command calls it if its clean-up can begin before the signal arrives: when a
    terminal is closed, the read at the prompt fails first.
    """
    global _ignored_until
    _ignored_until = monotonic() + CLEAN_UP_SECONDS


def _interrupt_unless_cleaning_up(number: int) -> None:
    if monotonic() >= _ignored_until:
        begin_clean_up()
        raise Interrupted(number)
