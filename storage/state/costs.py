"""Measures what the operations of a write will cost (storage.mvcc.limits), before any of them is executed.

Every operation is measured against the state before the request. Reads also count the request's earlier puts. The
result is therefore an upper bound, and a rejected request has changed nothing. No large value is read.

A response has the number of all keys in its range. In log entries below feature level 4 (RESULT_COSTS), a range
therefore examines all of them. From that level on, a key that is only *counted* costs little, whatever its value: all
keys of a count, and those after the limit of a range in key order. The number comes from the key counts if this member
has them, and otherwise from a scan. Pure.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice
from operator import itemgetter

from storage import key_values, row_keys
from storage.engine.base import Engine
from storage.mvcc import limits
from storage.mvcc.reads import NO_LIMIT
from storage.mvcc.selection import bounds_of, is_key_order
from storage.mvcc.states import State
from storage.proposal_format import RESULT_COSTS
from storage.requests.ops import Delete, Get, Put
from storage.state.changes import Changes


class Estimate:
    """Adds the operations of the current request to its Cost, in order. Raises the client's error when an enforced
    limit is exceeded."""

    __slots__ = ("_cost", "_deleted", "_has_deleted", "_store", "_written")

    def __init__(self, store: Changes) -> None:
        self._store = store
        self._cost = store.cost
        self._written: dict[bytes, int] = {}  # size of key and value, for the puts so far
        self._deleted: list[tuple[bytes, bytes | None]] = []  # the ranges deleted so far: disjoint, and in order
        self._has_deleted = False

    def put(self, request: Put) -> None:
        key = request.key
        size = self._examine(self._store.meta(key).size, request.prev_kv)
        if request.ignore_value:
            self._cost.copy(size)
            self._written[key] = size
        else:
            self._written[key] = len(key) + len(request.value)

    def delete(self, request: Delete) -> None:
        """Add the cost of a deletion.

        A range deletion without prev_kv is charged for its scan, and for the keys that it shares with the request's
        earlier range deletions: those are still stored, and each further deletion visits them again. Its other work is
        bounded anyway, because a large deletion is stored as a single change (storage.state.changes).
        """
        self._has_deleted = True
        if not request.range_end:
            self._examine(self._store.meta_to_delete(request.key).size, request.prev_kv)
        elif request.prev_kv:
            self._scan(self._store.latest, Get(request.key, request.range_end, b""))
        else:
            self._cost.examine(0, limits.SCAN_BYTES)
            for start, end in self._add_deleted(request.key, row_keys.exclusive_end(request.key, request.range_end)):
                counted = Get(start, end or b"\0", b"")
                counted.count_only = True
                self._scan(self._store.latest, counted)

    def _add_deleted(self, start: bytes, end: bytes | None) -> list[tuple[bytes, bytes | None]]:
        """Record a deleted range, and return its overlaps with the ranges recorded earlier."""
        if end is not None and end <= start:
            return []
        ranges = self._deleted
        low = high = bisect_left(ranges, start, key=itemgetter(0))
        if low and _is_before(start, ranges[low - 1][1]):
            low -= 1
        while high < len(ranges) and _is_before(ranges[high][0], end):
            high += 1
        # The earlier ranges that overlap the new one. `whole` is their union with it, and the result their overlap.
        common = ranges[low:high]
        whole = (start, end)
        if common:
            first, last = common[0][0], common[-1][1]
            ends_inside = end is not None and _is_before(end, last)
            whole = (min(start, first), last if ends_inside else end)
            common[0] = (max(start, first), common[0][1])
            common[-1] = (common[-1][0], end if ends_inside else last)
        ranges[low:high] = [whole]
        return common

    def range(self, request: Get) -> None:
        """Add the cost of a range read: the keys that it examines or only counts, and those that it returns. Its
        revision must be readable."""
        store = self._store
        key = request.key
        if request.is_plain:  # the latest KeyValue of one key, without options
            stored = store.meta(key).size
            written = self._written.get(key, 0)
            self._cost.examine(stored, limits.KEY_BYTES + written)
            self._cost.respond(written + stored)
            return
        state = store.latest
        if request.revision > 0:
            self._cost.examine(0, limits.SCAN_BYTES)
            state = store.past(request.revision)
        if not request.range_end:
            handle = state.find(key)
            kv = None if handle is None else state.load_one(handle, True)
            stored = 0 if kv is None else key_values.size_of(kv)
            written = self._written.get(key, 0)
            self._cost.examine(stored, limits.KEY_BYTES + written)
            if not request.count_only:
                self._cost.respond(written + (0 if kv is None else _response_size(kv, request)))
            return
        end = row_keys.exclusive_end(key, request.range_end)
        by_result = store.level >= RESULT_COSTS
        if request.revision > 0:  # a historical scan is also charged for changed keys; before level 4, per version
            for size in store.changed_keys(key, end) if by_result else store.versions(key, end):
                if not self._cost.examine(0, limits.KEY_BYTES + size):
                    break
        # After a deletion in this request, keys beyond the limit can move into the response, so all are examined.
        if by_result and (request.count_only or (returns_first_keys(request) and not self._has_deleted)):
            self._count(state, key, end)
            self._scan(state, request, 0 if request.count_only else request.limit)
        else:
            self._scan(state, request)

    def _count(self, state: State, start: bytes, end: bytes | None) -> None:
        """Add the cost of counting the keys in [start, end). One member may know their number from its index of key
        counts while another scans them, and a scan stops once the cost limit is exceeded. So the number is capped at
        that point in both cases: all members must find the same cost."""
        count = state.count(start, end)
        count_max = limits.EXAMINED_BYTES_MAX // limits.COUNTED_BYTES + 1
        if count is None:
            existing = (entry for entry in state.entries(start, end, brief=True) if entry is not None)
            count = sum(1 for _ in islice(existing, count_max))
        self._cost.examine(0, limits.COUNTED_BYTES * min(count, count_max))

    def _examine(self, size: int, returned: bool) -> int:
        """Charge for examining a KeyValue of `size` bytes, and for responding with it if `returned`. Returns `size`."""
        self._cost.examine(size)
        if returned:
            self._cost.respond(size)
        return size

    def _scan(self, state: State, request: Get, keys_max: int = NO_LIMIT) -> None:
        """Add the cost of scanning the range, or its first `keys_max` keys. With a limit, each returned key is assumed
        to be as large as the largest."""
        cost = self._cost
        limit = request.limit
        total = 0
        largest = 0
        counted = 0
        within = cost.examine(0, limits.SCAN_BYTES)
        for size, returned in self._sizes(state, request, keys_max):
            within = cost.examine(size)
            total = total + returned
            largest = max(largest, returned)
            # `bound` is the most that the response can hold so far. `counted` bytes of it are already charged.
            bound = min(total, limit * largest) if limit > 0 else total
            cost.respond(bound - counted)
            counted = bound
            if cost.response_lost or not within:
                break
        if not within:
            cost.response_lost = True

    def _sizes(self, state: State, request: Get, keys_max: int) -> Iterator[tuple[int, int]]:
        """Yield each key's stored size and its size in the response."""
        start, end = request.key, row_keys.exclusive_end(request.key, request.range_end)
        # The request's earlier puts are not in `state` yet, and count in addition to the stored keys.
        for key, size in self._written.items():
            if start <= key and (end is None or key < end):
                yield size, 0 if request.count_only else len(key) if request.keys_only else size
        if not keys_max:
            return
        bounds = bounds_of(request.message()) if request.filtered else None
        for entry in state.entries(start, end, brief=True):
            if entry is not None:
                kv = state.load_one(entry[1], True)
                hidden = request.count_only or (bounds is not None and not bounds.includes(kv))
                yield key_values.size_of(kv), 0 if hidden else _response_size(kv, request)
                keys_max -= 1
                if not keys_max:
                    return


def returns_first_keys(request: Get) -> bool:
    return request.limit > 0 and not request.filtered and is_key_order(request.sort_target, request.sort_order)


def newest_size(engine: Engine, key: bytes) -> int:
    """The size of the key's newest change, without reading its value."""
    newest = engine.first(row_keys.history_start(key), row_keys.history_end(key))
    return 0 if newest is None else row_keys.size_in_history(newest[1])


def _is_before(key: bytes, end: bytes | None) -> bool:
    return end is None or key < end


def _response_size(kv: bytes, request: Get) -> int:
    return len(key_values.without_value(kv)) if request.keys_only else key_values.size_of(kv)
