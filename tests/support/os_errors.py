"""A replacement for a function whose system call fails."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import NoReturn


def failing(number: int) -> Callable[..., NoReturn]:
    """A function that raises the OSError with this errno, and names its first argument as the file."""

    def fail(subject: object, *args: object, **options: object) -> NoReturn:
        raise OSError(number, os.strerror(number), str(subject))

    return fail
