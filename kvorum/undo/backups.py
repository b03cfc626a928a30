"""Reads a past state from an archive or a snapshot file. The backups' methods block.

A history is one sequence of revisions. Each restore of a cluster begins a new one, which can reuse revision numbers,
so an archive can have several. The cluster's change feed reports the ID of its present history.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import TYPE_CHECKING, Protocol

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Blocking, Steps
from kvorum._shared.cli import progress
from kvorum.core import changes
from kvorum.undo.reading import Pages
from kvorum.undo.results import UndoError

if TYPE_CHECKING:
    from kvorum._shared.backup.archive import Archive
    from kvorum.undo.archived_versions import Versions


Path = str | os.PathLike[str]
_PAGE_BYTES = 1 << 20


class State(Protocol):
    """A range of keys at one revision of a backup (kvorum._shared.backup.past). `cluster_id` is 0 if it is unknown."""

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
        self, start: bytes, end: bytes | None, revision: int | None, time: float | None, live: bytes
    ) -> AbstractContextManager[State]:
        """Open the keys of [start, end) at `revision`, or at `time` if `revision` is None. Raises UndoError.

        `live` is the ID of the running cluster's history, or empty. That history is preferred among the backup's.
        """


class ArchiveBackup:
    """Reads past states from the archive of a continuous backup.

    `identities` are the files with the private keys that decrypt it. `history` chooses one of its histories, by the
    number that `backup list` shows. A malformed number raises ValueError.

    kvorum._shared.backup is imported lazily, because most undos need no backup.
    """

    def __init__(
        self, location: Path, identities: Iterable[Path], history: str | None, warn: Callable[[str], None]
    ) -> None:
        from kvorum._shared.backup import point

        self.location = os.fspath(location)
        self._identities = [os.fspath(path) for path in identities]
        self._history = history
        self._choice = point.Target().within(history)
        self._warn = functools.cache(warn)  # the archive can be read several times

    @contextmanager
    def _opened(self) -> Iterator[Archive]:
        from kvorum._shared.backup import archive, encryption, objects, point, store

        try:
            with store.open_store(self.location) as opened:
                yield archive.Archive(opened, encryption.load_identities(self._identities))
        except BrokenPipeError:  # of the caller's output
            raise
        except (
            point.Unavailable,
            archive.ArchiveError,
            objects.StoreError,
            encryption.EncryptionError,
            OSError,
        ) as error:
            raise UndoError(f"cannot read the archive: {error}") from error

    @contextmanager
    def read(
        self, start: bytes, end: bytes | None, revision: int | None, time: float | None, live: bytes
    ) -> Iterator[State]:
        from kvorum._shared.backup import past

        with self._opened() as archive, ExitStack() as stack:
            with progress.task("Reading the archive") as show:
                reading = past.from_archive(
                    archive,
                    start,
                    end,
                    revision=revision,
                    time=time,
                    history=self._history,
                    live=live,
                    progress=show,
                    warn=self._warn,
                )
                state = stack.enter_context(reading)
            yield state

    def is_of(self, cluster_id: int, live: bytes) -> bool:
        """Whether the archive, or its chosen history, is a backup of the running cluster.

        The ID of that cluster's history, `live`, decides. If it is empty, the cluster ID does.
        """
        with self._opened() as archive, progress.task("Listing the archive"):
            return any(
                (one.history.id == int.from_bytes(live) if live else one.cluster_id == cluster_id)
                for one in archive.index().snapshots
                if self._choice.allows(one.history)
            )

    @contextmanager
    def versions(self, key: bytes, last: int, live: bytes) -> Iterator[Versions]:
        """Open the versions of a key up to revision `last`, or all if it is 0. Raises UndoError.

        `live` is the ID of the running cluster's history, which is read if the archive has it and no other is chosen.
        """
        from kvorum._shared.backup import choice, point
        from kvorum.undo import archived_versions as versions

        with self._opened() as archive:
            catalogue = archive.catalogue()
            # Choose the running cluster's history if the archive has it and --history allows it.
            of_cluster = [each for each in catalogue.histories if live and each.id == int.from_bytes(live)]
            of_cluster = list(filter(self._choice.allows, of_cluster))
            history = of_cluster[-1] if of_cluster else point.choose(archive, self._choice, self._warn)
            others = [f"--history {choice.name(catalogue, each)}" for each in catalogue.histories if each != history]
            if others and self._history is None:
                name = choice.name(catalogue, history)
                self._warn(f"reading history {name} of the archive. For another, give {' or '.join(others)}")
            with versions.read(archive, catalogue.chains_of(history), key, last or 2**63 - 1, self._warn) as found:
                yield found


class SnapshotBackup:
    def __init__(self, location: Path) -> None:
        self.location = os.fspath(location)

    @contextmanager
    def read(
        self, start: bytes, end: bytes | None, revision: int | None, time: float | None, live: bytes
    ) -> Iterator[State]:
        from kvorum._shared.backup import past, point

        if revision is None:
            raise UndoError("neither the cluster nor a snapshot file knows the revision of that time: give a revision")
        try:
            with ExitStack() as stack:
                with progress.task("Reading the snapshot") as show:
                    reading = past.from_snapshot(self.location, start, end, revision=revision, progress=show)
                    state = stack.enter_context(reading)
                yield state
        except (point.Unavailable, OSError) as error:
            raise UndoError(f"cannot read the snapshot: {error}") from error


def live_history() -> Steps[bytes]:
    """The ID of the cluster's history.

    Empty if the change feed is not available, because the user is not root or a member is too old.
    """
    try:
        response: pb.ChangesResponse = yield changes.changes()
    except errors.PermissionDenied, errors.ChangesUnsupported:
        return b""
    except errors.Refused as error:
        if error.code != errors.Code.UNIMPLEMENTED:
            raise
        return b""
    return response.position.history


def load(
    stack: ExitStack, backup: Backup, start: bytes, end: bytes, revision: int | None, time: float | None, live: bytes
) -> Steps[State]:
    """Open a range of the backup, and return its state. `stack` closes it.

    Opening blocks, so it is yielded as a Blocking step. `end` is as in a request: one zero byte is the end of the
    keyspace. `live` is the ID of the running cluster's history.
    """
    reading = backup.read(start, None if end == b"\0" else end, revision, time, live)
    state: State = yield Blocking(reading.__enter__)
    stack.push(reading)
    return state


def pages(state: State) -> Pages:
    """A function whose steps return the state's next keys, about _PAGE_BYTES at a time, or None after the last."""
    kvs = state.kvs()

    def take() -> list[pb.KeyValue] | None:
        page = []
        size = 0
        while size < _PAGE_BYTES and (kv := next(kvs, None)) is not None:
            page.append(kv)
            size += kv.ByteSize() + 256
        return page or None

    def page() -> Steps[Iterable[pb.KeyValue] | None]:
        found: list[pb.KeyValue] | None = yield Blocking(take)
        return found

    return page
