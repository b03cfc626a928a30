"""Rotation of a log file (--enable-log-rotation), with etcd's names for the backups.

    etcd.log ──larger than maxsize──▶ etcd-2026-11-23T07-38-10.123.log ──compress──▶ ….log.gz ──too old or many──▶ gone

All processes of a node append to the file, and only the supervisor rotates it, in a thread that checks once a second. A
file can therefore exceed its limit by one second of output. Before each line a process checks that the path still names
its file (log.Output). A line that races with the rename goes to the backup, which is therefore compressed only when it
has not been written for QUIET_SECONDS. A backup is removed only after its compressed copy is on disk.
"""

from __future__ import annotations

import os
import re
import signal
import stat
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime

from cluster.config.logging import Rotation
from cluster.runtime import log

PERIOD_SECONDS = 1.0
QUIET_SECONDS = 10.0
TIDY_SECONDS = 15.0
"""How often the directory is listed for backups to compress or remove."""
_STAMP = "%Y-%m-%dT%H-%M-%S.%f"


def start(paths: Sequence[str], rotation: Rotation) -> None:
    """Start a thread that rotates the files until this process ends."""
    threading.Thread(target=_run, args=(paths, rotation), name="log rotation", daemon=True).start()


def _run(paths: Sequence[str], rotation: Rotation) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # signals are for the main thread
    failures = log.RateLimited(seconds=3600)
    tidy_at = 0.0
    while True:
        if tidying := time.monotonic() >= tidy_at:
            tidy_at = time.monotonic() + TIDY_SECONDS
        for path in paths:
            try:
                if rotate(path, rotation, time.time()) or tidying:
                    prune_and_compress(path, rotation, time.time())
            except OSError as error:
                failures.warn(f"cannot rotate the log {path}: {error}")
        time.sleep(PERIOD_SECONDS)


def rotate(path: str, rotation: Rotation, now: float) -> bool:
    """Rename the file to a backup if it is full. Returns whether it was rotated. Raises OSError."""
    try:
        status = os.stat(path)
    except FileNotFoundError:  # the next line creates it
        return False
    if not stat.S_ISREG(status.st_mode) or status.st_size < rotation.bytes_max:
        return False
    stem, extension = os.path.splitext(path)
    stamp = datetime.fromtimestamp(now, None if rotation.local_time else UTC).strftime(_STAMP)[:-3]
    os.rename(path, f"{stem}-{stamp}{extension}")
    os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, stat.S_IMODE(status.st_mode)))
    return True


def prune_and_compress(path: str, rotation: Rotation, now: float) -> None:
    """Remove the backups that are too old or too many, and compress the others. Raises OSError."""
    backups = sorted(_backups(path, rotation).items(), reverse=True)
    for newer, (rotated_at, files) in enumerate(backups):
        expired = 0 < rotation.backups_max <= newer or 0 < rotation.days_max * 86400 < now - rotated_at
        for file in sorted(files, reverse=True):  # a partial compressed copy comes before its original
            if expired:
                os.unlink(file)
            elif rotation.compress and not file.endswith(".gz") and now - os.stat(file).st_mtime >= QUIET_SECONDS:
                _compress(file)


def _backups(path: str, rotation: Rotation) -> dict[float, list[str]]:
    """The files of each backup, by the time in their names. After a crash in `_compress`, a backup has two files: the
    original, and a compressed copy that may be incomplete."""
    directory, name = os.path.split(path)
    stem, extension = map(re.escape, os.path.splitext(name))
    pattern = re.compile(rf"{stem}-(\d{{4}}-\d\d-\d\dT\d\d-\d\d-\d\d\.\d{{3}}){extension}(\.gz)?", re.ASCII)
    found: dict[float, list[str]] = {}
    for file in os.listdir(directory):
        if match := pattern.fullmatch(file):
            with suppress(ValueError):  # no such date, so not a backup
                when = datetime.strptime(match[1], _STAMP).replace(tzinfo=None if rotation.local_time else UTC)
                found.setdefault(when.timestamp(), []).append(os.path.join(directory, file))
    return found


def _compress(path: str) -> None:
    import gzip  # imported only if compression is enabled
    import shutil

    mode = stat.S_IMODE(os.stat(path).st_mode)
    with open(path, "rb") as source, open(f"{path}.gz", "wb", opener=lambda at, how: os.open(at, how, mode)) as copy:
        with gzip.GzipFile(fileobj=copy, mode="wb", compresslevel=6) as packed:
            shutil.copyfileobj(source, packed)
        copy.flush()
        os.fsync(copy.fileno())
    os.unlink(path)
