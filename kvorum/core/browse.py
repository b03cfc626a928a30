"""The logic of history(), ls() and du(), which read their results in pages.

Each `*_pages` function returns a Plan: a generator that yields requests, receives their responses or errors, and yields
pages in between. kvorum.sync.browse and kvorum.aio.browse execute it. Any member can serve any page. Pure.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Generator, Iterable
from typing import Any, NamedTuple, TypeVar

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum.core import changes
from kvorum.core.api import Request
from kvorum.txn import Key, to_bytes
from kvorum.wire import Method

__all__ = ["DiskUsage", "History", "Usage", "Version"]

T = TypeVar("T")
Plan = Generator[Request[Any] | T, Any]

VERSIONS = 100
"""The default limit on the versions that history() returns."""
CHILDREN = 1000
"""The default limit on the children that du() returns."""
LARGEST = 10
"""The default number of largest keys that du() returns."""
LARGEST_MAX = 1000


class Version(NamedTuple):
    """A put or a deletion of a key. For a deletion, `value` is None and the numbers after it are 0."""

    revision: int
    time: float | None
    """The approximate time of the change, in seconds since the epoch. None if the cluster does not know it."""
    value: bytes | None
    version: int
    create_revision: int
    lease_id: int


class History(NamedTuple):
    """The result of Client.history(): the versions of one key."""

    versions: list[Version]
    """The versions of the key, newest first."""
    more: bool
    """Whether the limit has cut off older versions."""
    compact_revision: int
    """The revision of the last compaction, or 0 if the store was never compacted. Versions that were replaced or
    deleted by this revision are gone."""


class Usage(NamedTuple):
    """The space of a key, or of a folder's keys, as the quota counts it."""

    name: bytes
    keys: int = 0
    """The number of keys. Deleted keys are not counted, but their `history_bytes` are."""
    live_bytes: int = 0
    history_bytes: int = 0

    @property
    def total_bytes(self) -> int:
        """The sum of `live_bytes` and `history_bytes`."""
        return self.live_bytes + self.history_bytes


class DiskUsage(NamedTuple):
    """The result of Client.du(): the space that the keys under a prefix occupy."""

    total: Usage
    children: list[Usage]
    """The keys and folders directly under the prefix, largest first."""
    omitted: int
    """The number of smaller children beyond the limit. `total` includes them."""
    largest: list[Usage]
    """The largest single keys at any depth, largest first."""
    partial: bool
    """Whether the user may read only some keys with this prefix. Then only those are counted."""
    size_in_use: int
    """The member's `db_size_in_use` if all keys were counted, otherwise 0."""
    other_bytes: int
    """The part of `size_in_use` that belongs to no key: leases, and the records of mass deletions."""


def history_pages(key: Key, revision: int, limit: int, timeout: float | None) -> Plan[History]:
    """Page through the versions of a key, newest first. Each page takes a second request, for their times."""
    if limit < 0 or revision < 0:
        raise ValueError("limit and revision cannot be negative")
    request = pb.KeyHistoryRequest(key=to_bytes(key), revision=revision, limit=limit)
    while True:
        read = pb.KeyHistoryResponse.FromString
        page = yield Request(Method.KEY_HISTORY, request.SerializeToString(), read, True, timeout)
        events = page.events[: request.limit or None]
        times = (
            (yield changes.revision_times([event.kv.mod_revision for event in events], timeout=timeout))
            if events
            else []
        )
        more = bool(page.next_revision) or len(events) < len(page.events)
        yield History(list(map(version_of, events, times, strict=True)), more, page.compact_revision)
        # `request.limit` is the number of versions that are still wanted, or 0 for all.
        if not more or len(events) == request.limit:
            return
        request.revision = page.next_revision
        if limit:
            request.limit -= len(events)


def version_of(event: pb.Event, time: float | None, value_bytes: int | None = None) -> Version:
    """The version that an event has written, with its value cut to `value_bytes`."""
    kv = event.kv
    value = None if event.type == pb.Event.DELETE else kv.value[:value_bytes]
    return Version(kv.mod_revision, time, value, kv.version, kv.create_revision, kv.lease)


def joined(pages: list[History]) -> History:
    return pages[-1]._replace(versions=[version for page in pages for version in page.versions])


def list_pages(prefix: Key, separator: Key, timeout: float | None) -> Plan[pb.ListResponse]:
    request = pb.ListRequest(prefix=to_bytes(prefix), separator=_separator(separator))
    return _level(Method.LIST, request, pb.ListResponse.FromString, lambda page: bool(page.names), timeout)


def usage_pages(prefix: Key, separator: Key, largest: int, timeout: float | None) -> Plan[pb.UsageResponse]:
    if not 0 <= largest <= LARGEST_MAX:
        raise ValueError(f"largest is a number from 0 to {LARGEST_MAX}, not {largest}")
    request = pb.UsageRequest(prefix=to_bytes(prefix), separator=_separator(separator), largest=largest)
    return _level(Method.USAGE, request, pb.UsageResponse.FromString, lambda page: bool(page.children), timeout)


def _separator(separator: Key) -> bytes:
    if not separator:
        raise ValueError("the separator cannot be empty")
    return to_bytes(separator)


def _level[Page: (pb.ListResponse, pb.UsageResponse)](
    method: Method,
    request: pb.ListRequest | pb.UsageRequest,
    read: Callable[[bytes], Page],
    has_names: Callable[[Page], bool],
    timeout: float | None,
) -> Plan[Page]:
    """Page through one level of the key hierarchy, for ls() or du().

    A prefix without the trailing separator, such as "a", first selects the key "a" and the folder "a/". If neither
    exists, or the user may not read them, it selects all names that begin with "a".
    """
    # `folder` requests the first selection. Clearing it below starts again with the second.
    request.folder = bool(request.prefix) and not request.prefix.endswith(request.separator)
    found = False
    while True:
        try:
            page = yield Request(method, request.SerializeToString(), read, True, timeout)
        except errors.PermissionDenied:
            if found or not request.folder:
                raise
            request.folder = False
            request.cursor = b""
            continue
        yield page
        found = found or has_names(page)
        request.cursor = page.cursor
        if not page.cursor:
            if found or not request.folder:
                return
            request.folder = False


class _Ranking:
    """Keeps the `limit` largest of the Usage entries that add() gets in key order.

    Consecutive entries with the same name, as of a folder that spans two pages, count as one. `on_complete` is called
    with each entry once its sum is final.
    """

    def __init__(self, limit: int, on_complete: Callable[[Usage], object] | None) -> None:
        self._limit = limit
        self._on_complete = on_complete
        self._heap: list[tuple[int, int, Usage]] = []
        self._last: Usage | None = None
        self.count = 0

    def add(self, entries: Iterable[pb.KeyUsage]) -> None:
        for entry in entries:
            usage = Usage(entry.name, entry.keys, entry.live_bytes, entry.history_bytes)
            if self._last is not None and self._last.name == usage.name:
                usage = added(self._last, usage)
            else:
                self._complete()
            self._last = usage

    def finish(self) -> list[Usage]:
        self._complete()
        return [usage for _, _, usage in sorted(self._heap, reverse=True)]

    def _complete(self) -> None:
        """Rank the Usage that was being added up, and pass it to `on_complete`."""
        last = self._last
        self._last = None
        if last is None:
            return
        self.count += 1
        if self._on_complete is not None:
            self._on_complete(last)
        # A full heap drops its smallest entry. Of two with the same size, the earlier one ranks higher.
        push = heapq.heappush if len(self._heap) < self._limit else heapq.heappushpop
        push(self._heap, (last.total_bytes, -self.count, last))


def added(usage: Usage, other: Usage) -> Usage:
    keys = usage.keys + other.keys
    live = usage.live_bytes + other.live_bytes
    return Usage(usage.name, keys, live, usage.history_bytes + other.history_bytes)


class UsageTotals:
    """Adds up the pages of `usage_pages`, in memory that does not depend on their number.

    For the arguments, see Client.du().
    """

    def __init__(
        self,
        prefix: Key,
        limit: int,
        largest: int,
        on_child: Callable[[Usage], object] | None,
        progress: Callable[[int, int], object] | None,
    ) -> None:
        if limit < 0:
            raise ValueError("limit cannot be negative")
        self._children = _Ranking(limit, on_child)
        self._largest = _Ranking(largest, None)
        self._progress = progress
        self._total = Usage(to_bytes(prefix))
        self._expected = 0
        self._page = pb.UsageResponse()

    def add(self, page: pb.UsageResponse) -> None:
        self._page = page
        self._children.add(page.children)
        self._largest.add(page.largest)
        name, keys, live, history = self._total
        for child in page.children:
            keys = keys + child.keys
            live = live + child.live_bytes
            history = history + child.history_bytes
        self._total = Usage(name, keys, live, history)
        self._expected = page.expected_keys or self._expected  # only the first page has this estimate
        if self._progress is not None:
            self._progress(keys, max(keys, self._expected) if self._expected else 0)

    def finish(self) -> DiskUsage:
        children = self._children.finish()
        page = self._page
        omitted = self._children.count - len(children)
        largest = self._largest.finish()
        return DiskUsage(self._total, children, omitted, largest, page.partial, page.size_in_use, page.other_bytes)
