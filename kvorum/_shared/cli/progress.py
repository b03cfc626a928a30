"""Reports the progress of a command on standard error.

Code marks each stretch of work that can take long as an *activity*. What is shown depends on standard error:

                a terminal                      a log: a file or a pipe
    bar()       a progress bar                  ┐ a line every LINE_SECONDS, with all open activities:
    clock()     the elapsed seconds             │
    task()      nothing                         ┘ Progress after 20 s: Verifying: 2 of 5; Restoring: 40%, 81920 changes

The lines are written by a thread, so they also come while the work is blocked. They need `logged()`, in which both
programs run their commands. Its schedule spans all activities, so a series of short ones is reported too. Nothing is
written while no activity is open, as at a prompt or during a watch.

Logs are kept and shared, so labels and details must not contain keys, values or credentials.
"""

from __future__ import annotations

import io
import os
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from time import monotonic
from typing import Protocol, TextIO

import click

STEPS = 1000
LINE_SECONDS = 10.0


class Update(Protocol):
    def __call__(self, done: float, total: float, detail: str = "", /) -> None:
        """Report that `done` of `total` units are complete. A `total` of 0 is unknown. `detail` is displayed too."""


@dataclass(eq=False)
class _Activity:
    label: str
    state: tuple[float, float, str] = (0, 0, "")  # one attribute, because another thread reads it

    def update(self, done: float, total: float, detail: str = "") -> None:
        self.state = (done, total, detail)

    def __str__(self) -> str:
        done, total, detail = self.state
        percentage = f"{min(int(100 * done / total), 100)}%" if total else ""
        figures = ", ".join(filter(None, (percentage, detail)))
        return f"{self.label}: {figures}" if figures else self.label


class _Log:
    """Writes a command's progress lines. Its thread starts with the first activity, which most commands never have."""

    def __init__(self, write: Callable[[str], None]) -> None:
        self.activities: list[_Activity] = []
        self._write = write
        self._began = monotonic()
        self._ended = threading.Event()
        self._starting = threading.Lock()
        self._thread: threading.Thread | None = None

    def add(self, activity: _Activity) -> None:
        with self._starting:
            if self._thread is None:
                thread = threading.Thread(target=self._report, name="progress", daemon=True)
                thread.start()
                self._thread = thread
        self.activities.append(activity)

    def close(self) -> None:
        self._ended.set()
        if self._thread is not None:
            self._thread.join()

    def _report(self) -> None:
        while not self._ended.wait(LINE_SECONDS - (monotonic() - self._began) % LINE_SECONDS):
            if text := "; ".join(map(str, self.activities.copy())):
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
    """An activity that only a log shows. Yields the function that updates it.

    It is for work that prints its results meanwhile, or that consists of bars and clocks.
    """
    activity = _Activity(label)
    log = _log
    if log is None:
        yield activity.update
        return
    log.add(activity)
    try:
        yield activity.update
    finally:
        log.activities.remove(activity)


@contextmanager
def bar(label: str) -> Iterator[Update]:
    """An activity with a progress bar. Yields the function that updates it. The bar is filled if the block succeeds."""
    if not sys.stderr.isatty():
        with task(label) as update_task:
            yield update_task
        return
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
    """An activity that shows the elapsed seconds, for work of unknown size. Yields the function that updates it.

    A terminal's line is erased at the end.
    """
    if not sys.stderr.isatty():
        with task(label) as update:
            yield update
        return
    activity = _Activity(label)
    began = monotonic()
    ended = threading.Event()
    status = StatusLine(sys.stderr)

    def show() -> None:
        while not ended.wait(1.0):
            status.state(f"{activity} ... {monotonic() - began:.0f} s")
        status.line("", end="")

    thread = threading.Thread(target=show)
    thread.start()
    try:
        yield activity.update
    finally:
        ended.set()
        thread.join()


class StatusLine:
    """Displays a changing status text.

    On a terminal, each text overwrites the previous one. A file gets a new line at most every LINE_SECONDS.
    """

    def __init__(self, file: TextIO) -> None:
        self._file = file
        self._terminal = file.isatty()
        self._shown = ""
        self._next = 0.0

    def state(self, text: str) -> None:
        if text != self._shown and monotonic() >= self._next:
            self.line(text, end="" if self._terminal else "\n")
            self._shown = text
            self._next = monotonic() + (0.1 if self._terminal else LINE_SECONDS)

    def line(self, text: str, end: str = "\n") -> None:
        """Print `text` at once. On a terminal it overwrites the status, and stays visible if `end` is a newline."""
        print(f"\r\x1b[K{text}" if self._terminal else text, end=end, file=self._file, flush=True)
        self._shown = ""
        self._next = 0.0

    def end(self) -> None:
        """Print a newline after the status on a terminal, so that other output starts on a new line."""
        if self._terminal and self._shown:
            print(file=self._file, flush=True)
            self._shown = ""
