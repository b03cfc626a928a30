"""Searches the names and values below a prefix at one revision. The client reads them all, as for an export."""

from __future__ import annotations

from collections.abc import Iterator

from kvorum import txn
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import run
from kvorum.ctl.values.pattern import Pattern
from kvorum.undo.reading import Stream, newest

Match = tuple[bytes, list[bytes]]
"""A key, and the lines of its value that match. There are none if only its name matches."""


class Search:
    """A search of the keys below a prefix at one revision, or at the newest for 0. Keys before `first` are skipped."""

    def __init__(self, client: SyncClient, pattern: Pattern, prefix: bytes, revision: int, first: bytes = b"") -> None:
        self._client = client
        self._pattern = pattern
        start, end = txn.prefix_range(prefix)
        header = run(client, newest(start, revision))
        self.revision = revision or header.revision
        self.searched = 0
        """The number of keys that have been searched so far."""
        self.following = max(start, first)
        """The key at which to continue: pass it as `first` to a search that continues this one."""
        self._stream = Stream(self.following, end, self.revision)

    def pages(self, limit: int | None = None) -> Iterator[list[Match]]:
        """Yield a list of matches, which can be empty, for each page of keys. Stops after `limit` matches."""
        matching = self._pattern.lines
        count = 0
        while count != limit and (kvs := run(self._client, self._stream.page())) is not None:
            matches = []
            key = None
            for kv in kvs:
                self.searched += 1
                key = kv.key
                if (lines := matching(kv.value)) or matching(key):
                    matches.append((key, lines))
                    count += 1
                    if count == limit:
                        break
            if key is not None:
                self.following = key + b"\0"
                yield matches
