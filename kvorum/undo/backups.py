"""Reads the target revision of an undo from an archive or a snapshot file. These functions block.

Private (docs/python.md).
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Protocol

from kvorum import etcd_pb2 as pb
from kvorum.undo.results import UndoError

__all__: list[str] = []

Path = str | os.PathLike[str]


class State(Protocol):
    """A range at one revision (kvorum.backup.past). `cluster_id` is 0 if it is unknown."""

    @property
    def revision(self) -> int: ...

    @property
    def cluster_id(self) -> int: ...

    def kvs(self, start: bytes = b"") -> Iterator[pb.KeyValue]: ...

    def lease_ttl(self, id: int) -> int | None: ...


class Backup(Protocol):
    @property
    def location(self) -> str: ...

    def read(
        self, start: bytes, end: bytes | None, revision: int | None, time: float | None
    ) -> AbstractContextManager[State]:
        """[start, end) at a revision, or else at a time. Raises UndoError."""


class ArchiveBackup:
    def __init__(self, location: Path, identities: Iterable[Path]) -> None:
        self.location, self._identities = os.fspath(location), [os.fspath(path) for path in identities]

    @contextmanager
    def read(self, start: bytes, end: bytes | None, revision: int | None, time: float | None) -> Iterator[State]:
        from kvorum.backup import archive, encryption, objects, past, point, store  # lazily: most undos need no backup

        try:
            with store.open_store(self.location) as opened:
                source = archive.Archive(opened, encryption.load_identities(self._identities))
                with past.from_archive(source, start, end, revision=revision, time=time) as state:
                    yield state
        except (
            point.Unavailable,
            archive.ArchiveError,
            objects.StoreError,
            encryption.EncryptionError,
            OSError,
        ) as error:
            raise UndoError(f"cannot read the archive: {error}") from error


class SnapshotBackup:
    def __init__(self, location: Path) -> None:
        self.location = os.fspath(location)

    @contextmanager
    def read(self, start: bytes, end: bytes | None, revision: int | None, time: float | None) -> Iterator[State]:
        from kvorum.backup import past, point

        if revision is None:
            raise UndoError("neither the cluster nor a snapshot file knows the revision of that time: give a revision")
        try:
            with past.from_snapshot(self.location, start, end, revision=revision) as state:
                yield state
        except (point.Unavailable, OSError) as error:
            raise UndoError(f"cannot read the snapshot: {error}") from error
