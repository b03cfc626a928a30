"""Range tombstones: deletions of many keys, each stored as a single change.

Deleting a million keys one by one takes seconds, during which a member serves no request. So a request that deletes
more than KEYS_MAX keys writes just two rows:

    s, r | main | sub   -> the tombstone: deletes the keys in [start, end), or only those attached to one lease

    latest state   the engine deletes the `k` rows of a range in one step. A lease's keys are scattered, so their
                   `k` rows are ignored (`RangeTombstones.ending`) and deleted later (storage.state.cleaning)
    history        a tombstone *ends* the changes in `h` that it covers, which hides them (`Coverage`)
    events         one per key, from a list that is built in the background (storage.mvcc.deleted_keys)
    compaction     deletes the listed changes, and then the tombstone

The tables are those of storage.row_keys: `k` has each key's latest value, `r` the changes by *position* (revision
`main`, sub-revision `sub`), and `h` the changes by key. The *sweep* deletes the rows of compacted revisions.

A tombstone is in its transaction's batch, like any other change. So the deletion is atomic, both for readers and across
a crash. Pure.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final

from kvorum import etcd_pb2 as pb
from kvorum import wire
from storage import protobuf, row_keys, store_state, tags
from storage.engine.base import Engine

KEYS_MAX = 5000
"""The maximum number of keys that a request deletes one by one (5 us each). All members must use the same value."""

ONE_BY_ONE: Final = wire.encode(wire.Method.LIMITED, wire.Kind.CALL, 0, 1, b"")
"""The record that begins an entry which creates no range tombstones and has no cost limits. Only a migration writes it
(storage/migrations/wal_1.py). It differs from limits.MARK in its id."""

NO_TOMBSTONE: Final = row_keys.revision_key(0, 0)
"""The `r` key that stands for no tombstone. It precedes the key of every change."""
COVERAGES_MAX = 8
"""How many results of `RangeTombstones.coverage` are cached."""

_ROWS, _ROWS_END = b"s", b"t"
_UNCLEAN = b"\0"
_CLEAN = b"\1"


class RangeTombstone:
    """The deletion of the keys in [start, end) by change (main, sub), or of only those attached to `lease` if that is
    set. An `end` of None means unbounded."""

    __slots__ = ("bound", "end", "high", "lease", "low", "main", "start", "sub")

    def __init__(self, main: int, sub: int, start: bytes, end: bytes | None, lease: int = 0) -> None:
        self.main = main
        self.sub = sub
        self.start = start
        self.end = end
        self.lease = lease
        self.low = row_keys.history_start(start)
        self.high = row_keys.HISTORY_END if end is None else row_keys.history_start(end)
        self.bound = row_keys.history_bound(main, sub)

    def ended(self, change: bytes, head: bytes) -> bool:
        """Whether this tombstone hides the change whose `h` row has the key `change` and the value `head`."""
        # The last 12 bytes are the inverted position, so `<=` means that the change is not older than the tombstone.
        if change[-12:] <= self.bound or not self.low <= change < self.high:
            return False
        return not self.lease or row_keys.lease_in_history(head) == self.lease

    def event(self) -> bytes:
        """Encode the tombstone as an event of a special type. Its KeyValue has `start` as key and `end` as value."""
        kv = protobuf.field(tags.KEY_VALUE_KEY, self.start) + tags.KEY_VALUE_MOD_REVISION + protobuf.varint(self.main)
        if self.end is not None:
            kv += protobuf.field(tags.KEY_VALUE_VALUE, self.end)
        return protobuf.RANGE_TOMBSTONE_TYPE + protobuf.field(
            tags.EVENT_KV, kv + protobuf.int_field(tags.KEY_VALUE_LEASE, self.lease)
        )

    def row(self, *, clean: bool = False) -> tuple[bytes, bytes]:
        """The key and value of the tombstone's `s` row. `clean` records that the stale rows which the tombstone left
        behind have been deleted (storage.state.cleaning)."""
        return _ROWS + row_keys.pack_position(self.main, self.sub), (_CLEAN if clean else _UNCLEAN) + self.event()


def tombstone_of(event: bytes, sub: int) -> RangeTombstone:
    """Decode a tombstone from its event, which has sub-revision `sub`."""
    kv = pb.Event.FromString(event).kv
    return RangeTombstone(kv.mod_revision, sub, kv.key, kv.value or None, kv.lease)


class Coverage:
    """An immutable index of the changes that range tombstones hide. It extends `earlier` by the later `tombstones`.

        bounds   ""      jobs/    jobs/a/    jobs/a0    jobs0       the `h` keys are partitioned into segments
        newest   none    7.0      9.0        7.0        none        the newest tombstone of a range over each

    The example shows a tombstone for the prefix jobs/ at position 7.0, and a later one for jobs/a/ at 9.0. A change is
    hidden if it is older than its segment's tombstone. Tombstones of leases are kept apart, by lease.

    A lookup is one binary search, however many tombstones there are.
    """

    def __init__(self, earlier: Coverage | None = None, tombstones: Sequence[RangeTombstone] = ()) -> None:
        self._bounds: list[bytes] = [b""] if earlier is None else earlier._bounds.copy()
        self._newest: list[RangeTombstone | None] = [None] if earlier is None else earlier._newest.copy()
        self._of_leases: dict[int, tuple[RangeTombstone, ...]] = {} if earlier is None else earlier._of_leases.copy()
        for tombstone in tombstones:
            if tombstone.lease:
                self._of_leases[tombstone.lease] = (tombstone, *self._of_leases.get(tombstone.lease, ()))
            elif tombstone.low < tombstone.high:
                # One segment replaces those in the range. The keys from its end on keep the tombstone that they had.
                first = bisect_left(self._bounds, tombstone.low)
                after = bisect_right(self._bounds, tombstone.high)
                self._newest[first:after] = [tombstone, self._newest[after - 1]]
                self._bounds[first:after] = [tombstone.low, tombstone.high]

    def ended(self, change: bytes, head: bytes) -> bool:
        """Whether a tombstone hides the change whose `h` row has the key `change` and the value `head`."""
        newest = self._newest[bisect_right(self._bounds, change) - 1]
        if newest is not None and change[-12:] > newest.bound:
            return True
        if self._of_leases:
            for tombstone in self._of_leases.get(row_keys.lease_in_history(head), ()):
                if tombstone.ended(change, head):
                    return True
        return False

    def segment(self, change: bytes) -> tuple[bytes, bytes]:
        """The `r` key of the newest tombstone whose range contains the `h` key `change` (NO_TOMBSTONE if there is
        none), and the `h` key up to which that result is the same. Tombstones of leases are not considered."""
        at = bisect_right(self._bounds, change)
        newest = self._newest[at - 1]
        end = self._bounds[at] if at < len(self._bounds) else row_keys.HISTORY_END
        return NO_TOMBSTONE if newest is None else row_keys.revision_key(newest.main, newest.sub), end


class RangeTombstones:
    """The committed range tombstones that are still stored, in order."""

    def __init__(self, engine: Engine) -> None:
        self.all: tuple[RangeTombstone, ...] = ()
        self.unclean: tuple[RangeTombstone, ...] = ()
        """The tombstones whose stale rows, such as the lease index entries of the deleted keys, have not all been
        deleted yet (storage.state.cleaning)."""
        self.ending: dict[int, int] = {}
        """The ended leases whose keys may still have `k` rows, each with the revision that ended it. Older `k` rows
        with such a lease are treated as deleted. The dict is replaced, never modified, so a read in progress keeps a
        consistent view."""
        self.uncovered: dict[bytes, bytes] = {}
        """The keys of which an earlier release's unfinished sweep has deleted a change before the older ones. Those are
        still stored, but must be ignored (storage.mvcc.compaction.uncovered). It maps an `h` key without its position
        to the `h` key of the deleted change. The dict is replaced, never modified."""
        sweep = engine.get(row_keys.SWEEP)
        self.sweep_target = 0 if sweep is None else store_state.unpack_sweep(sweep).target
        """The target revision of the current or last sweep. Every state from the end of this revision on still has all
        its rows."""
        self._coverages: dict[int, Coverage] = {}  # by the number of tombstones, least recently used first
        stored = [
            (tombstone_of(value[1:], row_keys.revision_position(row)[1]), value[:1] == _CLEAN)
            for row, value in engine.scan(_ROWS, _ROWS_END)
        ]
        # `add` fills `unclean` and `ending`. The clean tombstones belong only in `all`.
        self.add([tombstone for tombstone, clean in stored if not clean])
        self.all = tuple([tombstone for tombstone, _ in stored])

    def add(self, tombstones: Sequence[RangeTombstone]) -> None:
        """Register newly committed tombstones."""
        self.all += tuple(tombstones)
        self.unclean += tuple(tombstones)
        ending = {tombstone.lease: tombstone.main for tombstone in tombstones if tombstone.lease}
        if ending:
            self.ending = {**self.ending, **ending}

    def cleaned(self, tombstone: RangeTombstone) -> None:
        self.unclean = tuple([other for other in self.unclean if other is not tombstone])
        if self.ending.get(tombstone.lease) == tombstone.main:
            self.ending = {lease: main for lease, main in self.ending.items() if lease != tombstone.lease}

    def remove(self, tombstone: RangeTombstone) -> None:
        """Unregister a tombstone that the sweep has deleted."""
        self.all = tuple([other for other in self.all if other is not tombstone])
        self._coverages.clear()

    def count_upto(self, main: int, sub: int = row_keys.SUB_MAX) -> int:
        """The number of tombstones up to and including change (main, sub)."""
        return bisect_right(self.all, (main, sub), key=_position)

    def coverage(self, count: int = -1) -> Coverage:
        """The Coverage of the first `count` tombstones, by default of all. If it is not cached, it is built by
        extending the cached Coverage that has the most of these tombstones."""
        cached = self._coverages
        count = len(self.all) if count < 0 else count
        coverage = cached.pop(count, None)
        if coverage is None:
            known = max([length for length in cached if length < count], default=0)
            coverage = Coverage(cached.get(known), self.all[known:count])
            if len(cached) >= COVERAGES_MAX:
                del cached[next(iter(cached))]
        cached[count] = coverage
        return coverage


def _position(tombstone: RangeTombstone) -> tuple[int, int]:
    return tombstone.main, tombstone.sub


def is_uncovered(uncovered: dict[bytes, bytes], change: bytes) -> bool:
    """Whether the change with this `h` key is obsolete although it is stored, because the sweep has deleted a newer
    change of its key first (`RangeTombstones.uncovered`)."""
    return change > uncovered.get(change[: -row_keys.POSITION_SIZE], change)


def is_ended(ending: dict[int, int], kv: bytes) -> bool:
    """Whether the encoded KeyValue belongs to a lease that has ended, and was written before that end.

    `ending` maps each ended lease to the revision that ended it (`RangeTombstones.ending`). Only a KeyValue whose
    mod_revision is below that revision counts as ended.
    """
    lease = protobuf.lease_of(kv)
    if lease not in ending:
        return False
    main: int = pb.KeyValue.FromString(kv).mod_revision
    return main < ending[lease]
