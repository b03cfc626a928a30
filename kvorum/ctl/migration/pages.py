"""Reads two stores side by side, in order and in pieces, to copy or to compare them.

    source   a  b  c  d  e | f ...
    target   a     c  d  e |   g ...

A *page* is the response of one store to a range read with a limit. A *piece* combines a page of each store, and ends
where the earlier of the two ends. So it has all keys of both stores between its bounds. Pure.
"""

from __future__ import annotations

from typing import NamedTuple

from kvorum import etcd_pb2 as pb
from kvorum.ctl.migration.stores import Store
from kvorum.wire import Method

KEY = b"kvorum/migration/"
"""The prefix of the keys that store migration state. They are neither copied nor compared."""
KEYS_FIRST = 500
"""The number of keys in the first page."""
KEYS_MAX = 10_000
"""The most keys in a page. etcd also counts all keys after a page, so many small pages are slow."""
BYTES_MAX = 4 << 20
"""The size in bytes that a page should not exceed. A request can limit only the number of keys, so that limit is
estimated from the average size in the previous page."""

Keys = dict[bytes, pb.KeyValue]


class Piece(NamedTuple):
    """The keys of both stores in one range that ends before `next`. `next` is None for the last piece."""

    source: Keys
    target: Keys
    next: bytes | None
    left: int
    """How many keys the source has from the beginning of this piece on."""


class Pages:
    """Reads the keys below `end` from both stores, a piece at a time."""

    def __init__(self, source: Store, target: Store, end: bytes) -> None:
        self._source = source
        self._target = target
        self._end = end
        self._limit = KEYS_FIRST

    def read(self, start: bytes, source_revision: int, target_revision: int = 0) -> Piece:
        """The piece that begins with `start`, as of these revisions (0: the newest).

        Raises:
          Compacted: a revision is too old.
        """
        source_page = self._page(self._source, start, source_revision)
        target_page = self._page(self._target, start, target_revision)
        # Adapt the next page's limit: aim for BYTES_MAX at this page's average size, and grow at most fourfold.
        size = sum(len(kv.key) + len(kv.value) for kv in source_page.kvs) // max(len(source_page.kvs), 1)
        self._limit = max(1, min(KEYS_MAX, 4 * self._limit, BYTES_MAX // max(size, 1)))
        ends = [page.kvs[-1].key + b"\0" for page in (source_page, target_page) if page.more]
        stop = min(ends, default=None)
        return Piece(_until(source_page, stop), _until(target_page, stop), stop, source_page.count)

    def _page(self, store: Store, start: bytes, revision: int) -> pb.RangeResponse:
        request = pb.RangeRequest(key=start, range_end=self._end, revision=revision, limit=self._limit)
        answer: pb.RangeResponse = store.call(Method.RANGE, request)
        return answer


def _until(page: pb.RangeResponse, stop: bytes | None) -> Keys:
    return {kv.key: kv for kv in page.kvs if (stop is None or kv.key < stop) and not kv.key.startswith(KEY)}


def same(one: pb.KeyValue | None, other: pb.KeyValue | None) -> bool:
    """Whether value and lease are equal. Revisions and versions are each cluster's own."""
    if one is None or other is None:
        return one is other
    return one.value == other.value and one.lease == other.lease
