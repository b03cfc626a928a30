"""The error for a data directory that cannot be used."""

from __future__ import annotations

from cluster.datadir import access
from cluster.runtime.exits import Exit, exit_for_setting, exit_for_write


class UnusableDataDir(Exception):
    """The error for a data directory that can't be used. `code` is the exit code for the node."""

    def __init__(self, code: Exit, reason: str) -> None:
        super().__init__(reason)
        self.code = code


def cannot_use(path: str, error: OSError, code: Exit | None = None) -> UnusableDataDir:
    return UnusableDataDir(
        code or exit_for_setting(error), f"cannot use {path}: {error.strerror}{access.explain(error)}"
    )


def cannot_write(path: str, error: OSError) -> UnusableDataDir:
    return UnusableDataDir(exit_for_write(error), f"cannot write {path}: {error.strerror}{access.explain(error)}")
