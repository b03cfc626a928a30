"""A copy of a running store for another member: the files of one version, in one stream.

    store/ ──hard links──▶ store.copy.N/ ──opened read-only──▶ the files, held open ──▶ stream
                                 └── removed before the first byte is sent

The owner's next flush or compaction does not wait, and no table or blob file is copied (storage/engine/copies.py).

No files are left behind. The files are open when the links are removed, so the kernel frees them when the process ends.
A process that is killed earlier leaves a directory of links, which `remove_copies` removes.

    stream   u32 length | plan | content of a file | its SHA-256 | content | SHA-256 ... | SHA-256 of plan and checksums
    plan     JSON: [[name, bytes, tag, whether its content follows], ...]

A tag identifies the content of a table or blob file (storage/snapshot/tags.py). So a receiver can list the files that
it has, from whatever source, and they are not sent again (storage/snapshot/replacement.py).

The stream's checksums are computed from the files as they are, so they would let a damaged file spread. Each data file
is therefore verified after its content is sent and before its SHA-256, without which the receiver does not keep it.
Files that are not sent are not read, so the cost of a repeated snapshot does not grow with the size of the store.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import struct
import time
from collections.abc import Collection, Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from storage import row_keys, store_state
from storage.engine import blob_files, copies, rocks_tables
from storage.engine.rocks import RocksEngine
from storage.failpoint import hit
from storage.snapshot.store_dir import auxiliary
from storage.snapshot.tags import Tags
from storage.state import membership
from storage.state.membership import Contents

TRIES = 20
PAUSE_SECONDS = 0.05
READ_BYTES = 256 << 10
CHECKSUM_BYTES = 32
LENGTH = struct.Struct("<I")


class File(NamedTuple):
    """One file in the plan with which a checkpoint's stream begins.
    `follows` says whether the stream has its content."""

    name: str
    size: int
    tag: str
    """The identifier of the file's content (storage/snapshot/tags.py).

    It is empty for the small files other than tables and blob files, which are always sent.
    """
    follows: bool

    @property
    def label(self) -> str:
        """NAME.TAG: the name under which a receiver keeps a data file, and reports that it has it."""
        return f"{self.name}.{self.tag}"


class Checkpoint:
    """The files of a store at one moment, open for reading."""

    def __init__(self, directory: Path, names: Collection[str], store: Path) -> None:
        self._store = store
        self._tags = Tags(store)
        self._files = [(name, os.open(directory / name, os.O_RDONLY | os.O_CLOEXEC)) for name in names]

    @classmethod
    def create(cls, store: Path, mark: int) -> Checkpoint:
        """Take a checkpoint of the running store in `store`, which must have flushed the log entry with index `mark`.

        An attempt can fail if the store deletes a file meanwhile, so it is repeated. Raises OSError after TRIES
        attempts.
        """
        copy = copy_path(store, str(os.getpid()))
        for left in reversed(range(TRIES)):
            try:
                return cls._create(store, copy, mark)
            except OSError:
                if not left:
                    raise
            finally:
                shutil.rmtree(copy, ignore_errors=True)
            time.sleep(PAUSE_SECONDS)
        raise AssertionError

    @classmethod
    def _create(cls, store: Path, copy: Path, mark: int) -> Checkpoint:
        """Make one attempt: link the store's files into the new directory `copy`, check that they have reached entry
        `mark`, and open them."""
        copy.mkdir(0o700)
        small = copies.assemble(store, copy)
        hit("checkpoint.linked")
        contents, data = inspect(copy)
        if contents.index < mark:
            raise OSError(f"the copy of the store ends at entry {contents.index}, before entry {mark}")
        return cls(copy, [*small, *data], store)

    def stream(self, have: Collection[str]) -> tuple[int, Iterator[bytes]]:
        """Return the size of the stream without its last checksum, and an iterator of its bytes. `have` holds the
        labels of the files that the receiver already has, which are not sent.
        The iterator raises StoreDamaged, or OSError."""
        files = []
        for name, fd in self._files:
            file = File(name, os.fstat(fd).st_size, self._tags.of(name, fd), True)
            files.append(file._replace(follows=not file.tag or file.label not in have))
        plan = json.dumps(files).encode()
        size = LENGTH.size + len(plan) + sum(file.size + CHECKSUM_BYTES for file in files if file.follows)
        return size, self._pieces(plan, files)

    def _pieces(self, plan: bytes, files: list[File]) -> Iterator[bytes]:
        yield LENGTH.pack(len(plan)) + plan
        whole = hashlib.sha256(plan)
        for file, (_, fd) in zip(files, self._files, strict=True):
            if not file.follows:
                continue
            checksum = hashlib.sha256()
            at = 0
            while at < file.size:
                piece = os.pread(fd, min(READ_BYTES, file.size - at), at)
                if not piece:
                    raise OSError(f"{file.name} is shorter than it was")
                checksum.update(piece)
                at += len(piece)
                yield piece
            # Verify the file before its checksum is sent, so that the receiver keeps no damaged file.
            if file.name.endswith(".blob"):
                blob_files.verify(self._store / file.name, fd)
            elif file.name.endswith(".sst"):
                rocks_tables.verify(self._store / file.name, fd)
            whole.update(checksum.digest())
            yield checksum.digest()
        yield whole.digest()

    def close(self) -> None:
        for _, fd in self._files:
            os.close(fd)
        self._files = []


def inspect(directory: Path) -> tuple[Contents, list[str]]:
    """Open a store that no process writes, and check that it has all its data files. Raises OSError.

    Returns its applied index, term and membership, and the names of those files.
    """
    with closing(RocksEngine.view(directory, tries=1)) as view:
        stored = view.get(row_keys.STATE)
        try:
            state = store_state.State() if stored is None else store_state.unpack_state(stored)
        except store_state.UnknownFormat as unknown:  # the sender is of another version
            raise OSError(f"{directory}: {unknown}") from unknown
        return Contents(state.applied, state.term, view.get(membership.ROW) or b""), view.data_files()


def copy_path(store: Path, suffix: str) -> Path:
    """The path of the temporary directory store.copy.SUFFIX. A checkpoint uses its process id as the suffix."""
    return auxiliary(store, f"copy.{suffix}")


def remove_copies(store: Path, suffix: str = "*") -> None:
    """Remove the temporary copies of the store that a process has left: store.copy.SUFFIX, and the links that kept
    files readable for it (storage/engine/copies.py).

    `suffix` is the process id. By default, the copies of all processes are removed.
    """
    copies.remove_pinned(store, suffix)
    pattern = copy_path(store, suffix)
    for copy in pattern.parent.glob(pattern.name):
        shutil.rmtree(copy, ignore_errors=True)
