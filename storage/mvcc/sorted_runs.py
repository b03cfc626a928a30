"""Selects the first items of a sort in small steps: short runs are sorted as they fill, and merged on demand. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final

RUN_ITEMS = 1000
RUN_BYTES = 1 << 20
_PAIR_BYTES: Final = 128
_RANK: Final = itemgetter(0)

_Pair = tuple[Any, bytes]


def _size(pair: _Pair) -> int:
    rank, item = pair
    return _PAIR_BYTES + len(item) + (len(rank) if isinstance(rank, bytes) else 0)


class SortedRuns:
    """Collects items, and returns the `limit` items with the lowest sort keys (*ranks*) or, with `backwards`, the
    highest. Ties stay in the order in which they were added."""

    def __init__(self, limit: int, backwards: bool) -> None:
        self._limit = min(limit, 1 << 62)
        self._backwards = backwards
        self._runs: list[list[_Pair]] = []
        self._open: list[_Pair] = []
        self._open_bytes = 0
        self._count = 0

    def add(self, rank: Any, item: bytes) -> int:
        """Add an item with its sort key. Returns the change in memory use, in bytes."""
        pair = (rank, item)
        size = _size(pair)
        self._open.append(pair)
        self._open_bytes += size
        return size - self._close_run() if len(self._open) >= RUN_ITEMS or self._open_bytes >= RUN_BYTES else size

    def _close_run(self) -> int:
        """Sort the open run, and keep its first `limit` items. Returns the bytes freed."""
        run = sorted(self._open, key=_RANK, reverse=self._backwards)
        self._runs.append(run[: self._limit])
        self._count += len(self._runs[-1])
        self._open = []
        self._open_bytes = 0
        return sum([_size(pair) for pair in run[self._limit :]])

    @property
    def is_worth_pruning(self) -> bool:
        return self._count // 2 >= self._limit

    def prune(self) -> Iterator[int]:
        """Merge the runs into one of `limit` items. Each step handles one item, and yields the bytes that it frees."""
        run: list[_Pair] = []
        for pair in self._merged():
            if len(run) < self._limit:
                run.append(pair)
                yield 0
            else:
                yield _size(pair)
        self._runs = [run]
        self._count = len(run)

    def items(self) -> Iterator[bytes]:
        self._close_run()
        for pair in islice(self._merged(), self._limit):
            yield pair[1]

    def _merged(self) -> Iterator[_Pair]:
        return iter(merge(*self._runs, key=_RANK, reverse=self._backwards))
