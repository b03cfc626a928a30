"""What a read runs against: the protocols of a keyspace at one moment, and the latest committed state. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Protocol

from storage import key_values, row_keys
from storage.engine import references
from storage.engine.base import Engine, Values
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import is_ended

Entries = Iterator[tuple[bytes, bytes] | None]
"""Yields for each key, in order, an opaque engine key and a handle for `State.load`. It yields None for a skipped row,
so that the caller can account for the work."""


class State(Protocol):
    """A keyspace at one moment. Whatever `load` returns is also a handle."""

    def get(self, key: bytes) -> bytes | None:
        """The encoded KeyValue."""
        ...

    def find(self, key: bytes) -> bytes | None:
        """The handle of a key. It is valid until the next write."""
        ...

    def entries(self, start: bytes, end: bytes | None, *, brief: bool = False) -> Entries:
        """The keys in [start, end), in order, as of this call. An `end` of None means unbounded. With `brief`, large
        values are not read."""
        ...

    def values(self, start: bytes, end: bytes | None, *, limited: bool) -> Values | None:
        """A cursor over the range's encoded KeyValues, or None if the engine cannot supply them directly. `limited`
        means that the caller might need only the first few."""
        ...

    def keys(self, start: bytes, end: bytes | None) -> Iterator[bytes] | None:
        """The range's engine keys, which are the fastest to count. None exactly if `values` is."""
        ...

    def count(self, start: bytes, end: bytes | None) -> int | None:
        """The number of keys in [start, end) as of this call, or None if counting them requires a scan."""
        ...

    def load(self, handles: list[bytes], brief: bool = False) -> list[bytes]:
        """The encoded KeyValues. With `brief`, briefs (storage.key_values) can stand for large ones."""
        ...

    def load_one(self, handle: bytes, brief: bool) -> bytes: ...


class View(Protocol):
    """The states that a request can read: the latest, and historical ones from the compaction revision on."""

    @property
    def head(self) -> int:
        """The revision of `latest`. Within a writing transaction, this is the revision being created."""
        ...

    @property
    def revision(self) -> int:
        """The newest revision that a request can specify."""
        ...

    @property
    def compacted(self) -> int: ...

    @property
    def latest(self) -> State: ...

    def past(self, revision: int) -> State: ...


class LatestState:
    """The latest committed state. A handle is the KeyValue itself or, only if that was asked for, its brief. All calls
    but `load` must come before the next write.

    Args:
      ending: the keys of these leases are deleted, although their rows still exist (RangeTombstones.ending).
      key_counts: the counts for this state, if available.
    """

    def __init__(self, engine: Engine, ending: dict[int, int], key_counts: KeyCounts | None = None) -> None:
        self._engine, self._ending, self._key_counts = engine, ending, key_counts
        self._targets: references.Lookup | None = None  # as of the first scan for briefs

    def get(self, key: bytes) -> bytes | None:
        kv = self._engine.get(b"k" + key)
        return None if kv is None or (self._ending and is_ended(self._ending, kv)) else kv

    def find(self, key: bytes) -> bytes | None:
        return self.get_many([key], brief=True)[0]

    def get_many(self, keys: Sequence[bytes], *, brief: bool = False) -> list[bytes | None]:
        kvs = self._engine.get_many([b"k" + key for key in keys], brief=brief)
        if self._ending:
            return [None if kv is None or is_ended(self._ending, kv) else kv for kv in kvs]
        return kvs

    def entries(self, start: bytes, end: bytes | None, *, brief: bool = False) -> Entries:
        return self.rows(b"k" + start, row_keys.LATEST_END if end is None else b"k" + end, brief)

    def values(self, start: bytes, end: bytes | None, *, limited: bool) -> Values | None:
        if self._ending:
            return None
        once = not limited and self._key_counts is not None and self._key_counts.is_large(start, end)
        return self._engine.values(b"k" + start, row_keys.LATEST_END if end is None else b"k" + end, once=once)

    def keys(self, start: bytes, end: bytes | None) -> Iterator[bytes] | None:
        if self._ending:
            return None
        return self._engine.scan_keys(b"k" + start, row_keys.LATEST_END if end is None else b"k" + end)

    def rows(self, start: bytes, end: bytes, brief: bool) -> Entries:
        """Like `entries`, for a range of engine keys."""
        if brief and self._targets is None:
            self._targets = self._engine.targets()
        entries: Iterator[tuple[bytes, bytes]] = iter(self._engine.rows(start, end, brief=brief))
        return _without(self._ending, entries) if self._ending else entries

    def count(self, start: bytes, end: bytes | None) -> int | None:
        return None if self._key_counts is None or self._ending else self._key_counts.count(start, end)

    def tail_start(self, start: bytes, end: bytes | None, count: int) -> bytes:
        """See KeyCounts. Call it only if the range has a `count`."""
        assert self._key_counts is not None
        return self._key_counts.tail_start(start, end, count)

    def load(self, handles: list[bytes], brief: bool = False) -> list[bytes]:
        return handles if brief else [self.load_one(handle, False) for handle in handles]

    def load_one(self, handle: bytes, brief: bool) -> bytes:
        if brief or not (place := key_values.place_of(handle)):
            return handle
        targets = self._targets or self._engine.targets()
        assert targets is not None
        return references.required(place, targets)


def _without(ending: dict[int, int], entries: Iterator[tuple[bytes, bytes]]) -> Entries:
    for entry in entries:
        yield None if is_ended(ending, entry[1]) else entry
