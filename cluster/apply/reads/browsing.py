"""Serves KeyHistory, List and Usage, the paged reads for browsing the store (storage.mvcc.pages).

List and Usage read only the ranges that the user may read. So their names, sums and cursors do not depend on other
keys. Permissions are looked up again for each page.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from cluster.apply.calls.requests import parsed
from cluster.apply.proposer.callers import Caller
from kvorum import errors
from kvorum import etcd_pb2 as pb
from storage import row_keys
from storage.keyspace import Keyspace, Result, Scan
from storage.mvcc import key_history, listing, pages, usage
from storage.mvcc.pages import KeyRange
from storage.mvcc.reads import Steps
from storage.state.permissions import Ranges

_FIRST_KEY = b"\0"


class Browser:
    """Serves the pages of KeyHistory, List and Usage.

    `readable` returns the ranges that a caller may read, or None for all (cluster/apply/auth/guard.py).
    """

    def __init__(self, keyspace: Keyspace, readable: Callable[[Caller], Ranges | None]) -> None:
        self._keyspace = keyspace
        self._readable = readable

    def key_history(self, caller: Caller, payload: bytes) -> Result | Scan:
        store = self._keyspace
        request = parsed(pb.KeyHistoryRequest, payload)
        readable = self._readable(caller)
        if not request.key:
            raise errors.EmptyKey
        if readable is not None and not readable.has(request.key):
            raise errors.PermissionDenied
        if request.revision > store.revision:
            raise errors.FutureRevision
        revision = request.revision if request.revision > 0 else store.revision
        page = key_history.page(store.engine, store.tombstones, request.key, revision, store.compacted, request.limit)
        return store.read_in_slices(_respond(page.SerializeToString()))

    def list_names(self, caller: Caller, payload: bytes) -> Result | Scan:
        store = self._keyspace
        request = parsed(pb.ListRequest, payload)
        separator = request.separator or b"/"
        ranges, depth, partial = self._select(caller, request.prefix, separator, request.folder)
        ranges = pages.clipped(ranges, request.cursor, None)
        page = listing.page(store.engine, store.tombstones.ending, ranges, depth, separator)
        page.partial = partial
        return store.read_in_slices(_respond(page.SerializeToString()))

    def usage(self, caller: Caller, payload: bytes) -> Result | Scan:
        store = self._keyspace
        request = parsed(pb.UsageRequest, payload)
        if 0 < len(request.cursor) <= row_keys.POSITION_SIZE:  # too short to be a cursor of an earlier page
            raise errors.Malformed
        separator = request.separator or b"/"
        ranges, depth, partial = self._select(caller, request.prefix, separator, request.folder)
        page = usage.page(store.engine, store.tombstones, ranges, depth, separator, request.cursor, request.largest)
        page.partial = partial
        # The request covers all keys, so add the store's total size, and the part of it that belongs to no key.
        if not (partial or request.prefix or request.folder):
            page.size_in_use = store.size_bytes
            page.other_bytes = store.size_bytes - store.state.size + row_keys.CHANGE_BYTES * len(store.tombstones.all)
        # The first of several pages gets an estimate of the number of keys, unless the keys of ended leases are still
        # being deleted.
        if page.cursor and not request.cursor and not store.tombstones.ending:
            page.expected_keys = store.key_counts.estimate(*ranges[-1])
        return store.read_in_slices(_respond(page.SerializeToString()))

    def _select(
        self, caller: Caller, prefix: bytes, separator: bytes, folder: bool
    ) -> tuple[Sequence[KeyRange], int, bool]:
        """Find the key ranges for a List or Usage. Raises PermissionDenied if the user may read none of them.

        The listed keys begin with `prefix`, followed by `separator` if `folder` is set. A folder also includes the key
        `prefix` itself. Returns the readable ranges, the length of that common beginning, and whether some keys with it
        are unreadable.
        """
        parent = prefix + separator if folder else prefix
        start, end = parent or _FIRST_KEY, pages.upper_bound(parent)
        wanted: list[KeyRange] = [(prefix, prefix + b"\0"), (start, end)] if folder and prefix else [(start, end)]
        readable = self._readable(caller)
        if readable is None:
            return wanted, len(parent), False
        ranges = [part for low, high in wanted for part in pages.clipped(readable.pairs, low, high)]
        if not ranges:
            raise errors.PermissionDenied
        return ranges, len(parent), not readable.cover(start, end)


def _respond(body: bytes) -> Steps[bytes]:
    """Wrap a finished response as a sliced read that pauses once, and then returns `body`.

    The client's other reads wait during that pause, so a batch of many pages is spread over many turns.
    """
    yield
    return body
