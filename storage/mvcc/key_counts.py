"""Counts the current keys in a range without visiting each of them.

    bounds   ""       "k/00256"    "k/00557"     ...       the keys are partitioned into leaves
    sizes    256        301          497                   the number of keys in each leaf

A count sums the leaves inside the range with a Fenwick tree, in O(log n), and scans the two leaves at its ends. Each
commit updates the sizes for the keys that it creates and deletes. Large leaves are split, and small neighbours are
merged.

A million keys need half a megabyte of memory. A checkpoint, which is one row of the store, holds the leaves as
of a revision. At startup the leaves are loaded from it, and later changes are replayed from the history.

Why a crash is harmless: a checkpoint is written after the revision that it describes, and the engine loses only its
newest batches. Any checkpoint that is found therefore describes a past revision of this store correctly, however old it
is. It is ignored if the history since then is compacted or very long. In that case, and after a range tombstone (a mass
deletion that is stored as one change), the keys are recounted, a few thousand per step. For a range that the recount
has not reached, `count` returns None and the caller scans the keys. Pure.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Final

from storage import protobuf, row_keys, store_state
from storage.engine.base import Engine, is_step_full

LEAF_MAX = 512
"""The most keys in a leaf. A larger leaf is halved by scanning its keys, so creating a key costs two scanned keys on
average. A range read with a limit scans about one leaf to compute its `count`."""
LARGE_LEAVES: Final = 16
STEP_KEYS = 2000
"""The number of keys that one step of `extend` counts, which takes 2 ms."""
REPLAY_MAX = 500_000
"""The maximum number of changes that are replayed at startup."""
REPLAY_STEPS = 16
"""The limit on the total key size of the changes replayed at startup, as a multiple of
storage.engine.base.STEP_BYTES."""
_HEAD = struct.Struct("<QI")
"""The head of a checkpoint: revision and number of leaves. The sizes, the bounds' lengths and the bounds follow."""


class FenwickTree:
    """Prefix sums of a list of numbers. Node i holds the sum of the elements from index i & (i + 1) to i."""

    def __init__(self) -> None:
        self._nodes: list[int] = []

    def sum_before(self, index: int) -> int:
        total = 0
        while index:
            total += self._nodes[index - 1]
            index &= index - 1
        return total

    def add(self, index: int, amount: int) -> None:
        while index < len(self._nodes):
            self._nodes[index] += amount
            index |= index + 1

    def rebuild(self, numbers: list[int], first: int) -> None:
        """Rebuild the nodes from index `first` on, in time proportional to their number."""
        nodes = self._nodes
        del nodes[first:]
        for index in range(first, len(numbers)):
            total = numbers[index]
            bit = 1
            while index & bit:
                total += nodes[index - bit]
                bit *= 2
            nodes.append(total)


class KeyCounts:
    """The number of current keys in each leaf, from which ranges are counted. A leaf with more than `leaf_max` keys is
    split. For `leaf_max` and `step_keys`, 0 selects the module's default."""

    def __init__(self, engine: Engine, leaf_max: int = 0, step_keys: int = 0) -> None:
        self._engine = engine
        self._leaf_max = leaf_max or LEAF_MAX
        self._step_keys = step_keys or STEP_KEYS
        self._bounds: list[bytes] = []
        self._sizes: list[int] = []
        self._sums = FenwickTree()
        self._reached: bytes | None = b""  # all keys below it are counted; None: all keys

    @property
    def complete(self) -> bool:
        return self._reached is None

    @property
    def total(self) -> int:
        """The number of all keys, once `complete`."""
        return self._sums.sum_before(len(self._sizes))

    def count(self, start: bytes, end: bytes | None) -> int | None:
        """The number of keys in [start, end), or None if they are not counted yet. An `end` of None means unbounded."""
        if self._reached is not None and (end is None or end > self._reached):
            return None
        if end is not None and start >= end:
            return 0
        bounds = self._bounds
        sizes = self._sizes
        first = bisect_right(bounds, start) - 1
        last = len(bounds) if end is None else bisect_left(bounds, end)  # the first leaf after the range
        if last - first == 1:
            return self._scanned(start, end)
        # The leaves at the two ends can lie partly outside the range, and are then scanned.
        head = sizes[first] if start == bounds[first] else self._scanned(start, bounds[first + 1])
        tail = sizes[last - 1] if end is None else self._scanned(bounds[last - 1], end)
        return head + self._sums.sum_before(last - 1) - self._sums.sum_before(first + 1) + tail

    def estimate(self, start: bytes, end: bytes | None) -> int:
        """A lower bound on the number of keys in [start, end): those of the leaves that lie entirely inside it. Nothing
        is read from the engine."""
        first = bisect_left(self._bounds, start)
        last = len(self._bounds) if end is None else bisect_right(self._bounds, end) - 1
        return self._sums.sum_before(last) - self._sums.sum_before(first) if first < last else 0

    def tail_start(self, start: bytes, end: bytes | None, count: int) -> bytes:
        """A key from which a scan finds the last `count` keys of [start, end) without reading the whole range: [key,
        end) has more than `count` keys. It is the beginning of a leaf, or `start` if no leaf inside the range
        qualifies. Nothing is read from the engine."""
        leaf = len(self._bounds) if end is None else bisect_right(self._bounds, end) - 1
        while count >= 0 and leaf > 0 and self._bounds[leaf - 1] > start:
            leaf -= 1
            count -= self._sizes[leaf]
        return start if count >= 0 else self._bounds[leaf]

    def totals(self) -> list[tuple[bytes | None, int]]:
        """For each leaf, its end (None: no end) and the number of keys below that end."""
        ends = [*self._bounds[1:], self._reached]
        return [(ends[leaf], self._sums.sum_before(leaf) + size) for leaf, size in enumerate(self._sizes)]

    def is_large(self, start: bytes, end: bytes | None) -> bool:
        """Whether [start, end) is known to hold at least a few thousand keys."""
        last = len(self._bounds) if end is None else bisect_left(self._bounds, end)
        return last - bisect_right(self._bounds, start) >= LARGE_LEAVES

    def update(self, created: list[bytes], deleted: list[bytes]) -> None:
        """Account for the keys that a commit created and deleted. A key is listed once for
        each creation or deletion."""
        bounds = self._bounds
        sizes = self._sizes
        reached = self._reached
        if reached is not None:
            # A recount is running, and will find the keys from `reached` on by itself.
            created = [key for key in created if key < reached]
            deleted = [key for key in deleted if key < reached]
        large = set()
        small = set()
        for key in created:
            leaf = bisect_right(bounds, key) - 1
            sizes[leaf] += 1
            self._sums.add(leaf, 1)
            if sizes[leaf] > self._leaf_max:
                large.add(leaf)
        for key in deleted:
            leaf = bisect_right(bounds, key) - 1
            sizes[leaf] -= 1
            self._sums.add(leaf, -1)
            if sizes[leaf] < self._leaf_max // 8:
                small.add(leaf)
        if large or small:
            self._resize(large | small)

    def _resize(self, leaves: set[int]) -> None:
        """Split each of these leaves that is too large. Merge any other into its predecessor if the two together are at
        most half full."""
        bounds = self._bounds
        sizes = self._sizes
        first = len(sizes)
        for leaf in sorted(leaves, reverse=True):  # backwards, so that the remaining indexes stay valid
            if sizes[leaf] > self._leaf_max:
                self._split(leaf)
                first = leaf
            elif leaf and sizes[leaf - 1] + sizes[leaf] <= self._leaf_max // 2:
                sizes[leaf - 1] += sizes[leaf]
                del bounds[leaf], sizes[leaf]
                first = leaf - 1
        self._sums.rebuild(sizes, first)

    def extend(self) -> None:
        """Continue the recount by one step, as of the last commit."""
        if self._reached is None:
            return
        rows = self._engine.scan_keys(b"k" + self._reached, row_keys.LATEST_END)
        self._append(islice(rows, self._step_keys))
        following = next(rows, None)
        self._reached = None if following is None else following[1:]

    def checkpoint(self, revision: int) -> bytes | None:
        """The value of the KEY_COUNTS row for the last commit, whose revision is `revision`. Returns None if the
        recount is incomplete, or if there are so few keys that one step can recount them."""
        count = len(self._sizes)
        if not self.complete or self._sums.sum_before(count) <= self._step_keys:
            return None
        numbers = struct.pack(f"<{2 * count}I", *self._sizes, *[len(bound) for bound in self._bounds])
        return b"".join([_HEAD.pack(revision, count), numbers, *self._bounds])

    def restore(self, state: store_state.State) -> None:
        """Load the leaves from the store's checkpoint, and replay the creations and deletions since then. Does nothing
        if there is no checkpoint, or if the history since then is compacted, too long or has a range tombstone."""
        row = self._engine.get(row_keys.KEY_COUNTS)
        if row is None:
            return
        revision, count = _HEAD.unpack_from(row)
        if revision < state.compacted or state.revision - revision > REPLAY_MAX:
            return
        created: list[bytes] = []
        deleted: list[bytes] = []
        since = self._engine.scan(row_keys.revision_key(revision + 1, 0), row_keys.revision_key(state.revision + 1, 0))
        size = 0
        for number, (_, event) in enumerate(since):
            if is_step_full(number, REPLAY_MAX, size // REPLAY_STEPS) or protobuf.is_range_tombstone(event):
                return
            if protobuf.is_deletion(event):
                deleted.append(protobuf.event_key(event))
                size += len(deleted[-1])
            elif protobuf.parse_event(event).kv.version == 1:
                created.append(protobuf.event_key(event))
                size += len(created[-1])
        numbers = struct.unpack_from(f"<{2 * count}I", row, _HEAD.size)
        at = _HEAD.size + 8 * count
        self._bounds = []
        self._sizes = list(numbers[:count])
        self._reached = None
        for length in numbers[count:]:
            self._bounds.append(row[at : at + length])
            at += length
        self._sums.rebuild(self._sizes, 0)
        self.update(created, deleted)

    def reset(self) -> None:
        """Discard all counts and start a recount."""
        self._bounds = []
        self._sizes = []
        self._reached = b""

    def _append(self, rows: Iterator[bytes]) -> None:
        """Add leaves for the keys of these rows (engine keys: `k` and the user key), which follow all keys counted so
        far."""
        first = len(self._sizes)
        bounds, sizes = self._leaves(rows)
        # The first leaf always begins at b"", so that every key belongs to a leaf.
        self._bounds += bounds if first or not bounds else [b"", *bounds[1:]]
        self._sizes += sizes
        if not self._bounds:
            self._bounds = [b""]
            self._sizes = [0]
        self._sums.rebuild(self._sizes, first)

    def _scanned(self, start: bytes, end: bytes | None) -> int:
        rows = self._engine.scan_keys(b"k" + start, row_keys.LATEST_END if end is None else b"k" + end)
        return sum(1 for _ in rows)

    def _split(self, leaf: int) -> None:
        following = leaf + 1
        end = self._bounds[following] if following < len(self._bounds) else self._reached
        rows = self._engine.scan_keys(b"k" + self._bounds[leaf], row_keys.LATEST_END if end is None else b"k" + end)
        bounds, sizes = self._leaves(rows)
        self._bounds[leaf:following] = [self._bounds[leaf], *bounds[1:]]
        self._sizes[leaf:following] = sizes

    def _leaves(self, rows: Iterator[bytes]) -> tuple[list[bytes], list[int]]:
        """Divide these rows (engine keys: `k` and the user key) into half-full leaves, and return each leaf's first key
        and size. Other keys are not retained, because they can be long."""
        bounds = []
        count = 0
        piece = (self._leaf_max + 2) // 2
        for row in rows:
            if count % piece == 0:
                bounds.append(row[1:])
            count += 1
        return bounds, [min(piece, count - at) for at in range(0, count, piece)]
