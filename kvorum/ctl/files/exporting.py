"""Streams the keys below a prefix, at one revision, as the text of a file."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum._client.interfaces import SyncClient
from kvorum._client.steps import run
from kvorum.ctl.files.writing import FORMATS
from kvorum.undo.reading import Stream, newest


class Export:
    """The export of the keys below a prefix at one revision. Revision 0 is the newest.

    The constructor reads the first keys, so that a refusal comes before any output. `removed` is the beginning of
    the prefix that the file's keys lack, by default all of it.
    """

    def __init__(
        self, client: SyncClient, prefix: bytes, revision: int, *, with_leases: bool, removed: bytes | None = None
    ) -> None:
        self._client = client
        self._removed = prefix if removed is None else removed
        self._with_leases = with_leases
        start, end = txn.prefix_range(prefix)
        header = run(client, newest(start, revision))
        self.revision = revision or header.revision
        self.written = 0
        self.left_out = 0
        """The number of keys that have been left out so far because they have a lease."""
        self._stream = Stream(start, end, self.revision)
        self._page: Iterable[pb.KeyValue] | None = run(client, self._stream.page())

    def parts(self, format: str) -> Iterator[bytes]:
        """The text of the file, piece by piece.

        After an error, the pieces so far lack the format's end, so they cannot be imported.
        """
        return (part.encode() for part in FORMATS[format](self._pairs()))

    def _pairs(self) -> Iterator[tuple[bytes, bytes]]:
        while self._page is not None:
            for kv in self._page:
                if kv.lease and not self._with_leases:
                    self.left_out += 1
                else:
                    self.written += 1
                    yield kv.key[len(self._removed) :], kv.value
            self._page = run(self._client, self._stream.page())
