"""What a read runs against: the protocols of a keyspace at one moment, the cursors through which a state supplies its
keys in batches, and the latest committed state.

A lookup returns a *handle*, which `State.load` turns into the KeyValue, so that values are read only when needed. A
*brief* is a large KeyValue without its value (storage.key_values). A `k` row holds a key's latest KeyValue
(storage.row_keys). A row is *skipped* if a scan visits it but it gives no key, as when its lease has ended. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from storage import key_values, row_keys
from storage.engine import references
from storage.engine.base import Engine, Values
from storage.mvcc.key_counts import KeyCounts
from storage.mvcc.range_tombstones import is_ended

Entries = Iterator[tuple[bytes, bytes] | None]
"""An iterator that yields for each key, in order, an opaque engine key and a handle for `State.load`. It yields None
for a skipped row, so that the caller can account for the work."""

SKIPS_PER_KEY: Final = 4
"""The number of skipped rows that cost as much as one returned key."""
_LOAD_KEYS: Final = 16
"""How many KeyValues EntryBatches loads at once. After large values, it loads one at a time. A batch can exceed its
size limit by this many values."""


class State(Protocol):
    """A keyspace at one moment. Lookups return *handles*, which `load` turns into encoded KeyValues. Whatever `load`
    returns is also a handle."""

    def get(self, key: bytes) -> bytes | None:
        """The encoded KeyValue of `key`, or None if the key does not exist."""
        ...

    def find(self, key: bytes) -> bytes | None:
        """The handle of `key` as of this call, or None if the key does not exist."""
        ...

    def entries(self, start: bytes, end: bytes | None, *, brief: bool = False) -> Entries:
        """The keys in [start, end), in order, as of this call. An `end` of None means unbounded. With `brief`, large
        values are not read."""
        ...

    def batches(self, start: bytes, end: bytes | None, *, brief: bool, limited: bool, counted: bool) -> Batches:
        """A cursor over the KeyValues in [start, end), as of this call. With `brief`, briefs can stand for large ones.
        `limited` means that the caller might take only the first few, and `counted` that it then counts the rest."""
        ...

    def keys(self, start: bytes, end: bytes | None) -> Iterator[object]:
        """An iterator with an item for each key in [start, end), and None for each skipped row. It is for callers that
        only count."""
        ...

    def count(self, start: bytes, end: bytes | None) -> int | None:
        """The number of keys in [start, end) as of this call, or None if counting them requires a scan."""
        ...

    def load(self, handles: list[bytes], brief: bool = False) -> list[bytes]:
        """The encoded KeyValues for these handles. With `brief`,
        briefs (storage.key_values) can stand for large ones."""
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


class Batches:
    """A cursor over the encoded KeyValues of a range, in order."""

    def __init__(self) -> None:
        self.done = False
        """Whether the cursor has reached the end of the range."""
        self.size = 0
        """The size of the last batch in bytes."""
        self.skipped = 0
        """The number of rows that were skipped for the last batch."""

    def take(self, count_max: int, bytes_max: int) -> list[bytes]:
        """The next batch: at most `count_max` keys, and about `bytes_max`. Skipped rows also end a batch, so it can be
        empty before the cursor is `done`."""
        raise NotImplementedError

    def rest(self) -> Iterator[object]:
        """An item for each key that was not taken, and None for each other row that is visited."""
        raise NotImplementedError


class ValueBatches(Batches):
    """Batches of KeyValues that come directly from the engine's iterator `values`. `keys`, if given, iterates over the
    keys of the same rows, so that `rest` need not read their values."""

    def __init__(self, values: Values, keys: Iterator[bytes] | None) -> None:
        super().__init__()
        self._values = values
        self._keys = keys
        self._taken = 0

    def take(self, count_max: int, bytes_max: int) -> list[bytes]:
        kvs = self._values.next_batch(count_max, bytes_max)
        self._taken += len(kvs)
        self.done = not kvs
        self.size = total_size(kvs)
        return kvs

    def rest(self) -> Iterator[object]:
        if self._keys is None:
            while kvs := self._values.next_batch(1, 1):
                yield kvs[0]
        else:
            for at, key in enumerate(self._keys):
                yield None if at < self._taken else key


class EntryBatches(Batches):
    """Batches of the KeyValues that `state` loads for `entries`. With `brief`, briefs can stand for large ones."""

    def __init__(self, entries: Entries, state: State, brief: bool) -> None:
        super().__init__()
        self._entries = entries
        self._state = state
        self._brief = brief
        self._load_keys = _LOAD_KEYS // 2  # the size of the values is not known yet

    def take(self, count_max: int, bytes_max: int) -> list[bytes]:
        kvs: list[bytes] = []
        self.size = 0
        self.skipped = 0
        skips_max = SKIPS_PER_KEY * count_max
        while len(kvs) < count_max and self.size < bytes_max and self.skipped < skips_max and not self.done:
            handles = self._handles(min(self._load_keys, count_max - len(kvs)), bytes_max - self.size, skips_max)
            if handles:
                loaded = self._state.load(handles, self._brief)
                size = total_size(loaded)
                # Load a whole group next time only if that many values of this mean size fit into a batch.
                self._load_keys = _LOAD_KEYS if size * _LOAD_KEYS <= bytes_max * len(loaded) else 1
                self.size += size
                kvs += loaded
        return kvs

    def _handles(self, count_max: int, bytes_max: int, skips_max: int) -> list[bytes]:
        """Take the next handles from the entries, until one of the three limits is reached. Counts the skipped rows,
        and sets `done` at the end."""
        handles: list[bytes] = []
        size = 0
        for entry in self._entries:
            if entry is None:
                self.skipped += 1
            else:
                handles.append(entry[1])
                size += len(entry[1])
            if len(handles) == count_max or size >= bytes_max or self.skipped == skips_max:
                return handles
        self.done = True
        return handles

    def rest(self) -> Iterator[object]:
        return self._entries


class LatestState:
    """The latest committed state. A handle is the KeyValue itself or, only if that was asked for, its brief. All calls
    but `load` must come before the next write.

    Args:
      ending: ended leases, each with the revision that ended it. Their keys count as deleted, although the rows still
        exist (RangeTombstones.ending).
      key_counts: the counts for this state, if available.
    """

    def __init__(self, engine: Engine, ending: dict[int, int], key_counts: KeyCounts | None = None) -> None:
        self._engine = engine
        self._ending = ending
        self._key_counts = key_counts
        self._targets: references.Lookup | None = None  # finds the values of briefs, as of the first such read

    def get(self, key: bytes) -> bytes | None:
        kv = self._engine.get(b"k" + key)
        return None if kv is None or (self._ending and is_ended(self._ending, kv)) else kv

    def find(self, key: bytes) -> bytes | None:
        kv = self.get_many([key], brief=True)[0]
        # For a brief, keep a lookup of the present state, so that `load` finds its value after later writes.
        if kv is not None and self._targets is None and key_values.place_of(kv):
            self._targets = self._engine.targets()
        return kv

    def get_many(self, keys: Sequence[bytes], *, brief: bool = False) -> list[bytes | None]:
        kvs = self._engine.get_many([b"k" + key for key in keys], brief=brief)
        if self._ending:
            return [None if kv is None or is_ended(self._ending, kv) else kv for kv in kvs]
        return kvs

    def entries(self, start: bytes, end: bytes | None, *, brief: bool = False) -> Entries:
        first, last = latest_rows(start, end)
        return self.rows(first, last, brief)

    def batches(self, start: bytes, end: bytes | None, *, brief: bool, limited: bool, counted: bool) -> Batches:
        # The faster iterator of plain values can neither return briefs nor skip the keys of ended leases.
        if brief or self._ending:
            return EntryBatches(self.entries(start, end, brief=True), self, brief)
        # A large range that is read whole must not displace the engine's cache.
        once = not limited and self._key_counts is not None and self._key_counts.is_large(start, end)
        first, last = latest_rows(start, end)
        keys = self._engine.scan_keys(first, last) if counted else None
        return ValueBatches(self._engine.values(first, last, once=once), keys)

    def keys(self, start: bytes, end: bytes | None) -> Iterator[object]:
        first, last = latest_rows(start, end)
        return self.rows(first, last, True) if self._ending else self._engine.scan_keys(first, last)

    def rows(self, start: bytes, end: bytes, brief: bool) -> Entries:
        """The entries of the `k` rows in [start, end), whose bounds are engine keys instead of user keys."""
        if brief and self._targets is None:
            self._targets = self._engine.targets()
        entries: Iterator[tuple[bytes, bytes]] = iter(self._engine.rows(start, end, brief=brief))
        return _without(self._ending, entries) if self._ending else entries

    def count(self, start: bytes, end: bytes | None) -> int | None:
        return None if self._key_counts is None or self._ending else self._key_counts.count(start, end)

    def tail_start(self, start: bytes, end: bytes | None, count: int) -> bytes:
        """A key from which a scan finds the last `count` keys of [start, end): one such that [key, end) has more than
        `count` keys. If the key counts show none, the result is `start`. Call it only if the method `count` does not
        return None for the range."""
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


def total_size(pieces: list[bytes]) -> int:
    size = 0
    for piece in pieces:
        size += len(piece)
    return size


def latest_rows(start: bytes, end: bytes | None) -> tuple[bytes, bytes]:
    """The bounds of the `k` rows for the user keys in [start, end)."""
    return b"k" + start, row_keys.LATEST_END if end is None else b"k" + end


def _without(ending: dict[int, int], entries: Iterator[tuple[bytes, bytes]]) -> Entries:
    for entry in entries:
        yield None if is_ended(ending, entry[1]) else entry
