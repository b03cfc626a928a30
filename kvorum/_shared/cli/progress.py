"""Reports the progress of a command on standard error.

Code marks each stretch of work that can take long as an *activity*. What is shown depends on standard error:

                a terminal                   a log: a file or a pipe
    bar()       a progress bar               ┐
    clock()     the elapsed seconds          │ a line every LINE_SECONDS, with all open activities:
    status()    a text that changes          │ Progress after 20 s: Verifying: 2 of 5; Restoring: 40%, 81920 changes
    task()      only within a clock's line   ┘

The lines are written by a thread, so they also come while the work is blocked. They need `logged()`, in which both
programs run their commands. Its schedule spans all activities, so a series of short ones is reported too. Nothing is
written while no activity is open, as at a prompt or during a watch, or after `keep_out_of_output()`.

Logs are kept and shared, so labels and details must not contain values or credentials. Numbers have no separators.
"""

from __future__ import annotations

import io
import os
import stat
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from time import monotonic
from typing import Protocol

STEPS = 1000
LINE_SECONDS = 10.0
_CLOCK_SECONDS = 1.0
_REDRAW_SECONDS = 0.1
_ERASE = "\r\x1b[K"


class Update(Protocol):
    def __call__(self, done: float, total: float, detail: str = "", /) -> None:
        """Report that `done` of `total` units are complete. A `total` of 0 is unknown. `detail` is displayed too."""


def counted(number: int, what: str) -> str:
    """The number and `what`, whose first word is a regular plural: "1200 keys read", or "1 key read"."""
    noun, space, rest = what.partition(" ")
    return f"{number} {noun.removesuffix('s') if number == 1 else noun}{space}{rest}"


@dataclass(eq=False)
class _Activity:
    label: str
    state: tuple[float, float, str] = (0, 0, "")  # one attribute, because another thread reads it
    counts: Counter[str] = field(default_factory=Counter)

    def update(self, done: float, total: float, detail: str = "") -> None:
        self.state = (done, total, detail)

    def __str__(self) -> str:
        done, total, detail = self.state
        percentage = f"{min(int(100 * done / total), 100)}%" if total else ""
        counts = ", ".join(counted(number, what) for what, number in dict(self.counts).items())
        figures = ", ".join(filter(None, (percentage, detail or counts)))
        return f"{self.label}: {figures}" if figures else self.label


_activities: list[_Activity] = []
"""The open activities, outermost first."""


def _described() -> str:
    return "; ".join(map(str, _activities.copy()))


class _Log:
    """Writes a command's progress lines. Its thread starts with the first activity, which most commands never have."""

    def __init__(self, write: Callable[[str], None]) -> None:
        self._write = write
        self._began = monotonic()
        self._ended = threading.Event()
        self._starting = threading.Lock()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        with self._starting:
            if self._thread is None:
                thread = threading.Thread(target=self._report, name="progress", daemon=True)
                thread.start()
                self._thread = thread

    def close(self) -> None:
        self._ended.set()
        if self._thread is not None:
            self._thread.join()

    def _report(self) -> None:
        while not self._ended.wait(LINE_SECONDS - (monotonic() - self._began) % LINE_SECONDS):
            if text := _described():
                self._write(f"Progress after {monotonic() - self._began:.0f} s: {text}")


_log: _Log | None = None


@contextmanager
def logged(write: Callable[[str], None] | None = None) -> Iterator[None]:
    """Report the block's activities in a line every LINE_SECONDS, unless standard error is a terminal.

    `write` gets each line instead of standard error. It is called in another thread.
    """
    global _log
    if sys.stderr is None or sys.stderr.isatty():
        yield
        return
    outer = _log
    _log = log = _Log(write or _write_line)
    try:
        yield
    finally:
        _log = outer
        log.close()


def errors_join_output() -> bool:
    """Whether standard error leads to the same file or pipe as standard output, as with `2>&1` or nohup."""
    try:
        output, errors = os.fstat(sys.stdout.fileno()), os.fstat(sys.stderr.fileno())
    except io.UnsupportedOperation:
        return False
    return os.path.samestat(output, errors) and not stat.S_ISCHR(output.st_mode)


def keep_out_of_output() -> None:
    """Write no more lines if they would land in standard output. It is for a command that prints data as it goes."""
    if _log and errors_join_output():
        _log.close()


def _write_line(text: str) -> None:
    """Write a line to standard error. If that fails, the line is lost, and the command goes on.

    The line bypasses the stream's buffer. Python would otherwise try it again at exit, and replace the exit code.
    """
    try:
        descriptor = sys.stderr.fileno()
    except io.UnsupportedOperation:
        print(text, file=sys.stderr, flush=True)
        return
    with suppress(OSError):
        os.write(descriptor, f"{text}\n".encode(errors="backslashreplace"))


@contextmanager
def task(label: str) -> Iterator[Update]:
    """An activity with no display of its own. Yields the function that updates it.

    It is for library code, for work that prints its results meanwhile, and for work that consists of bars and clocks.
    """
    if log := _log:
        log.start()
    activity = _Activity(label)
    _activities.append(activity)
    try:
        yield activity.update
    finally:
        _activities.remove(activity)


def count(number: int, what: str) -> None:
    """Add to a counter of the innermost activity, if there is one, which is displayed as in "1200 keys read".

    It is for code that serves many activities. An activity's own detail replaces the counters.
    """
    for activity in _activities[-1:]:
        activity.counts[what] += number


@contextmanager
def bar(label: str) -> Iterator[Update]:
    """An activity with a progress bar. Yields the function that updates it. The bar is filled if the block succeeds."""
    if not sys.stderr.isatty():
        with task(label) as update_task:
            yield update_task
        return
    import click  # lazily: the client library has activities too

    latest_detail = ""
    steps = range(STEPS)
    with click.progressbar(
        steps, label=label, file=sys.stderr, item_show_func=lambda _: latest_detail or None
    ) as drawn:

        def update(done: float, total: float, detail: str = "") -> None:
            nonlocal latest_detail
            latest_detail = detail
            drawn.update(min(int(done * STEPS / max(total, 1)), STEPS) - drawn.pos)
            if not total:  # the bar stands still, but the detail may change
                drawn.render_progress()

        yield update
        drawn.update(STEPS - drawn.pos)


@contextmanager
def clock(label: str) -> Iterator[Update]:
    """An activity that shows the elapsed seconds, for work of unknown size. Yields the function that updates it."""
    with task(label) as update:
        if not sys.stderr.isatty():
            yield update
            return
        began = monotonic()
        ended = threading.Event()
        line = Status()

        def show() -> None:
            while not ended.wait(_CLOCK_SECONDS):
                line.show(f"{_described()} ... {monotonic() - began:.0f} s")
            line.erase()

        thread = threading.Thread(target=show)
        thread.start()
        try:
            yield update
        finally:
            ended.set()
            thread.join()


@contextmanager
def status(label: str) -> Iterator[Status]:
    """An activity that describes itself in a changing text. A terminal's line is erased at the end."""
    with task(label) as update:
        line = Status(update)
        try:
            yield line
        finally:
            line.erase()


class Status:
    """A text that becomes an activity's detail through `update`. On a terminal, each text overwrites the last one."""

    def __init__(self, update: Update | None = None) -> None:
        self._update = update
        self._is_terminal = sys.stderr.isatty()
        self._drawn = ""
        self._next = 0.0

    def show(self, text: str, *, draws: bool = True) -> None:
        """Replace the text. Without `draws`, a terminal does not get it."""
        if self._update is not None:
            self._update(0, 0, text)
        if draws and self._is_terminal and text != self._drawn and monotonic() >= self._next:
            print(_ERASE + text, end="", file=sys.stderr, flush=True)
            self._drawn = text
            self._next = monotonic() + _REDRAW_SECONDS

    def erase(self) -> None:
        """Remove the text from a terminal, so that other output can take its line."""
        if self._drawn:
            print(_ERASE, end="", file=sys.stderr, flush=True)
        self._drawn = ""
        self._next = 0.0

    def print(self, text: str) -> None:
        """Print a line to standard output, where it stays."""
        self.erase()
        print(text, flush=True)
