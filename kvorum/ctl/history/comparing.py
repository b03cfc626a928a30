"""The steps of a diff whose two ends are revisions or times, and come from the cluster or from a backup.

A function that returns `Steps` is a generator. It yields each request, and the client that runs it sends back the
response or throws the error into it (kvorum._client.steps).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import ExitStack

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._client.steps import Steps
from kvorum.undo import backups, moments
from kvorum.undo.backups import Backup
from kvorum.undo.reading import Pages, Stream, newest
from kvorum.undo.selection import Selection


class Side:
    """The selected keys at one end of a diff.

    They come from the cluster for as long as it has the revision, and then from the backup: a compaction can also
    happen while they are read. `stack` closes the backup.
    """

    def __init__(self, keys: Selection, backup: Backup | None, stack: ExitStack) -> None:
        self._start, self._end = keys.range
        self._backup = backup
        self._stack = stack
        self._source: Stream | Pages | None = None
        self._live = b""
        self.revision = 0

    def open_cluster(
        self, revision: int | None, time: float | None, flag: str, warn: Callable[[str], None]
    ) -> Steps[None]:
        """Prepare to read from the cluster at a revision, at a time, or by default at the newest state.

        If the cluster has no record of the time, the backup is opened instead. Without a backup, a time before the
        first write stands for the empty cluster. `flag` is the command line flag that messages name, such as --from.
        """
        if self._backup is not None:
            # The ID of the cluster's history (its revisions since the last restore) selects the backup's matching one.
            self._live = yield from backups.live_history()
        if time is not None:
            try:
                revision = yield from moments.revision_at(time, flag, warn)
            except moments.UnknownTime:
                if self._backup is not None:  # it may have the keys of a cluster that this one has replaced
                    return (yield from self.open_backup(None, time))
                if not (yield from moments.is_before_first_write(time, self._start)):
                    raise
                warn(f"the time of {flag} is before the cluster's first write, so it stands for the empty cluster")
                revision = moments.EMPTY_REVISION
        header = yield from newest(self._start, revision or 0)
        self.revision = revision or header.revision
        self._source = Stream(self._start, self._end, self.revision)
        return None

    def open_backup(self, revision: int | None, time: float | None) -> Steps[None]:
        """Prepare to read from the backup at a revision, at a time, or by default at its newest state."""
        assert self._backup is not None
        state = yield from backups.load(self._stack, self._backup, self._start, self._end, revision, time, self._live)
        self.revision = state.revision
        self._source = backups.pages(state)

    def page(self) -> Steps[Iterable[pb.KeyValue] | None]:
        """The next keys, or None after the last. After a compaction of the revision, the backup supplies the rest."""
        if isinstance(self._source, Stream):
            stream = self._source
            try:
                return (yield from stream.page())
            except errors.Compacted:
                if self._backup is None:
                    raise errors.Compacted(
                        f"{errors.Compacted.text}: read revision {self.revision} from a backup, with --archive"
                    ) from None
            self._start = stream.start
            yield from self.open_backup(self.revision, None)
        assert callable(self._source)
        return (yield from self._source())
