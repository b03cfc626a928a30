"""Leases as replicated state: which exist, their TTLs, and the keys that are deleted with each.

    l | l | id            -> granted TTL, remaining TTL, index of the entry that granted it: a lease
    l | k | id | user key -> empty: the key is attached to it
    l | t                 -> the lessor: (term, member, epoch) of the apply process that times the leases

An id is any non-zero 64-bit integer, including negative ones. This module does not expire leases. The lessor tracks
time (cluster/apply/leases/lease_timer.py) and proposes an expiry, and that log entry ends the lease at the same
revision on every member. The lessor's identity is replicated state, so a late decision of an earlier lessor is
recognised and ignored. Each decision names a log index and applies only to leases granted up to that index, so it
cannot end a later lease with the same id.

A key belongs only to the lease that its KeyValue names. The index stores the inverse relation. Both are written in one
batch, so a crash cannot separate them. Only after a *mass deletion*, which is stored as one range tombstone, do stale
entries stay in the index for a while (storage/state/cleaning.py). Until they are cleaned, the KeyValue is
authoritative.

Memory holds each lease's TTL (about 100 bytes with dict overhead), loaded at startup; its keys are only on disk. For a
lease granted since startup, memory also records that it has never had a key (40 more bytes). That matters because the
search for keys dominates the cost of ending a lease, and a million leases can expire together. `Leases` holds the state
of the last commit, and `Changes` that of an open WriteTxn. Pure.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Final, NamedTuple

from kvorum import errors
from storage import tags
from storage.engine.base import Batch, Engine
from storage.mvcc.reads import KEY_COST, Meter, Steps
from storage.protobuf import field, int_field

TTL_MAX = 9_000_000_000
"""The longest TTL of a lease in seconds, as in etcd."""
LEASE_BYTES: Final = 64
"""The bytes that a lease counts against the space quota."""

_LEASE = b"ll"
_KEYS = b"lk"
INDEX, INDEX_END = _KEYS, _LEASE
_LESSOR = b"lt"
RECORDS, RECORDS_END = _LEASE, b"m"
"""The bounds of the rows of the leases and of the lessor."""
_ID = struct.Struct(">Q")
_RECORD = struct.Struct("<qqQ")
_LESSOR_ID = struct.Struct("<QQQ")
_KEYS_AT = len(_KEYS) + _ID.size
_MASK = (1 << 64) - 1
_SORTED_MAX = 5000


def _lease_key(id: int) -> bytes:
    return _LEASE + _ID.pack(id & _MASK)


def key_of_lease(id: int, key: bytes) -> bytes:
    return _KEYS + _ID.pack(id & _MASK) + key


def keys_end(id: int) -> bytes:
    """The exclusive upper bound of a lease's index entries."""
    following = (id & _MASK) + 1
    return _LEASE if following > _MASK else _KEYS + _ID.pack(following)


def _signed(id: int) -> int:
    return id - (1 << 64) if id >> 63 else id


class LessorId(NamedTuple):
    """The identity of a lessor: the process that times the leases while `member` leads in `term`. `epoch` identifies
    one start of that member's apply process."""

    term: int = 0
    member: int = 0
    epoch: int = 0


class Leases:
    """All leases as of the last commit."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.granted: dict[int, int] = {}
        """Granted TTL in seconds, by id."""
        self.remaining: dict[int, int] = {}
        """Remaining TTL in seconds at the last checkpoint, by id. Leases that had their full TTL are omitted."""
        self._keyless: dict[int, int] = {}
        """The index of the granting entry, by id, for leases that are known to have no keys: they were granted after
        the store was opened, and no key was ever attached to them."""
        lessor = engine.get(_LESSOR)
        self.lessor = LessorId() if lessor is None else LessorId(*_LESSOR_ID.unpack(lessor))
        for key, record in engine.scan(_LEASE, b"lm"):
            id = _signed(_ID.unpack_from(key, len(_LEASE))[0])
            ttl, remaining, _ = _RECORD.unpack(record)
            self.granted[id] = ttl
            if remaining:
                self.remaining[id] = remaining

    def keys(self, id: int) -> list[bytes]:
        """The keys in a lease's index, in order. After a mass deletion, some can be deleted already; Keyspace.attached
        filters those out."""
        return list(self.scan(id))

    def scan(self, id: int) -> Iterator[bytes]:
        """Iterate over the keys in a lease's index, in order. After a mass deletion, some can be deleted already."""
        return _names(self._attached(id))

    def backwards(self, id: int) -> Iterator[bytes]:
        """The keys attached to a lease, the last one first."""
        for key, _ in self._engine.scan(key_of_lease(id, b""), keys_end(id), reverse=True):
            yield key[_KEYS_AT:]

    def granted_at(self, id: int) -> int:
        """The index of the entry that granted a lease."""
        if id in self._keyless:
            return self._keyless[id]
        record = self._engine.get(_lease_key(id))
        assert record is not None, "no such lease"
        _, _, index = _RECORD.unpack(record)
        return int(index)

    def count(self, id: int, most: int) -> int:
        """How many keys are attached to a lease, at most `most`."""
        return 0 if id in self._keyless else sum(1 for _ in islice(self._attached(id), most))

    def _attached(self, id: int) -> Iterator[bytes]:
        """The engine keys of a lease's index entries, in order."""
        if id in self._keyless:
            return iter(())
        return self._engine.scan_keys(key_of_lease(id, b""), keys_end(id))

    def attached(self, id: int, head: bytes, holds: Callable[[bytes], bool] | None = None) -> Steps[bytes]:
        """The steps that build a LeaseTimeToLiveResponse from its encoded first fields `head` and the lease's keys as
        of this call. They yield regularly, because the number of keys is unbounded. If the index can have stale
        entries, `holds` must test whether a key belongs to the lease."""
        names = _names(self._attached(id))
        return _sliced(head, tags.LEASE_TIME_TO_LIVE_RESPONSE_KEYS, names if holds is None else _held(names, holds))

    def listed(self, expiry: Callable[[int], int]) -> Steps[bytes]:
        """A LeaseLeasesResponse without its header, built in slices. It lists all leases as of this call,
        sorted by `expiry(id)`."""
        return _sorted(list(self.granted), expiry)

    def update(self, changes: Changes) -> None:
        """Adopt the changes of a committed transaction."""
        self.lessor = changes.lessor
        for id, ttl in changes.granted.items():
            self.remaining.pop(id, None)  # stale if one transaction ended the lease and granted its id again
            if ttl is None:
                self.granted.pop(id, None)
                self._keyless.pop(id, None)
            else:
                self.granted[id] = ttl
                self._keyless[id] = changes.granted_at[id]
        for id in changes.keys_of:
            self._keyless.pop(id, None)
        for id, left in changes.remaining.items():
            if left and id in self.granted:
                self.remaining[id] = left
            else:
                self.remaining.pop(id, None)


# These are not generator expressions, because mypyc evaluates those eagerly when they are arguments.


def _names(attached: Iterator[bytes]) -> Iterator[bytes]:
    for key in attached:
        yield key[_KEYS_AT:]


def _unchanged(names: Iterator[bytes], changed: dict[bytes, bool]) -> Iterator[bytes]:
    for key in names:
        if key not in changed:
            yield key


def _held(names: Iterator[bytes], holds: Callable[[bytes], bool]) -> Iterator[bytes | None]:
    """Yield each key that belongs to the lease, and None for each other key."""
    for key in names:
        yield key if holds(key) else None


def _ids(entries: Iterator[int]) -> Iterator[bytes]:
    for entry in entries:
        yield int_field(tags.LEASE_STATUS_ID, entry & _MASK)


def _sorted(ids: list[int], expiry: Callable[[int], int]) -> Steps[bytes]:
    """Build a LeaseLeasesResponse with `ids` sorted by `expiry`. The leases are sorted in runs, one per slice, which
    are then merged."""
    parts = []
    for at in range(0, len(ids), _SORTED_MAX):
        if at:
            yield
        # One integer holds the expiry above the 64 bits of the id, so it sorts by both.
        parts.append(sorted([expiry(id) << 64 | id & _MASK for id in ids[at : at + _SORTED_MAX]]))
    return (yield from _sliced(b"", tags.LEASE_LEASES_RESPONSE_LEASES, _ids(merge(*parts))))


def _sliced(head: bytes, tag: bytes, bodies: Iterator[bytes | None]) -> Steps[bytes]:
    """Build a message in slices: `head`, followed by a field with `tag` for each of `bodies` that is not None."""
    meter = Meter()
    whole = [head]
    parts = []
    for body in bodies:
        if body is not None:
            parts.append(field(tag, body))
        if meter.charge(KEY_COST):
            whole.append(b"".join(parts))  # join each slice, or the last one would join a million pieces
            parts.clear()
            yield
    return b"".join(whole + parts)


class Changes:
    """The leases as one WriteTxn sees and changes them."""

    def __init__(self, leases: Leases, batch: Batch) -> None:
        self._leases = leases
        self._batch = batch
        self.lessor = leases.lessor
        self.granted: dict[int, int | None] = {}
        """The TTL of each lease that this transaction granted, or None for one that it ended, by id."""
        self.remaining: dict[int, int] = {}
        self.granted_at: dict[int, int] = {}
        """The index of the granting entry, for each lease granted in this transaction."""
        self.keys_of: dict[int, dict[bytes, bool]] = {}
        """Keys attached (True) or detached (False) in this transaction, by lease."""

    def set_lessor(self, lessor: LessorId) -> None:
        """Record the lessor, unless a later one is already recorded."""
        if lessor >= self.lessor:
            self.lessor = lessor
            self._batch.put(_LESSOR, _LESSOR_ID.pack(*lessor))

    def ttl(self, id: int) -> int | None:
        """The granted TTL, or None if the lease does not exist."""
        return self.granted[id] if id in self.granted else self._leases.granted.get(id)

    def granted_by(self, id: int, index: int) -> bool:
        """Whether the lease exists and was granted by entry `index` or an earlier one."""
        if self.ttl(id) is None:
            return False
        return self._index_of(id) <= index

    def _index_of(self, id: int) -> int:
        return self.granted_at[id] if id in self.granted_at else self._leases.granted_at(id)

    def grant(self, id: int, ttl: int, index: int) -> None:
        """Grant a lease in log entry `index`. Raises LeaseExists."""
        if self.ttl(id) is not None:
            raise errors.LeaseExists
        self.granted[id] = ttl
        self.granted_at[id] = index
        self.remaining.pop(id, None)
        self._batch.put(_lease_key(id), _RECORD.pack(ttl, 0, index))

    def checkpoint(self, id: int, remaining: int) -> None:
        """Store the remaining TTL; 0 means the full TTL. The lease must exist."""
        ttl = self.ttl(id)
        assert ttl is not None
        self.remaining[id] = remaining
        self._batch.put(_lease_key(id), _RECORD.pack(ttl, remaining, self._index_of(id)))

    def end(self, id: int) -> None:
        """Remove the lease. Its keys must have been deleted before."""
        self.granted[id] = None
        self._batch.delete(_lease_key(id))

    def attach(self, id: int, key: bytes) -> None:
        self.keys_of.setdefault(id, {})[key] = True
        self._batch.put(key_of_lease(id, key), b"")

    def detach(self, id: int, key: bytes) -> None:
        self.keys_of.setdefault(id, {})[key] = False
        self._batch.delete(key_of_lease(id, key))

    def detach_all(self, id: int, keys: Sequence[bytes]) -> None:
        """Detach these keys from a lease. It is faster than a call of `detach` for each."""
        self.keys_of.setdefault(id, {}).update(dict.fromkeys(keys, False))
        delete = self._batch.delete
        start = key_of_lease(id, b"")
        for key in keys:
            delete(start + key)

    def keys(self, id: int) -> Iterator[bytes]:
        """The keys attached to a lease now, in order. The lease must not change while they are read."""
        stored = self._leases.scan(id)
        changed = self.keys_of.get(id)
        if changed is None:
            return stored
        return iter(merge(_unchanged(stored, changed), sorted([key for key, on in changed.items() if on])))

    def last_key(self, id: int) -> bytes:
        """The greatest key attached to a lease, which must have at least one."""
        changed = self.keys_of.get(id, {})
        # The keys that this transaction has attached, and the last stored key that it has not detached.
        candidates = [key for key, on in changed.items() if on]
        for key in self._leases.backwards(id):
            if changed.get(key, True):
                candidates.append(key)
                break
        return max(candidates)
