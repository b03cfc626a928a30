"""Makes the runs of a command wait for each other, if they change several files in one directory."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager

from kvorum._shared.filesystem import if_supported


@contextmanager
def held(paths: Iterable[str]) -> Iterator[None]:
    """Hold a lock on the directory that contains each of the `paths`, if it exists. Raises OSError.

    All runs take their locks in the same order.
    """
    directories = {os.path.dirname(os.path.realpath(path)) for path in paths}
    with ExitStack() as stack:
        for directory in sorted(filter(os.path.isdir, directories)):
            descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
            stack.callback(os.close, descriptor)
            with if_supported():
                fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
