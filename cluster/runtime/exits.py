"""Exit codes: whether a restart can help.

    0                             the process stopped on request
    USAGE, DAMAGED, REMOVED,      a restart cannot help and may do harm: the whole node stops with the same code; the
    DISK_FAILED                   last line on stderr is the reason
    NO_RESPONSE, UNAVAILABLE,     the supervisor restarts the process after a pause, which grows while the process
    NO_SPACE, any other code,     keeps failing; systemd restarts the node
    any signal

The numbers are those of BSD's sysexits.h (EX_USAGE, EX_DATAERR, EX_NOHOST, EX_UNAVAILABLE, EX_OSERR, EX_IOERR,
EX_TEMPFAIL), which people and tools recognise.
"""

from __future__ import annotations

import errno
import signal
from enum import IntEnum


class Exit(IntEnum):
    """Why a process of a node ended."""

    USAGE = 64
    """Exit code: a setting is invalid or contradicts another or the data directory, or the installation is broken."""
    DAMAGED = 65
    """Exit code: the data on disk is damaged, or belongs to another cluster or member. An operator must intervene."""
    NO_RESPONSE = 68
    """Exit code: this node is trying to join a cluster, but no member responds. A later attempt may succeed."""
    REMOVED = 69
    """Exit code: this member was removed from its cluster. Its data is no longer usable."""
    UNAVAILABLE = 71
    """Exit code: an address, a name, a free port or lock, a file or a mount is missing, but may still come."""
    DISK_FAILED = 74
    """Exit code: a write or fsync failed, and not for lack of space. The disk must not be used again."""
    NO_SPACE = 75
    """Exit code: the disk is full. The data on it is intact, and space may become free."""


FINAL = frozenset({Exit.USAGE, Exit.DAMAGED, Exit.REMOVED, Exit.DISK_FAILED})
"""The exit codes after which the whole node stops, because a restart cannot help."""

_MEANING = {
    0: " (a normal exit)",
    Exit.USAGE: " (invalid settings)",
    Exit.DAMAGED: " (damaged or foreign data)",
    Exit.NO_RESPONSE: " (no response from the cluster)",
    Exit.REMOVED: " (removed from the cluster)",
    Exit.UNAVAILABLE: " (an address, port or file is not available)",
    Exit.DISK_FAILED: " (the disk failed)",
    Exit.NO_SPACE: " (no space on the disk)",
}

_LASTING = frozenset(
    {
        errno.EACCES,
        errno.EPERM,
        errno.EINVAL,
        errno.EISDIR,
        errno.ENOTDIR,
        errno.EEXIST,
        errno.ENAMETOOLONG,
        errno.ELOOP,
    }
)
"""Errors of the operating system that only a person can correct."""


def errno_of(error: BaseException | None) -> int | None:
    """The first errno that an OSError among `error` and its causes has; None if there is none."""
    while error is not None:
        if isinstance(error, OSError) and error.errno:
            return error.errno
        error = error.__cause__
    return None


def lacks_space(error: BaseException) -> bool:
    """Whether `error` or its cause says that a disk is full, or that a disk quota is used up."""
    return errno_of(error) in (errno.ENOSPC, errno.EDQUOT)


def exit_for_write(error: BaseException) -> Exit:
    """The exit code for a write, sync or rename that has failed. A full disk is not a failed one."""
    return Exit.NO_SPACE if lacks_space(error) else Exit.DISK_FAILED


def exit_for_setting(error: BaseException) -> Exit:
    """The exit code for a file, an address or another resource that a setting names and that cannot be used.

    It is UNAVAILABLE if the first errno among `error` and its causes may go away by itself. It is USAGE if only a
    person can correct that errno, or if there is none, which means that the setting or its file's content is invalid.
    """
    code = errno_of(error)
    if code is None or code in _LASTING:
        return Exit.USAGE
    return Exit.UNAVAILABLE


def describe(returncode: int) -> str:
    """A `Popen.returncode` in words: "was killed by SIGKILL", "ended with code 74 (the disk failed)"."""
    if returncode < 0:
        try:
            return f"was killed by {signal.Signals(-returncode).name}"
        except ValueError:
            return f"was killed by signal {-returncode}"
    return f"ended with code {returncode}{_MEANING.get(returncode, '')}"
