"""An index of ranges: finds the watchers of a key without looking at the others.

    single keys                      a dict
    prefixes                         a dict for each length of prefix that occurs
    from a key on, without an end    the sorted starts: all up to the key match
    any other range                  an interval tree by (start, end); each node stores the greatest end below it

An `Interval` is a range with all values (watchers) that were added for it, so a search costs the same however many
watchers have the same range.

The tree is balanced without rotations (a scapegoat tree): when one side of a node holds more than BALANCE of it, the
subtree is rebuilt. An interval without values stays in the tree until such intervals are the majority; then the
whole tree is rebuilt without them. Adding and removing therefore take O(log n), amortised, and a search O(log n) for
each interval found. The order of the results depends only on the sequence of calls. Pure.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Iterator

from storage.mvcc.pages import upper_bound

BALANCE = 0.7
EMPTY_MAX = 64
"""The number of intervals without values up to which the tree is not rebuilt to remove them."""


class Interval[T]:
    """A range [key, end) and the values added for it, in the order in which they were added."""

    __slots__ = ("end", "key", "values")

    def __init__(self, key: bytes, end: bytes | None) -> None:
        self.key, self.end = key, end
        self.values: dict[T, None] = {}


class _Node[T]:
    __slots__ = ("end", "interval", "key", "left", "max_end", "right", "size")

    def __init__(self, interval: Interval[T]) -> None:
        assert interval.end is not None
        self.interval = interval
        self.key = interval.key
        self.end = interval.end
        self.left: _Node[T] | None = None
        self.right: _Node[T] | None = None
        self.update()

    def update(self) -> None:
        self.size = 1
        self.max_end = self.end
        for child in (self.left, self.right):
            if child is not None:
                self.size += child.size
                self.max_end = max(self.max_end, child.max_end)


class _IntervalTree[T]:
    """A search tree of the ranges that have both a start and an end."""

    def __init__(self) -> None:
        self._root: _Node[T] | None = None
        self.intervals: dict[tuple[bytes, bytes], Interval[T]] = {}
        self._empty = 0

    def get_or_add(self, key: bytes, end: bytes) -> Interval[T]:
        """The interval [key, end), added if there is none. The caller must add a value to it at once."""
        interval = self.intervals.get((key, end))
        if interval is None:
            interval = self.intervals[key, end] = Interval(key, end)
            self._insert(_Node(interval))
        elif not interval.values:
            self._empty -= 1
        return interval

    def note_empty(self) -> None:
        """Count an interval that has lost its last value. If there are too many, rebuild the tree without them."""
        self._empty += 1
        if self._empty > EMPTY_MAX and self._empty * 2 > len(self.intervals):
            intervals = [node.interval for node in _in_order(self._root) if node.interval.values]
            self.intervals = {(interval.key, interval.end or b""): interval for interval in intervals}
            self._root = _balanced([_Node(interval) for interval in intervals])
            self._empty = 0

    def _insert(self, new: _Node[T]) -> None:
        path: list[_Node[T]] = []
        node = self._root
        while node is not None:
            path.append(node)
            node.size += 1
            node.max_end = max(node.max_end, new.end)
            node = node.left if (new.key, new.end) < (node.key, node.end) else node.right
        self._replace(path[-1] if path else None, None, new)
        for at, node in enumerate(path):  # from the root: the largest subtree that is out of balance
            if max(child.size if child else 0 for child in (node.left, node.right)) > BALANCE * node.size + 1:
                self._replace(path[at - 1] if at else None, node, _balanced(list(_in_order(node))))
                break

    def _replace(self, parent: _Node[T] | None, old: _Node[T] | None, new: _Node[T] | None) -> None:
        """Put `new` where `old` was below `parent`. If `old` is None, attach `new` as a leaf."""
        if parent is None:
            self._root = new
        elif old is not None:
            if parent.left is old:
                parent.left = new
            else:
                parent.right = new
        elif new is not None:
            if (new.key, new.end) < (parent.key, parent.end):
                parent.left = new
            else:
                parent.right = new

    def containing(self, key: bytes) -> Iterator[Interval[T]]:
        stack = [self._root]
        while stack:
            node = stack.pop()
            if node is None or node.max_end <= key:
                continue
            stack.append(node.left)
            if node.key <= key:
                stack.append(node.right)
                if key < node.end and node.interval.values:
                    yield node.interval


def _in_order[T](root: _Node[T] | None) -> Iterator[_Node[T]]:
    stack: list[_Node[T]] = []
    node = root
    while stack or node is not None:
        while node is not None:
            stack.append(node)
            node = node.left
        visited = stack.pop()
        node = visited.right
        yield visited


def _balanced[T](nodes: list[_Node[T]]) -> _Node[T] | None:
    """A balanced tree of these nodes, which are sorted."""

    def of(low: int, high: int) -> _Node[T] | None:
        if low == high:
            return None
        middle = (low + high) // 2
        node = nodes[middle]
        node.left, node.right = of(low, middle), of(middle + 1, high)
        node.update()
        return node

    return of(0, len(nodes))


class RangeIndex[T]:
    """An index of values by range [key, end). An `end` of None means the key alone, and b"" all keys from `key` on."""

    def __init__(self) -> None:
        self._single: dict[bytes, Interval[T]] = {}
        self._prefix: dict[int, dict[bytes, Interval[T]]] = {}  # by the prefix's length
        self._from: dict[bytes, Interval[T]] = {}
        self._starts: list[bytes] = []  # of _from, sorted
        self._tree: _IntervalTree[T] = _IntervalTree()

    def add(self, key: bytes, end: bytes | None, value: T) -> None:
        if end is None:
            interval = self._single.setdefault(key, Interval(key, end))
        elif not end:
            if key not in self._from:
                insort(self._starts, key)
            interval = self._from.setdefault(key, Interval(key, end))
        elif end == upper_bound(key):
            interval = self._prefix.setdefault(len(key), {}).setdefault(key, Interval(key, end))
        else:
            interval = self._tree.get_or_add(key, end)
        interval.values[value] = None

    def remove(self, key: bytes, end: bytes | None, value: T) -> None:
        """Remove a value from its range. Raises KeyError if the value was not added for this range."""
        if end is None:
            if _discard(self._single[key], value):
                del self._single[key]
        elif not end:
            if _discard(self._from[key], value):
                del self._from[key]
                del self._starts[bisect_right(self._starts, key) - 1]
        elif end == upper_bound(key):
            by_prefix = self._prefix[len(key)]
            if _discard(by_prefix[key], value):
                del by_prefix[key]
                if not by_prefix:
                    del self._prefix[len(key)]
        elif _discard(self._tree.intervals[key, end], value):
            self._tree.note_empty()

    def all(self) -> Iterator[Interval[T]]:
        """Every interval, each once."""
        yield from self._single.values()
        for by_prefix in self._prefix.values():
            yield from by_prefix.values()
        yield from self._from.values()
        yield from self._tree.intervals.values()

    def containing(self, key: bytes) -> list[Interval[T]]:
        """The intervals that contain the key, each once."""
        intervals = []
        interval = self._single.get(key)
        if interval is not None:
            intervals.append(interval)
        for length, by_prefix in self._prefix.items():
            if length <= len(key):
                interval = by_prefix.get(key[:length])
                if interval is not None:
                    intervals.append(interval)
        if self._starts:
            intervals += [self._from[start] for start in self._starts[: bisect_right(self._starts, key)]]
        if self._tree.intervals:
            intervals += self._tree.containing(key)
        return intervals


def _discard[T](interval: Interval[T], value: T) -> bool:
    """Remove a value from the interval, and return whether it was the last one."""
    del interval.values[value]
    return not interval.values
