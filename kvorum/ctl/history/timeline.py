"""The changes below a prefix, newest first.

Only a watch can read them, and it goes forward. So windows of revisions are replayed from the newest to the oldest.
They grow while they have few changes, and only their newest revisions are kept if they have too many.

A list of deletions reads the puts too, and skips them. With a filter in the watch, nothing would show that it has
passed the end of its window, and the member would read on to the present.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from itertools import groupby, islice
from typing import NamedTuple

from kvorum import errors, txn
from kvorum import etcd_pb2 as pb
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import run
from kvorum.core import changes
from kvorum.core.browse import Version, version_of
from kvorum.undo.reading import newest

FIRST_WINDOW = 128
KEPT_BYTES = 8 << 20
"""The most memory for the changes of one window of revisions. Its newest revision is kept even if it is larger."""
CHANGE_BYTES = 300
"""The bytes of memory that a change takes in addition to its key and value."""
SEARCHED_REVISIONS_MAX = 100_000
SKIPPED_BYTES_MAX = 64 << 20
"""The limits of a search for deletions: its revisions, and the size of the puts that it skips."""
TIMES_MAX = 1000
PROGRESS_SECONDS = 0.25


class KeyChange(NamedTuple):
    key: bytes
    version: Version


class Revision(NamedTuple):
    """The changes of one revision below the prefix.

    `changes` can be cut to a maximum number, and `total` is their number before that. `size` is the memory that
    `changes` takes, in bytes. `time` is when the revision was written, if known. The changes have no time of their own.
    """

    number: int
    changes: list[KeyChange]
    total: int
    size: int
    time: float | None = None


class _TooCostly(Exception):
    """A search for deletions has exceeded SKIPPED_BYTES_MAX before the end of a window."""


class Timeline:
    """Iterates once over the changes below a prefix, newest first.

    `revision` is the newest to list, or 0 for the present. Each value is cut to `value_bytes`, and at most
    `changes_max` changes of a revision are listed. None means no limit. With `only_deletions`, puts are left out,
    and the iteration ends at SEARCHED_REVISIONS_MAX or SKIPPED_BYTES_MAX.

    Raises:
      FutureRevision, PermissionDenied.
    """

    def __init__(
        self,
        client: SyncClient,
        prefix: bytes,
        revision: int,
        value_bytes: int | None,
        changes_max: int | None = None,
        *,
        only_deletions: bool = False,
    ) -> None:
        self._client = client
        self._start, self._end = txn.prefix_range(prefix)
        self._revision = revision
        self._value_bytes = value_bytes
        self._changes_max = changes_max
        self._only_deletions = only_deletions
        self._skipped_bytes = 0
        self.newest = 0
        """The revision at which the iteration has begun."""
        self.unsearched = 0
        """The newest revision that a search for deletions has not read because of its limits, or 0."""
        self.compact_revision = 0
        """The revision before which the history is compacted. It is known once the iteration has ended."""

    def __iter__(self) -> Iterator[KeyChange]:
        for revision in self.revisions():
            for key, version in revision.changes:
                yield KeyChange(key, Version(revision.number, revision.time, *version[2:]))

    def revisions(self, check: Callable[[], None] = lambda: None) -> Iterator[Revision]:
        """Yield the revisions that have changes, newest first. `check` is called before each window, and may raise."""
        header = run(self._client, newest(self._start, self._revision))
        last = self.newest = self._revision or header.revision
        oldest = max(last - SEARCHED_REVISIONS_MAX + 1, 1) if self._only_deletions else 1
        width = FIRST_WINDOW
        while last >= max(self.compact_revision, 1):
            check()
            if last < oldest or self._skipped_bytes > SKIPPED_BYTES_MAX:
                self.unsearched = last
                return
            first = max(last - width + 1, self.compact_revision, oldest)
            skipped_before = self._skipped_bytes
            try:
                kept, is_whole = self._replay(first, last)
            except errors.Compacted as error:
                if error.compact_revision <= first:
                    raise
                # Repeat the window without its compacted revisions.
                self.compact_revision = error.compact_revision
                continue
            except _TooCostly:
                if last == self.newest:  # the search must advance, so it starts over with the narrowest window
                    self._skipped_bytes = 0
                    width = 1
                continue
            yield from self._with_times(kept[::-1])
            read_bytes = sum(revision.size for revision in kept) + self._skipped_bytes - skipped_before
            if not is_whole:  # the next window is narrower, and reads the dropped revisions again
                first = kept[0].number
                width = last - first + 1
            elif 4 * read_bytes < KEPT_BYTES:
                width *= 4
            last = first - 1

    def end_of_next(self, count: int) -> int:
        """The revision that ends the next `count` with changes after this timeline's newest, or 0 if that reaches the
        present. Compacted revisions are passed over, and a search for deletions can end earlier, at its limits."""
        present = run(self._client, newest(self._start)).revision
        first = self._revision + 1
        while first <= present:
            last = min(first + SEARCHED_REVISIONS_MAX - 1, present) if self._only_deletions else present
            try:
                with closing(self._revisions(first, last)) as revisions:
                    for revision in revisions:
                        count -= bool(revision.total)
                        # The page needs the other half for its last window, which also has older revisions.
                        if not count or self._skipped_bytes > SKIPPED_BYTES_MAX // 2:
                            last = revision.number
                            break
            except errors.Compacted as error:
                if error.compact_revision <= first:
                    raise
                first = error.compact_revision
            else:
                return last if last < present else 0
        return 0

    def _replay(self, first: int, last: int) -> tuple[list[Revision], bool]:
        """Read the revisions `first` to `last`. Returns the newest that fit in KEPT_BYTES, and whether all did.

        Raises _TooCostly. A window of one revision is always read whole.
        """
        kept: deque[Revision] = deque()
        size = 0
        is_whole = True
        with closing(self._revisions(first, last)) as revisions:
            for revision in revisions:
                if self._skipped_bytes > SKIPPED_BYTES_MAX and revision.number < last:
                    raise _TooCostly
                if not revision.total:
                    continue
                kept.append(revision)
                size += revision.size
                while size > KEPT_BYTES and len(kept) > 1:
                    size -= kept.popleft().size
                    is_whole = False
        return list(kept), is_whole

    def _revisions(self, first: int, last: int) -> Generator[Revision]:
        """Yield the revisions from `first` to `last` that have changes below the prefix, oldest first, from a watch.

        Progress notifications show when the watch has passed `last`. A revision of skipped puts has a `total` of 0.
        """
        client = self._client
        responses = client._start_watch(self._start, {"range_end": self._end, "start_revision": first}, client.timeout)
        try:
            reached = 0
            client.request_progress()
            while reached < last:
                try:
                    response = responses.get(PROGRESS_SECONDS)
                except errors.WatchTimedOut:
                    run(client, newest(self._start))  # raises in an outage, which a watch would outwait
                    client.request_progress()
                    continue
                for number, events in groupby(response._wire, lambda event: event.kv.mod_revision):
                    if number <= last:
                        yield self._revision_of(number, self._wanted(events))
                reached = response.revision
        finally:
            responses.cancel()

    def _wanted(self, events: Iterator[pb.Event]) -> Iterator[pb.Event]:
        """Yield the events to list, and count the size of the others."""
        for event in events:
            if self._only_deletions and event.type != pb.Event.DELETE:
                self._skipped_bytes += CHANGE_BYTES + event.ByteSize()
            else:
                yield event

    def _revision_of(self, number: int, events: Iterator[pb.Event]) -> Revision:
        """Build the Revision from its events, cut to the limits. The events beyond the limit are only counted."""
        listed = []
        size = 0
        for event in islice(events, self._changes_max):
            key = event.kv.key
            version = version_of(event, None, self._value_bytes)
            listed.append(KeyChange(key, version))
            size += CHANGE_BYTES + len(key) + len(version.value or b"")
        return Revision(number, listed, len(listed) + sum(1 for _ in events), size)

    def _with_times(self, revisions: list[Revision]) -> Iterator[Revision]:
        for start in range(0, len(revisions), TIMES_MAX):
            some = revisions[start : start + TIMES_MAX]
            times = self._client.call(changes.revision_times([revision.number for revision in some]))
            for revision, time in zip(some, times, strict=True):
                yield revision._replace(time=time)
