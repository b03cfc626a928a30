"""The keys as a WriteTxn sees them: its own changes on top of the last commit.

The last commit is read from the engine's `k` rows, which hold each key's latest KeyValue (storage.row_keys). A *brief*
is a large KeyValue without its value (storage.key_values). A *range tombstone* deletes many keys as one change. Pure.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

from storage import key_values
from storage.engine.base import Engine
from storage.mvcc.ended_rows import EndedRows
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import is_ended
from storage.mvcc.recent import RecentKeys
from storage.mvcc.states import Batches, Entries, EntryBatches, LatestState, latest_rows
from storage.sizes.memory import SIZES

FETCH_KEYS: Final = 16
"""The number of keys per engine lookup. It is small because values can be large."""


class Overlay:
    """A transaction's changes on top of the last commit. Implements storage.mvcc.states.State.

    `kvs` maps a changed key to its encoded KeyValue, or to None if it is deleted. It also caches lookups, which can
    be briefs, up to about SIZES.transaction_cache. That is safe, as the engine does not change during a transaction.

    Args:
      ending: the ended leases whose keys still have rows, each with the revision that ended it.
      key_counts: the key counts of the last commit, if available.
    """

    def __init__(self, engine: Engine, ending: dict[int, int], key_counts: KeyCounts | None = None) -> None:
        self._engine = engine
        self._ending = ending
        self._below = LatestState(engine, ending, key_counts)
        self.recent = RecentKeys()
        """The keys that the transaction has created and deleted, other than by range tombstones. The overlay does not
        fill this in: the code that changes a key must add it."""
        self.kvs: dict[bytes, bytes | None] = {}
        self._ended_rows: EndedRows | None = None
        self._bytes_left = SIZES.transaction_cache  # for caching lookups
        self._order: list[bytes] | None = None  # the keys of `kvs`, kept sorted from the first range on
        self._cleared: list[tuple[bytes, bytes]] = []  # ranges of stored `k` rows that are deleted

    def fetch(self, keys: list[bytes], *, brief: bool) -> None:
        """Load many keys into `kvs`, until the cache is full. With `brief`, large values are not read."""
        kvs = self.kvs
        missing = list({key: None for key in keys if key not in kvs})
        for at in range(0, len(missing), FETCH_KEYS):
            if self._bytes_left <= 0:
                return
            some = missing[at : at + FETCH_KEYS]
            for key, kv in zip(some, self._below.get_many(some, brief=brief), strict=True):
                self._keep(key, None if self._cleared and self._is_cleared(key) else kv)

    def get(self, key: bytes) -> bytes | None:
        if key in self.kvs:
            kv = self.kvs[key]
            # A cached brief lacks the value, so the key must then be looked up again.
            if kv is None or not key_values.place_of(kv):
                return kv
        return self._looked_up(key, False)

    def find(self, key: bytes) -> bytes | None:
        return self.kvs[key] if key in self.kvs else self._looked_up(key, True)

    def _looked_up(self, key: bytes, brief: bool) -> bytes | None:
        kv = None
        if not (self._cleared and self._is_cleared(key)):
            kv = self._below.get_many([key], brief=True)[0] if brief else self._below.get(key)
        if self._bytes_left > 0:
            self._keep(key, kv)
        return kv

    def _keep(self, key: bytes, kv: bytes | None) -> None:
        self._bytes_left -= len(key if kv is None else kv)
        self.set(key, kv)

    def set(self, key: bytes, kv: bytes | None) -> None:
        if self._order is not None and key not in self.kvs:
            insort(self._order, key)
        self.kvs[key] = kv

    def delete(self, keys: Sequence[bytes]) -> None:
        """Mark these keys as deleted. It is faster than a call of `set` for each."""
        if self._order is not None:
            new = [key for key in keys if key not in self.kvs]
            self._order = sorted(self._order + new)  # mostly two sorted runs: cheaper than inserting one by one
        self.kvs.update(dict.fromkeys(keys))

    def clear(self, start: bytes, end: bytes | None) -> None:
        """Delete all keys in [start, end)."""
        for key, _ in self.changed(start, end):
            self.kvs[key] = None
        self._cleared.append(latest_rows(start, end))

    def end_lease(self, id: int, revision: int) -> None:
        """Delete the keys of lease `id` that were last put before `revision`, at which the lease ends."""
        self._ending = {**self._ending, id: revision}
        self._below = LatestState(self._engine, self._ending)
        for key, kv in self.kvs.items():
            if kv is not None and is_ended(self._ending, kv):
                self.kvs[key] = None

    def _is_cleared(self, key: bytes) -> bool:
        row = b"k" + key
        return any(start <= row < end for start, end in self._cleared)

    def changed(self, start: bytes, end: bytes | None) -> list[tuple[bytes, bytes | None]]:
        """The pairs of `kvs` with a key in [start, end), in order."""
        if self._order is None:
            self._order = sorted(self.kvs)
        high = len(self._order) if end is None else bisect_left(self._order, end)
        return [(key, self.kvs[key]) for key in self._order[bisect_left(self._order, start) : high]]

    def batches(self, start: bytes, end: bytes | None, *, brief: bool, limited: bool, counted: bool) -> Batches:
        return EntryBatches(self.entries(start, end, brief=True), self, brief)

    def keys(self, start: bytes, end: bytes | None) -> Iterator[object]:
        return self.entries(start, end, brief=True)

    def entries(self, start: bytes, end: bytes | None, *, brief: bool = False) -> Entries:
        """Yield (`k` + key, KeyValue) for each key in [start, end), in order, and possibly None for skipped rows. With
        `brief`, a large KeyValue can be a brief. The iterator is valid only until the commit."""
        if not self._ending:
            return self.lasting_entries(start, end, brief)
        ended = self._ended_rows = self._ended_rows or EndedRows(self._engine)
        below = chain.from_iterable(
            [ended.live_rows(self._ending, first, last, brief) for first, last in self._uncleared(start, end)]
        )
        return _merged(below, self._over(start, end, brief))

    def lasting_entries(self, start: bytes, end: bytes | None, brief: bool) -> Entries:
        """The keys in [start, end), in the same form as from `entries`, but in an iterator that stays valid after the
        commit."""
        over = self._over(start, end, brief)
        if self._cleared:
            parts = [self._below.rows(first, last, brief) for first, last in self._uncleared(start, end)]
            return _merged(chain.from_iterable(parts), over)
        below = self._below.entries(start, end, brief=brief)
        return _merged(below, over) if over else below

    def _over(self, start: bytes, end: bytes | None, brief: bool) -> list[tuple[bytes, bytes | None]]:
        """The pairs of `kvs` that override the stored rows in [start, end). Without `brief`, cached briefs are left
        out, so that the stored rows supply the whole KeyValues."""
        over = self.changed(start, end)
        # `place_of` is not empty only for a brief.
        return over if brief else [pair for pair in over if pair[1] is None or not key_values.place_of(pair[1])]

    def count(self, start: bytes, end: bytes | None) -> int | None:
        # The stored counts include the keys of cleared ranges and ended leases. If there are any, the caller must scan.
        stored = None if self._cleared or self._ending else self._below.count(start, end)
        return None if stored is None else stored + self.recent.growth(0, start, end)

    def items(self, start: bytes, end: bytes | None) -> Iterator[object]:
        """An iterator with an item other than None for each key in [start, end), for callers that only count. It stays
        valid after the commit, and is cheaper than `lasting_entries`."""
        if self._ending or self.changed(start, end):
            return self.lasting_entries(start, end, True)
        return chain.from_iterable([self._engine.scan_keys(first, last) for first, last in self._uncleared(start, end)])

    def _uncleared(self, start: bytes, end: bytes | None) -> list[tuple[bytes, bytes]]:
        """The ranges of `k` rows within [start, end) that `clear` has not deleted. A cleared range can hold a million
        rows, which a scan must avoid."""
        parts = [latest_rows(start, end)]
        begin, stop = parts[0]
        for low, high in self._cleared:
            if high <= begin or stop <= low:
                continue
            # Cut [low, high) out of each part.
            left: list[tuple[bytes, bytes]] = []
            for first, last in parts:
                left += [(first, min(last, low)), (max(first, high), last)]
            parts = [part for part in left if part[0] < part[1]]
        return parts

    def load(self, handles: list[bytes], brief: bool = False) -> list[bytes]:
        return self._below.load(handles, brief)

    def load_one(self, handle: bytes, brief: bool) -> bytes:
        return self._below.load_one(handle, brief)


def _merged(below: Entries, over: list[tuple[bytes, bytes | None]]) -> Entries:
    """Merge the stored entries `below` with the sorted changes `over`, which take precedence. A change to None hides
    its key."""
    at = 0
    for entry in below:
        if entry is None:
            yield None
            continue
        if at == len(over):
            yield entry
            continue
        key = entry[0][1:]
        while at < len(over) and over[at][0] < key:
            own = over[at][1]
            if own is not None:
                yield b"k" + over[at][0], own
            at += 1
        if at < len(over) and over[at][0] == key:
            own = over[at][1]
            if own is not None:
                yield entry[0], own
            at += 1
        else:
            yield entry
    for key, own in over[at:]:
        if own is not None:
            yield b"k" + key, own
