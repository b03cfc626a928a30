"""The run directory: the local sockets, metrics files and node.json that the processes of a running node share.

    BASE/kvorum-XXXXXXXX     0700, with a flock that the supervisor holds while it runs; removed when it stops
      OWNER                  an empty file that marks a run directory

BASE is the first of $RUNTIME_DIRECTORY (systemd), $XDG_RUNTIME_DIR, /tmp, $TMPDIR and /dev/shm in which a directory can
be created, and that is short enough: the path of a Unix socket can have only 107 bytes. If there is none, as in a
container with a read-only root, BASE is the data directory. If that is too long, the processes reach the run directory
as /proc/PID/fd/N, through the supervisor's file descriptor.

A supervisor that is killed leaves its directory behind; the next supervisor on the machine removes it. A directory is
removed only if it has the name prefix, belongs to this user, contains OWNER, and is not locked. OWNER is created under
the lock, so a free lock shows that the owner has ended. The name alone proves nothing: other programs use such names in
/tmp, too. A supervisor that is killed before it creates OWNER therefore leaves an empty directory. The lock also keeps
systemd-tmpfiles from cleaning up the directory.

A supervisor of release 89e0005 also removes empty directories with the prefix, which can happen between mkdir and
flock. So after locking, the owner checks that the path still refers to the directory that it locked, and otherwise
creates another one.

Other programs may still delete the directory or files in it. If a socket or another entry that the node needs stays
missing, the supervisor moves the node to a new run directory.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import stat
import tempfile
from collections.abc import Iterator, Mapping

from cluster.runtime.exits import lacks_space

PREFIX = "kvorum-"
MARK = "OWNER"
SOCKET_PATH_MAX = 107
"""The maximum length of a Unix socket's path. Linux's sun_path has 108 bytes with the final zero."""
_NAME_MAX = 20
"""The bytes of a socket's path that are reserved for its file name within the run directory."""
_FILES = frozenset({MARK, "node.json", "metrics", "secret", "shown-revision", "clock-offset"})
LOST_SECONDS = 1.0
"""How long an entry of the run directory must be missing to count as lost.

A short absence is normal: a restarted process removes its sockets and binds them again.
"""


class RunDir:
    """A locked run directory at `location`, which exists until `remove`.

    `path` refers to the same directory, and is short enough for sockets.
    """

    def __init__(self, location: str, fd: int) -> None:
        self.location = location
        short = _is_short_enough(os.path.dirname(location))
        self.path = location if short else f"{os.path.realpath('/proc/self')}/fd/{fd}"
        self._fd = fd
        self._expected = {MARK}
        self._missing_since: dict[str, float] = {}

    @classmethod
    def create(cls, environment: Mapping[str, str], data_dir: str = "") -> RunDir:
        """Create a run directory, and remove stale ones beside it and in `data_dir`.

        Raises OSError if none of the possible base directories is usable.
        """
        if data_dir:
            _remove_stale(data_dir)
        failures = []
        full = None
        for base in _bases(environment, data_dir):
            try:
                run_dir = cls._create_in(base)
            except OSError as error:
                failures.append(f"{base}: {error.strerror}")
                full = error if lacks_space(error) else full
                continue
            if os.path.isdir(run_dir.path):
                return run_dir
            run_dir.remove()
            failures.append(f"{base}: the path is too long, and /proc is not mounted")
        reason = f"no directory for local sockets; set $RUNTIME_DIRECTORY to one ({'; '.join(failures)})"
        raise OSError(reason) from full

    @classmethod
    def _create_in(cls, base: str) -> RunDir:
        _remove_stale(base)
        while True:
            path = tempfile.mkdtemp(prefix=PREFIX, dir=base)
            with contextlib.suppress(BlockingIOError, FileNotFoundError):  # another supervisor removed it as stale
                return cls(path, _lock(path))

    def missing(self) -> list[str]:
        """The relative paths of the node's sockets and files that have disappeared since an earlier call."""
        present = set(_entries(self.path))
        self._expected |= present
        return sorted(self._expected - present)

    def lost(self, now: float) -> list[str]:
        """The entries that have been missing at every call of this method for at least LOST_SECONDS."""
        self._missing_since = {name: self._missing_since.get(name, now) for name in self.missing()}
        return [name for name, since in self._missing_since.items() if now - since >= LOST_SECONDS]

    def remove(self) -> None:
        shutil.rmtree(self.location, ignore_errors=True)
        os.close(self._fd)


def _entries(path: str) -> Iterator[str]:
    """Yield the relative paths of those entries in the run directory `path` that a running node never removes.

    These are the sockets, the files named in _FILES, and the metrics files.
    """
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        for entry in list(os.scandir(path)):
            if entry.name in _FILES or not (entry.is_file() or entry.is_dir() or entry.is_symlink()):
                yield entry.name
        yield from (
            f"metrics/{name}" for name in os.listdir(os.path.join(path, "metrics")) if not name.endswith(".new")
        )


def _lock(path: str) -> int:
    """Lock a directory that was just created, and create OWNER in it. Returns the file descriptor that holds the lock.

    Raises BlockingIOError or FileNotFoundError if another supervisor is removing the directory as stale.
    """
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(os.open(MARK, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600, dir_fd=fd))
        if not os.path.samestat(os.stat(path), os.fstat(fd)):
            raise FileNotFoundError(path)
    except BaseException:
        os.close(fd)
        raise
    return fd


def _bases(environment: Mapping[str, str], data_dir: str) -> list[str]:
    named = [environment.get(name, "") for name in ("RUNTIME_DIRECTORY", "XDG_RUNTIME_DIR")]
    standard = [base for base in (*named, "/tmp", environment.get("TMPDIR", ""), "/dev/shm") if _is_short_enough(base)]
    return [base for base in (*standard, data_dir) if os.path.isabs(base)]


def _is_short_enough(base: str) -> bool:
    return len(os.fsencode(base)) + len(f"/{PREFIX}12345678/") + _NAME_MAX <= SOCKET_PATH_MAX


def _remove_stale(base: str) -> None:
    """Remove this user's run directories in `base` that are not locked, because their supervisors have ended."""
    for entry in os.scandir(base):
        if not entry.name.startswith(PREFIX) or not os.path.exists(os.path.join(entry.path, MARK)):
            continue
        with contextlib.suppress(OSError):  # in use, of another user, or removed meanwhile
            status = entry.stat(follow_symlinks=False)
            if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid():
                continue
            fd = os.open(entry.path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(entry.path)
            finally:
                os.close(fd)
