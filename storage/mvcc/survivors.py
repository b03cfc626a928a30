"""Lets a scan of `h` seek past the keys that range tombstones have deleted, and past those that come later.

    h   jobs/07 (run 3)   jobs/1c (run 1)   jobs/2e (run 2)   jobs/90 (run 1) ...    every key that the prefix has had
    r   ... tombstone of run 1 │ puts of run 2 │ tombstone of run 2 ...              the keys of one run are together

The example is a program that fills the prefix jobs/ in each run, and then deletes it with a *range tombstone*, a single
change. Table `h` has the changes by key, and `r` by revision (storage.row_keys).

A key in the range of a tombstone exists only if it was put after it. So the `r` rows from the tombstone to the state's
revision name all *survivors*, and without a tombstone before that revision, the `r` rows from the beginning do. These
rows also have the changes of all other keys, so which way is cheaper is not known in advance. The scan therefore
begins in `h`, and each key that it visits in vain earns it the *credit* to read a few `r` rows. Once it has read them
all, it seeks from survivor to survivor. It costs a small multiple of the cheaper way. A part of the range with an older
tombstone also needs earlier `r` rows, and must earn the credit for them itself.

The survivors only guide the scan: `h` decides what exists. Giving up is therefore always correct. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Final

from storage import protobuf, row_keys
from storage.engine.base import Engine
from storage.engine.rocks_errors import StoreDamaged
from storage.mvcc.range_tombstones import NO_TOMBSTONE, Coverage, RangeTombstones
from storage.sizes.memory import SIZES

ROWS_PER_MISS = 2
ROW_BYTES: Final = 256
"""The number of bytes that cost as much to read as one row."""
_KEY_BYTES: Final = 80


class Survivors:
    """Tells one scan of the `h` rows in [low, high) which keys it can skip. The scan reads the keyspace as it was after
    the change with the `r` key `last`. `before` is the index of the range tombstones up to that change."""

    def __init__(
        self, engine: Engine, tombstones: RangeTombstones, before: Coverage, low: bytes, high: bytes, last: bytes
    ) -> None:
        self._engine = engine
        self._tombstones = tombstones
        self._before = before
        self._position = low
        self._high = high
        self._last = last
        self._ever = tombstones.coverage()  # all tombstones; only keys in their ranges earn credit
        self._reached = last + b"\0"  # the `r` rows from this key on are collected
        self._goal = b""  # the start of `_rows`, which end at `_reached`
        self._rows: Iterator[tuple[bytes, bytes]] | None = None
        self._credit = 0
        self._size = 0
        self._has_given_up = False
        self._heap: list[bytes] = []  # the survivors from `_position` on
        self._known: set[bytes] = set()  # the same keys

    def missed(self, change: bytes) -> None:
        """Record that the scan has visited a key that does not exist, and read a few more `r` rows in return. `change`
        is the key's `h` key."""
        if self._has_given_up or self._ever.segment(change)[0] == NO_TOMBSTONE:
            return
        # The newest tombstone over the key. Its survivors are known once the `r` rows from there on are collected.
        since = self._before.segment(change)[0]
        if since >= self._reached:
            return
        self._credit += ROWS_PER_MISS
        try:
            if self._rows is None or since > self._goal:
                self._begin(since)
            while self._rows is not None and self._credit > 0:
                self._collect(next(self._rows, None))
        except StoreDamaged:  # the scan needs no value; whoever needs this one reports it
            self._give_up()

    def skip(self, start: bytes) -> bytes:
        """The position to which the scan can seek from `start`, because no key exists in between. Both are bounds
        between the `h` rows of two keys, and `start` must not decrease between calls."""
        heap = self._heap
        self._position = start
        while heap and heap[0] < start:
            self._size -= _KEY_BYTES + len(heap[0])
            self._known.remove(heappop(heap))
        # Nothing can be skipped until all `r` rows after the tombstone of this part of the range are collected.
        if self._has_given_up or self._reached > self._last:
            return start
        since, end = self._before.segment(start)
        if since < self._reached:
            return start
        return min(heap[0], end) if heap else end

    def _begin(self, since: bytes) -> None:
        """Open a scan of the `r` rows from `since` up to those already collected, if the credit suffices for one row of
        each of their revisions. Gives up if a compaction may have deleted some of them."""
        self._rows = None
        swept = self._tombstones.sweep_target
        if self._last < row_keys.revision_key(swept, row_keys.SUB_MAX):
            self._give_up()  # the sweep may have deleted `r` rows of this state
        elif self._credit >= _revision(self._reached) - max(_revision(since), swept):
            self._goal = since
            self._credit = ROWS_PER_MISS
            self._rows = self._engine.scan(since, self._reached)

    def _collect(self, row: tuple[bytes, bytes] | None) -> None:
        """Add the key of an `r` row to the survivors, if the row is a put in the rest of the scan's range. None marks
        the end of the rows."""
        if row is None:
            self._reached = self._goal
            self._rows = None
            return
        event = row[1]
        self._credit -= 1 + len(event) // ROW_BYTES
        if protobuf.is_deletion(event) or protobuf.is_range_tombstone(event):
            return
        key = row_keys.history_start(protobuf.event_key(event))
        if self._position <= key < self._high and key not in self._known:
            self._known.add(key)
            heappush(self._heap, key)
            self._size += _KEY_BYTES + len(key)
            if self._size > SIZES.transaction_cache:
                self._give_up()

    def _give_up(self) -> None:
        self._has_given_up = True
        self._rows = None
        self._heap = []
        self._known = set()


def _revision(row: bytes) -> int:
    return row_keys.revision_position(row)[0]
