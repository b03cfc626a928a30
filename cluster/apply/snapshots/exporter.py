"""Exports the store of a running node: the export process, and the apply process's side of it.

    apply ──spawn──▶ export: view ▶ first pass: size ──────pipe──▶ apply      u64 size | database | SHA-256
       │                          └▶ second pass: pages ─▶             or     u64 NO_SIZE | the reason, in UTF-8
       └── closes the pipe and kills the process: its open files are closed with it

Another member of the cluster gets the store's files in place of a database (storage/snapshot/checkpoint.py).

The export has a process of its own, with low priority, so that nothing else waits for it: a thread would compete with
apply for the GIL. The pipe is the only flow control: the export sleeps while it is full. The export writes no data, so
it cannot fill a disk, and it can be killed at any time. The apply process kills it when it is no longer needed, and the
kernel kills it when the apply process ends (cluster/runtime/child.py).
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

from native import compile

if __name__ == "__main__":
    compile.prefer()  # before the imports that it applies to

from cluster.apply.snapshots.sender import HAVE_MAX, NO_SIZE, SIZE_BYTES, ExportOptions
from cluster.runtime import log, memory_limit
from cluster.runtime.child import die_with_parent
from cluster.runtime.spawning import spawn
from storage.engine.rocks import RocksEngine
from storage.engine.rocks_errors import StoreDamaged
from storage.failpoint import hit
from storage.keyspace import Keyspace
from storage.snapshot import damage, export
from storage.snapshot.checkpoint import Checkpoint, remove_copies

NICE = 10
PIPE_BYTES = 1 << 20
"""The size of the pipe, and so how far the export can be ahead of its reader. Linux allows it to every user."""

_F_SETPIPE_SZ = 1031  # portable builds of Python may lack fcntl.F_SETPIPE_SZ

WRITE_BYTES = 64 << 10
_LABEL = re.compile(r"[0-9]{1,20}\.(sst|blob)\.[0-9a-f]{16}")
"""Matches the label of a table or a blob file (storage.snapshot.checkpoint.File.label)."""

Wake = Callable[[int, bool], None]
"""A callback (descriptor, wanted) that starts or stops waking this process when the descriptor is readable."""


class Exporter:
    """Starts exports of the store in `store_dir`. Use it from one thread only: the children die with their thread."""

    def __init__(self, store_dir: str, wake: Wake) -> None:
        self._store_dir = store_dir
        self._wake = wake
        self.children: list[subprocess.Popen[bytes]] = []
        """The export processes that run, and those that have ended since the last `reap`."""

    def start(self, order: ExportOptions) -> RunningExport:
        """Start an export. Raises OSError if no process can be started."""
        reader, writer = os.pipe2(os.O_CLOEXEC | os.O_NONBLOCK)
        try:
            with contextlib.suppress(PermissionError):  # the user's pipe limit; a small pipe is only slower
                fcntl.fcntl(writer, _F_SETPIPE_SZ, PIPE_BYTES)
            os.set_blocking(writer, True)  # only the writer's end; reads must not block
            words = [
                "cluster.apply.snapshots.exporter",
                self._store_dir,
                str(order.mark),
                str(writer),
                str(order.member),
            ]
            process = spawn([*words, *_labels(order)], inherit=writer, environment=dict(os.environ))
        except BaseException:
            os.close(reader)
            raise
        finally:
            os.close(writer)
        self.children.append(process)
        return RunningExport(reader, process, self._wake)

    def reap(self) -> None:
        """Collect the exit status of the exports that have ended, and remove the temporary files they left."""
        for process in self.children:
            if process.poll() is not None:
                remove_copies(Path(self._store_dir), str(process.pid))
        self.children = [process for process in self.children if process.returncode is None]


def _labels(order: ExportOptions) -> list[str]:
    """The labels (name and content identifier) of the files that the receiver already has, as command-line arguments.

    At most HAVE_MAX are returned, which use at most half of the 2 MiB that Linux allows for arguments. Malformed labels
    are dropped, because they match no file.
    """
    labels = [label for label in order.have if _LABEL.fullmatch(label)]
    if len(labels) > HAVE_MAX:
        log.warn(f"member {order.member:x} reports {len(labels)} existing files; only the first {HAVE_MAX} are reused")
    return labels[:HAVE_MAX]


class RunningExport:
    """A running export, read through its pipe (cluster.apply.snapshots.sender.Export)."""

    def __init__(self, reader: int, process: subprocess.Popen[bytes], wake: Wake) -> None:
        self._reader = reader
        self._process = process
        self._wake = wake
        self._waiting = False

    def read(self, size_max: int) -> bytes | None:
        try:
            data = os.read(self._reader, size_max)
        except BlockingIOError:
            data = None
        if self._waiting != (data is None):
            self._waiting = data is None
            self._wake(self._reader, self._waiting)
        return data

    def close(self) -> None:
        if self._waiting:
            self._wake(self._reader, False)
        os.close(self._reader)
        self._process.kill()


def main(argv: Sequence[str]) -> int:
    """Run the export process, which the apply process starts. Returns the exit code.

    Usage: `python -m cluster.apply.snapshots.exporter STORE_DIR MARK FD MEMBER HAVE...`

    MARK is the index of a log entry that the export must contain, and FD the pipe to write to. MEMBER is the ID of the
    receiving member, or 0 for a client. HAVE are the labels of the files that the member already has.
    """
    die_with_parent()
    memory_limit.fit()
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.nice(NICE)
    log.inherit(f"{os.environ.get('KVORUM_NAME', 'kvorum')}/exporter")
    store = Path(argv[0])
    mark = int(argv[1])
    pipe = int(argv[2])
    try:
        with open(pipe, "wb", WRITE_BYTES) as out:
            try:
                return _export(store, mark, argv[4:] if int(argv[3]) else None, out)
            except StoreDamaged as damaged:
                # Before the pipe is closed, because apply then kills this process. Apply locates and logs the damage.
                if not damage.reported(store):
                    damage.report(store, damaged)
                return 1
    except BrokenPipeError:  # the apply process has closed the pipe
        return 0
    except OSError as error:
        log.warn(f"cannot export the store: {error}")
        return 1


def _export(store: Path, mark: int, have: Sequence[str] | None, out: BinaryIO) -> int:
    """Write the store to `out`: as a database if `have` is None, else as the files that are not in `have`.

    Returns the exit code. Raises StoreDamaged or BrokenPipeError.
    """
    has_begun = False
    try:
        hit("export.begin")
        size, pieces = _database(store, mark) if have is None else _files(store, mark, have)
        has_begun = True
        out.write(size.to_bytes(SIZE_BYTES, "little"))
        out.flush()
        for piece in pieces:
            hit("export.piece")
            out.write(piece)
    except StoreDamaged, BrokenPipeError:
        raise
    except OSError as error:
        log.warn(f"cannot export the store: {error}")
        if not has_begun:
            out.write(NO_SIZE.to_bytes(SIZE_BYTES, "little") + f"could not be started: {error}".encode())
        return 1
    return 0


def _database(store: Path, mark: int) -> tuple[int, Iterator[bytes]]:
    keyspace = Keyspace(RocksEngine.view(store))
    assert keyspace.applied[0] >= mark, (keyspace.applied, mark)  # the apply process has flushed it
    return export.snapshot(keyspace)


def _files(store: Path, mark: int, have: Sequence[str]) -> tuple[int, Iterator[bytes]]:
    return Checkpoint.create(store, mark).stream(frozenset(have))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
