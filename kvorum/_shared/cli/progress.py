"""Progress indicators. bar() and clock() write to stderr, and only if it is a terminal."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from time import monotonic
from typing import Protocol, TextIO

import click

STEPS = 1000
LINE_SECONDS = 10.0


class Update(Protocol):
    def __call__(self, done: float, total: float, detail: str = "", /) -> None:
        """Report that `done` of `total` units are complete. `detail` is displayed after the bar."""


@contextmanager
def bar(label: str) -> Iterator[Update]:
    """Display a progress bar, and yield the function that updates it. The bar is filled if the block succeeds."""
    if not sys.stderr.isatty():
        yield lambda done, total, detail="": None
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


@contextmanager
def clock(label: str) -> Iterator[None]:
    """Display the elapsed seconds of an operation that reports no progress. The line is erased at the end."""
    if not sys.stderr.isatty():
        yield
        return
    began = monotonic()
    ended = threading.Event()
    status = StatusLine(sys.stderr)

    def show() -> None:
        while not ended.wait(1.0):
            status.state(f"{label} ... {monotonic() - began:.0f} s")
        status.line("", end="")

    thread = threading.Thread(target=show)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()
