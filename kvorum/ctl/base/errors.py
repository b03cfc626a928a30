"""A failed command prints one line on stderr and exits with the same code as etcdctl."""

from __future__ import annotations

import sys
from enum import IntEnum


class Exit(IntEnum):
    OK = 0
    ERROR = 1
    BAD_CONNECTION = 2
    INVALID_INPUT = 3
    BAD_FEATURE = 4
    INTERRUPTED = 5
    IO = 6
    BAD_ARGS = 128


class Failure(Exception):
    """Ends the command with an exit code and an error text."""

    def __init__(self, code: Exit, text: str) -> None:
        self.code = code
        self.text = text
        super().__init__(text)


def note(text: str) -> None:
    """Print a remark to stderr."""
    print(f"Note: {text}", file=sys.stderr, flush=True)


def warn(text: str) -> None:
    """Print a warning to stderr without ending the command."""
    print(f"Warning: {text}", file=sys.stderr, flush=True)
